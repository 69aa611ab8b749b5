//! Only the codec and the stored types may know the labels, slashes and sentences of the released encodings.

use super::source::is_tests_file;
use super::{Finding, Text};

const ALLOWED: [&str; 2] = ["crates/blixard-model/src/codec", "crates/blixard-types/"];

/// Signs of an encoding in source code, each with its replacement.
const SIGNS: &[(&[&str], &str)] = &[
    (
        &["\"blixard/", "LABEL_BOOT", "LABEL_LAN"],
        "`SpecLabels` or `HostSettings`, and give a new concept a field",
    ),
    (&["is_in_place", "is_directory", "is_own_image"], "`Backing`"),
    (
        &["image.ends_with('/", "image.starts_with('/", "image.strip_suffix('/", "image.trim_end_matches('/"],
        "`Backing`",
    ),
    (&["guest cannot be copied", "CPU has another vendor", "\"paused: "], "`codec::reason`"),
    (
        &["\"exited with status \"", "\"killed without a clean shutdown: ", "; last console output:"],
        "`codec::exit`",
    ),
];

/// Code that resembles a sign: the methods of `Backing`, and paths below a user's directories.
const HARMLESS: [&str; 5] =
    [".is_in_place()", ".is_directory()", "fn is_in_place(self", "fn is_directory(self", ".join(\"blixard/"];

/// Checks the shipped code of one file. Tests spell the encodings out on purpose.
pub(super) fn check(text: &Text) -> Vec<Finding> {
    let is_shipped = text.path.starts_with("crates/") && super::source::is_rust(text) && !is_tests_file(text);
    if !is_shipped || ALLOWED.iter().any(|allowed| text.path.starts_with(allowed)) {
        return Vec::new();
    }
    let lines = (1..).zip(text.content.lines().take_while(|line| *line != "mod tests {"));
    let mut findings = Vec::new();
    for (number, line) in lines.filter(|(_, line)| !line.trim_start().starts_with("//")) {
        let code = HARMLESS.iter().fold(line.to_owned(), |code, harmless| code.replace(harmless, ""));
        for (signs, replacement) in SIGNS {
            if let Some(sign) = signs.iter().find(|sign| code.contains(**sign)) {
                let reason =
                    format!("line {number}: `{sign}` belongs in blixard-model's codec; use {replacement}");
                findings.push(Finding { file: text.path.clone(), rule: "encodings", reason });
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_rejected(path: &str, content: &str) -> bool {
        !check(&Text { path: format!("crates/{path}"), content: content.to_owned() }).is_empty()
    }

    #[test]
    fn encodings_are_rejected_outside_the_codec() {
        for code in [
            r#"labels.get("blixard/new")"#,
            "use blixard_model::spec::is_directory;",
            "volume.image.ends_with('/')",
            r#"reason.contains("the guest cannot be copied while it runs")"#,
        ] {
            assert!(is_rejected("blixard-core/src/rules.rs", code), "{code}");
            assert!(!is_rejected("blixard-model/src/codec/labels.rs", code), "{code}");
            assert!(!is_rejected("blixard-core/src/rules/tests.rs", code), "{code}");
        }
        assert!(!is_rejected("blixard-core/src/rules.rs", "volume.backing().is_directory()"));
    }
}
