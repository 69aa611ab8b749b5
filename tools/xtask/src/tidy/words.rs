//! Rejects retired words in code and documentation. docs/dev/style.md explains the vocabulary.

use super::{Finding, Text};

/// Retired words and phrases, each with its replacement.
const RETIRED: &[(&[&str], &str)] = &[
    (&["folder", "folders"], "directory"),
    (&["anew"], "again"),
    (&["for ever", "for good"], "permanently, or indefinitely"),
    (
        &["give up", "gives up", "gave up", "given up", "giving up"],
        "cancel, time out, abandon (a volume) or declare lost (a host)",
    ),
    (&["whoever", "somebody", "nobody", "anybody", "everybody"], "the name of the actor"),
    (&["patience"], "timeout"),
    (&["of before"], "older, or previous"),
    (&["refuses to know"], "out of scope"),
    (&["hindrance", "hindrances"], "host failure"),
    (&["keeper"], "manager, or supervisor"),
    (&["footing"], "lease status"),
    (&["whereabouts"], "locations"),
    (&["litter"], "leftovers"),
];

/// Files that must spell retired words out: this list, and a message that is part of the replicated state.
const EXEMPT: [&str; 2] = [file!(), "crates/blixard-core/src/fencing/state/timings.rs"];

/// Checks one file.
pub(super) fn check(text: &Text) -> Vec<Finding> {
    if EXEMPT.contains(&text.path.as_str()) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(text.content.lines()) {
        let words = words(line);
        for (retired, replacement) in RETIRED {
            // A whole string literal is a stored name, not prose.
            let is_used =
                |word: &&&str| words.contains(&format!(" {word} ")) && !line.contains(&format!("\"{word}\""));
            if let Some(word) = retired.iter().find(is_used) {
                let reason = format!("line {number}: \"{word}\" is retired; use {replacement}");
                findings.push(Finding { file: text.path.clone(), rule: "words", reason });
            }
        }
    }
    findings
}

/// The lower-case words of a line outside code spans, with one space around each.
fn words(line: &str) -> String {
    let prose = line.split('`').step_by(2).collect::<Vec<_>>().join(" . ").to_lowercase();
    // `nobody` is also a Unix user, and a phrase does not continue into the arguments of a call.
    let prose = prose.replace("user nobody", "user").replace("=nobody", "").replace('(', " . ");
    // Hyphens and underscores join the parts of stored names, such as `given-up`.
    let words = prose.split(|char: char| !(char.is_alphanumeric() || "-_.".contains(char)));
    let words = words.flat_map(|word| word.split_inclusive('.')).filter(|word| !word.is_empty());
    format!(" {} ", words.collect::<Vec<_>>().join(" ").replace('.', " ."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(content: &str) -> Vec<String> {
        let text = Text { path: "a.rs".to_owned(), content: content.to_owned() };
        check(&text).into_iter().map(|finding| finding.reason).collect()
    }

    #[test]
    fn retired_word_is_reported_with_its_replacement() {
        assert_eq!(reasons("\n/// Folder of the log."), ["line 2: \"folder\" is retired; use directory"]);
        for line in [
            "// It waits for ever.",
            "// Nobody reads it.",
            "// Logs of before.",
            "let path = folder.join(name);",
            "bail!(\"it was given up\")",
        ] {
            assert_eq!(reasons(line).len(), 1, "{line}");
        }
    }

    #[test]
    fn stored_names_and_longer_words_pass() {
        for line in [
            "rename = \"hindrances\"",
            "state == \"given-up\"",
            "// Not `anew`.",
            "--reuid=nobody",
            "assigned.of(&before)",
            "// Once for every VM.",
        ] {
            assert!(reasons(line).is_empty(), "{line}");
        }
    }
}
