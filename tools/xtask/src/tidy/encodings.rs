//! Only the model may know the labels, slashes and sentences of the released encodings, and only the edges may use the
//! legacy form of a spec.

use super::source::is_tests_file;
use super::{Finding, Text};

const ALLOWED: [&str; 4] = [
    "crates/blixard-model/src/codec",
    "crates/blixard-model/src/legacy",
    // These define the labels that users may match, and the reserved prefix.
    "crates/blixard-model/src/definition/placement.rs",
    "crates/blixard-model/src/definition.rs",
];

/// The code that may use the module `legacy`. docs/design/definition.md has the reason for each file of the core.
const EDGES: [&str; 9] = [
    "crates/blixard-model/",
    "crates/blixard-convert/",
    "crates/blixard-cli/",
    "crates/blixard-web/",
    "crates/blixard-core/src/deploy/apply/evaluation.rs",
    "crates/blixard-core/src/deploy/plan_id.rs",
    "crates/blixard-core/src/deploy/validate.rs",
    "crates/blixard-core/src/gitops/rules.rs",
    "crates/blixard-core/src/vm/rules/switch.rs",
];

/// Signs of an encoding in source code, each with its replacement.
const SIGNS: &[(&[&str], &str)] = &[
    (
        &["\"blixard/", "LABEL_BOOT", "LABEL_LAN"],
        "a field of `Definition` or `HostSettings`, and give a new concept a field",
    ),
    (
        &["image.ends_with('/", "image.starts_with('/", "image.strip_suffix('/", "image.trim_end_matches('/"],
        "`Backing`",
    ),
    (&["guest cannot be copied", "CPU has another vendor", "\"paused: "], "`FailureCause`"),
    (&["\"exited with status \"", "\"killed without a clean shutdown: "], "`FailureCause`"),
    (&["; last console output:"], "`codec::console`"),
];

/// A path below a user's directories, which resembles a label.
const HARMLESS: &str = ".join(\"blixard/";

/// Checks the shipped code of one file. Tests spell the encodings out on purpose.
pub(super) fn check(text: &Text) -> Vec<Finding> {
    let is_shipped = text.path.starts_with("crates/") && super::source::is_rust(text) && !is_tests_file(text);
    if !is_shipped || ALLOWED.iter().any(|allowed| text.path.starts_with(allowed)) {
        return Vec::new();
    }
    let is_edge = EDGES.iter().any(|edge| text.path.starts_with(edge));
    let lines = (1..).zip(text.content.lines().take_while(|line| *line != "mod tests {"));
    let mut findings = Vec::new();
    for (number, line) in lines.filter(|(_, line)| !line.trim_start().starts_with("//")) {
        let code = line.replace(HARMLESS, "");
        if !is_edge && ["legacy::", "to_legacy"].iter().any(|sign| code.contains(sign)) {
            let reason = format!("line {number}: only the edges may use the legacy form; use `Definition`");
            findings.push(Finding { file: text.path.clone(), rule: "encodings", reason });
        }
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
            "use blixard_model::legacy::labels;",
            "volume.image.ends_with('/')",
            r#"reason.contains("the guest cannot be copied while it runs")"#,
        ] {
            assert!(is_rejected("blixard-core/src/rules.rs", code), "{code}");
            assert!(!is_rejected("blixard-model/src/legacy/labels.rs", code), "{code}");
            assert!(!is_rejected("blixard-core/src/rules/tests.rs", code), "{code}");
        }
        assert!(!is_rejected("blixard-core/src/rules.rs", "volume.backing().is_directory()"));
        assert!(!is_rejected("blixard-convert/src/vm.rs", "spec.to_legacy()"));
    }
}
