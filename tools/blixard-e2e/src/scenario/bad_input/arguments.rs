//! Invalid command lines.

use super::{Expected, refused};
use crate::host::Host;

/// Exit code for invalid usage.
const USAGE: i32 = 2;
/// Exit code for an unknown VM or node.
const NOT_FOUND: i32 = 5;
/// The flake could not be locked, evaluated or built.
const FLAKE: i32 = 7;

/// Placeholder for a 300-character argument.
const LONG: &str = "{long}";

const fn expected(code: i32, mentions: &'static [&'static str], hint: &'static str) -> Expected<'static> {
    Expected { code, mentions, hint }
}

const NAMES_RULE: &[&str] = &["must be lower-case letters, digits and `-`"];
const NO_FLAKE_HINT: &str = "check that flake.nix exists";

const CASES: &[(&[&str], Expected<'static>)] = &[
    (&["deploy", "/root/nowhere"], expected(FLAKE, &["/root/nowhere"], "contains a flake.nix")),
    (&["deploy", "/root"], expected(FLAKE, &["flake.nix"], NO_FLAKE_HINT)),
    (
        &["deploy", "/root/fixtures/sleepers#missing"],
        expected(FLAKE, &["no output `microvms.missing`"], "nix flake show"),
    ),
    (
        &["deploy", "nonsense:reference"],
        expected(FLAKE, &["nonsense:reference"], "a flake reference is a path"),
    ),
    (&["deploy", "."], expected(FLAKE, &["flake.nix"], NO_FLAKE_HINT)),
    (&["deploy", ".#_bad"], expected(USAGE, NAMES_RULE, "")),
    (&["deploy", "--nonsense"], expected(USAGE, &["--nonsense"], "")),
    (&["vm", "show", "missing"], expected(NOT_FOUND, &["default/missing"], "blixard vm list")),
    (&["vm", "start", "missing"], expected(NOT_FOUND, &["default/missing"], "blixard vm list")),
    (&["vm", "stop", "shop/missing"], expected(NOT_FOUND, &["shop/missing"], "blixard vm list")),
    (&["vm", "delete", "missing"], expected(NOT_FOUND, &["default/missing"], "blixard vm list")),
    (&["vm", "logs", "missing"], expected(NOT_FOUND, &["default/missing"], "blixard vm list")),
    (&["vm", "show", "a/b/c"], expected(USAGE, &["expected `name` or `tenant/name`"], "")),
    (&["vm", "show", ".."], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "../etc"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "a%n"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "$HOME"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "a b"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "a\nb"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "ü"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "--", "-a"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "show", "-a"], expected(USAGE, &["unexpected argument '-a'"], "")),
    (&["vm", "show", ""], expected(USAGE, &["the VM name is empty"], "")),
    (&["vm", "show", LONG], expected(USAGE, &["has 300 bytes, at most 63 are allowed"], "")),
    (&["vm", "list", "--tenant", "../x"], expected(USAGE, NAMES_RULE, "")),
    (&["vm", "list", "--tenant", LONG], expected(USAGE, &["has 300 bytes, at most 63 are allowed"], "")),
    (&["vm", "logs", "-n", "-1", "sleeper-1"], expected(USAGE, &["-1"], "")),
    (
        &["vm", "logs", "-n", "99999999999999999999", "sleeper-1"],
        expected(USAGE, &["99999999999999999999"], ""),
    ),
    (&["vm", "list", "-o", "xml"], expected(USAGE, &["xml"], "")),
];

/// Runs all cases.
pub(super) fn each(host: &Host, case: &mut dyn FnMut(&str, anyhow::Result<()>)) {
    let long = "x".repeat(300);
    for (words, expected) in CASES {
        let words: Vec<&str> = words.iter().map(|word| if *word == LONG { &long } else { *word }).collect();
        case(&format!("blixard {}", words.join(" ")), refused(host, &words, expected));
    }
}
