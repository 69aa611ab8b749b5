//! Removes terminal control sequences from untrusted text.
//!
//! A guest that could send any sequence could set the window title, hide lines, or make the terminal respond as if the
//! user had typed. Only colours (SGR) may pass. Bidirectional controls, which reorder the text around them, are escaped.

use anstyle_parse::{DefaultCharAccumulator, Params, Parser, Perform};

const RESET: &str = "\u{1b}[0m";

/// Removes terminal control sequences from one line. If `keep_colours` is set, colours are kept and reset at the end of
/// the line.
pub fn line(text: &str, keep_colours: bool) -> String {
    let mut filter = Filter { text: String::with_capacity(text.len()), keep_colours, needs_reset: false };
    let mut parser = Parser::<DefaultCharAccumulator>::new();
    for byte in text.bytes() {
        parser.advance(&mut filter, byte);
    }
    if filter.needs_reset {
        filter.text.push_str(RESET);
    }
    filter.text
}

/// Like [`line()`], for text with several lines.
pub fn text(text: &str, keep_colours: bool) -> String {
    text.split('\n').map(|part| line(part, keep_colours)).collect::<Vec<_>>().join("\n")
}

/// Escapes only the bidirectional controls, for a document that no terminal reads.
pub fn escape_bidi(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    text.chars().for_each(|char| push_escaped(&mut escaped, char));
    escaped
}

/// Escapes the Unicode characters that change the text direction (`Bidi_Control`) or separate lines. The escape
/// sequence is also valid in a JSON string.
fn push_escaped(text: &mut String, char: char) {
    match char {
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            text.push_str(&format!("\\u{:04x}", u32::from(char)));
        }
        char => text.push(char),
    }
}

struct Filter {
    text: String,
    keep_colours: bool,
    needs_reset: bool,
}

impl Perform for Filter {
    fn print(&mut self, char: char) {
        if !char.is_control() {
            push_escaped(&mut self.text, char);
        }
    }

    fn execute(&mut self, byte: u8) {
        if byte == b'\t' {
            self.text.push('\t');
        }
    }

    fn csi_dispatch(&mut self, params: &Params, intermediates: &[u8], truncated: bool, action: u8) {
        if !self.keep_colours || action != b'm' || !intermediates.is_empty() || truncated {
            return;
        }
        let parameter = |parts: &[u16]| parts.iter().map(u16::to_string).collect::<Vec<_>>().join(":");
        let parameters = params.iter().map(parameter).collect::<Vec<_>>().join(";");
        self.text.push_str(&format!("\u{1b}[{parameters}m"));
        self.needs_reset = parameters != "0";
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_kept_only_on_request() {
        let green = "\u{1b}[1;38:5:2mOK\u{1b}[0m é\tready";
        assert_eq!(line(green, true), green);
        assert_eq!(line(green, false), "OK é\tready");
    }

    #[test]
    fn other_control_sequences_are_removed() {
        for control in [
            "\u{1b}]0;title\u{7}",
            "\u{1b}]52;c;cm0gLXJm\u{1b}\\",
            "\u{1b}c\u{1b}[2J\u{1b}[1;1H",
            "\u{1b}[6n",
            "\u{1b}[>4;2m",
            "\u{1b}[?1049h",
            "\u{1b}P$q\"p\u{1b}\\",
            "\u{9b}",
            "\r\u{8}\u{7}\u{7f}",
        ] {
            assert_eq!(line(&format!("a{control}b"), true), "ab", "{control:?}");
        }
    }

    #[test]
    fn bidirectional_controls_are_escaped() {
        assert_eq!(line("a\u{202e}b\u{2066}", true), "a\\u202eb\\u2066");
    }
}
