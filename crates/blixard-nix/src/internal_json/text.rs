//! Sanitizes Nix's human-readable messages and extracts positions and store paths from them.

use std::str::Chars;

use blixard_core::ports::nix::SourcePosition;
use blixard_model::{STORE_DIR, StorePath};

use super::Message;

/// Maximum length of one Nix message, in bytes.
const TEXT_MAX: usize = 64 * 1024;

/// Removes escape sequences and control characters other than tab and newline, which a flake could use to manipulate a
/// terminal. Truncates to [`TEXT_MAX`].
pub(crate) fn clean(text: &str) -> String {
    let mut out = String::with_capacity(text.len().min(TEXT_MAX));
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        if next == '\u{1b}' {
            skip_escape(&mut rest);
        } else if !next.is_control() || next == '\n' || next == '\t' {
            if out.len() + next.len_utf8() > TEXT_MAX {
                break;
            }
            out.push(next);
        }
    }
    out
}

/// Skips the rest of a terminal escape sequence after its ESC character: ECMA-48 control sequences (`[`), strings (`]`,
/// `P`, `_`, `^`, `X`) up to BEL or ST, or one character.
fn skip_escape(rest: &mut Chars<'_>) {
    match rest.next() {
        Some('[') => {
            rest.find(|character| ('\u{40}'..='\u{7e}').contains(character));
        }
        Some(']' | 'P' | '_' | '^' | 'X') => skip_string(rest),
        _ => (),
    }
}

fn skip_string(rest: &mut Chars<'_>) {
    let end = rest.find(|character| matches!(character, '\u{7}' | '\u{1b}'));
    if end == Some('\u{1b}') {
        // Skip the second character of the string terminator (ST), which is ESC and a backslash.
        rest.next();
    }
}

/// The source positions in a Nix error message, in order, from lines of the form `at <path>:<line>:<column>:`.
/// Positions outside files, which Nix prints as `«string»` or `«none»`, are skipped.
pub(super) fn positions(text: &str) -> Vec<SourcePosition> {
    text.lines()
        .filter_map(|line| line.trim().strip_circumfix("at ", ':'))
        .filter_map(parse_position)
        .collect()
}

/// Returns the source position from the structured fields of a Nix log message.
pub(super) fn position_of(message: &Message) -> Option<SourcePosition> {
    let (file, line, column) = (message.file.as_deref()?, message.line?, message.column?);
    let file = clean(file.trim_suffix(&format!(":{line}:{column}")));
    file.starts_with('/').then_some(SourcePosition { file, line, column })
}

fn parse_position(text: &str) -> Option<SourcePosition> {
    let (head, column) = text.rsplit_once(':')?;
    let (file, line) = head.rsplit_once(':')?;
    file.starts_with('/').then_some(SourcePosition {
        file: file.to_owned(),
        line: line.parse().ok()?,
        column: column.parse().ok()?,
    })
}

/// The first derivation path that a Nix message mentions.
pub(super) fn first_derivation(text: &str) -> Option<StorePath> {
    text.match_indices(STORE_DIR)
        .filter_map(|(at, _)| store_path_at(text.get(at..)?))
        .find(StorePath::is_derivation)
}

fn store_path_at(text: &str) -> Option<StorePath> {
    let name = text.get(STORE_DIR.len() + 1..)?;
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"+-._?=".contains(&byte);
    let length = name.bytes().take_while(|byte| is_part(*byte)).count();
    text.get(..STORE_DIR.len() + 1 + length)?.parse().ok()
}
