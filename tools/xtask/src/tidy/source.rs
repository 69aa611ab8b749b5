//! Rules for source files: headers, length, sleeping or ignored tests, and nondeterminism in replicated code.

use std::path::Path;

use super::{Finding, Text};

/// Maximum number of lines in a file. A module and its inline tests may each have that many.
const LINES_MAX: usize = 500;

/// Checks one source file.
pub(super) fn check(text: &Text) -> Vec<Finding> {
    let once = [header(text), length(text)].into_iter().flatten();
    once.chain(idle_tests(text)).chain(nondeterminism(text)).collect()
}

fn finding(text: &Text, rule: &'static str, reason: String) -> Finding {
    Finding { file: text.path.clone(), rule, reason }
}

fn has_extension(text: &Text, wanted: &str) -> bool {
    Path::new(&text.path).extension().is_some_and(|extension| extension == wanted)
}

pub(super) fn is_rust(text: &Text) -> bool {
    has_extension(text, "rs")
}

/// Returns whether the file is a crate module, rather than a test, bench, example or build script.
fn is_module(text: &Text) -> bool {
    let mut parts = text.path.split('/');
    let in_crate = matches!(parts.next(), Some("crates" | "tools")) && parts.nth(1) == Some("src");
    is_rust(text) && in_crate && !is_tests_file(text)
}

pub(super) fn is_tests_file(text: &Text) -> bool {
    text.path.ends_with("/tests.rs") || text.path.ends_with("_tests.rs") || text.path.contains("/tests/")
}

fn header(text: &Text) -> Option<Finding> {
    (is_module(text) && !text.content.starts_with("//! ")).then(|| {
        let reason = "the file does not start with `//! …`; describe the module's purpose";
        finding(text, "header", reason.to_owned())
    })
}

fn length(text: &Text) -> Option<Finding> {
    let parts = text.content.split("#[cfg(test)]\nmod tests {\n");
    let lines = parts.map(|part| part.lines().count()).max().unwrap_or_default();
    let source = is_rust(text) || has_extension(text, "nix");
    (source && lines > LINES_MAX).then(|| {
        let reason = format!("{lines} lines exceed the limit of {LINES_MAX}; split the file");
        finding(text, "length", reason)
    })
}

/// Finds tests that sleep or are ignored, in test files and in inline `mod tests`.
fn idle_tests(text: &Text) -> Vec<Finding> {
    if !is_rust(text) {
        return Vec::new();
    }
    let begin = if is_tests_file(text) {
        Some(0)
    } else {
        text.content.lines().position(|line| line.trim_start().starts_with("mod tests {"))
    };
    let lines = text.content.lines().enumerate().skip(begin.unwrap_or(usize::MAX));
    lines
        .filter_map(|(index, line)| idle(line).map(|(rule, reason)| (index + 1, rule, reason)))
        .map(|(line, rule, reason)| finding(text, rule, format!("line {line}: {reason}")))
        .collect()
}

/// Names that can make replicas diverge, each with the reason.
const NONDETERMINISTIC: [(&str, &str); 7] = [
    ("HashMap", "its order differs from process to process: use BTreeMap"),
    ("HashSet", "its order differs from process to process: use BTreeSet"),
    ("RandomState", "it is seeded differently in each process"),
    ("DefaultHasher", "its result may differ between versions of Rust"),
    ("SystemTime", "take the time from the command or from `Clock`"),
    ("Instant", "take the time from the command or from `Clock`"),
    ("std::env", "the environment differs between machines"),
];

/// All code that a log entry passes through, from its bytes to the state and its digest.
const REPLICATED: [&str; 4] = [
    "crates/blixard-model/src/",
    "crates/blixard-core/src/",
    "crates/blixard-convert/src/",
    "crates/blixard-server/src/state_store",
];

/// Finds nondeterministic names in replicated code. [`super::layers`] checks the dependencies of the pure crates.
fn nondeterminism(text: &Text) -> Vec<Finding> {
    if !is_module(text) || !REPLICATED.iter().any(|begin| text.path.starts_with(begin)) {
        return Vec::new();
    }
    let named = |line: &str| {
        let code = line.split("//").next().unwrap_or_default();
        let mut words = code.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':'));
        words.find_map(|word| {
            NONDETERMINISTIC.iter().find(|(name, _)| {
                word == *name || word.starts_with(&format!("{name}:")) || word.ends_with(&format!(":{name}"))
            })
        })
    };
    let lines = text.content.lines().enumerate();
    let lines = lines.filter_map(|(index, line)| named(line).map(|found| (index + 1, found)));
    lines
        .map(|(line, (name, reason))| {
            finding(text, "nondeterminism", format!("line {line}: {name}: {reason}"))
        })
        .collect()
}

fn idle(line: &str) -> Option<(&'static str, &'static str)> {
    let code = line.trim_start();
    if code.starts_with("//") {
        return None;
    }
    if code.starts_with("#[ignore") && !code.starts_with("#[ignore = \"needs ") {
        let reason =
            "a test may be ignored only for a requirement, such as \"needs root\"; fix it or remove it";
        return Some(("ignored", reason));
    }
    // Built at run time so that this line does not match itself.
    let sleeps = ["thread", "time"].map(|module| format!("{module}::sleep("));
    sleeps
        .iter()
        .any(|sleep| code.contains(sleep.as_str()))
        .then_some(("sleep", "a test that sleeps is slow or flaky; pause the clock or inject it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(path: &str, content: &str) -> Vec<&'static str> {
        let text = Text { path: path.to_owned(), content: content.to_owned() };
        check(&text).into_iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn module_requires_header_comment() {
        for path in ["crates/a/src/lib.rs", "crates/a/src/main.rs", "crates/a/src/b/c.rs"] {
            assert_eq!(rules(path, "use std;\n"), ["header"], "{path}");
            assert!(rules(path, "//! Header.\n").is_empty(), "{path}");
        }
    }

    #[test]
    fn tests_and_build_scripts_need_no_header() {
        for path in
            ["crates/a/src/b/tests.rs", "crates/a/src/tests/b.rs", "crates/a/tests/b.rs", "crates/a/build.rs"]
        {
            assert!(rules(path, "use std;\n").is_empty(), "{path}");
        }
    }

    #[test]
    fn file_length_is_limited() {
        let lines = |count: usize| "\n".repeat(count);
        assert_eq!(rules("flake.nix", &lines(500)), [""; 0]);
        assert_eq!(rules("flake.nix", &lines(501)), ["length"]);
        assert_eq!(rules("crates/a/tests/b.rs", &lines(501)), ["length"]);
        assert_eq!(rules("crates/a/Cargo.toml", &lines(501)), [""; 0]);
        let with_tests =
            |tests| format!("//! Header.{}#[cfg(test)]\nmod tests {{\n{}", lines(500), lines(tests));
        assert_eq!(rules("crates/a/src/b.rs", &with_tests(500)), [""; 0]);
        assert_eq!(rules("crates/a/src/b.rs", &with_tests(501)), ["length"]);
    }

    #[test]
    fn sleeping_and_ignored_tests_are_reported() {
        let sleep = format!("    tokio::time{}(limit).await;\n", "::sleep");
        let ignore = format!("    #[{}]\n", "ignore");
        assert_eq!(rules("crates/a/src/b/tests.rs", &sleep), ["sleep"]);
        assert_eq!(rules("crates/a/tests/b.rs", &ignore), ["ignored"]);
        let inline = format!("//! Header.\nmod tests {{\n{ignore}{sleep}}}\n");
        assert_eq!(rules("crates/a/src/b.rs", &inline), ["ignored", "sleep"]);
    }

    #[test]
    fn test_may_be_ignored_only_for_a_requirement() {
        let ignored = |reason| rules("crates/a/tests/b.rs", &format!("#[{} = \"{reason}\"]\n", "ignore"));
        assert_eq!(ignored("needs root"), [""; 0]);
        assert_eq!(ignored("flaky"), ["ignored"]);
    }

    #[test]
    fn replicated_code_rejects_nondeterministic_names() {
        for line in
            ["use std::collections::HashMap;", "a: HashSet<u8>,", "Instant::now();", "std::env::var(name);"]
        {
            let content = format!("//! Header.\n{line}\n");
            assert_eq!(rules("crates/blixard-core/src/a.rs", &content), ["nondeterminism"], "{line}");
            assert!(rules("crates/blixard-raft/src/a.rs", &content).is_empty(), "{line}");
            assert!(rules("crates/blixard-core/src/a/tests.rs", &content).is_empty(), "{line}");
            for path in [
                "blixard-convert/src/a.rs",
                "blixard-server/src/state_store.rs",
                "blixard-server/src/state_store/a.rs",
            ] {
                assert_eq!(rules(&format!("crates/{path}"), &content), ["nondeterminism"], "{path}: {line}");
            }
            assert!(rules("crates/blixard-server/src/service.rs", &content).is_empty(), "{line}");
        }
        assert_eq!(
            rules("crates/blixard-core/src/a.rs", "//! No HashMap.\n// An Instant.\nstruct Instants;\n"),
            [""; 0]
        );
    }

    #[test]
    fn non_test_code_may_sleep() {
        let sleep = format!("//! Header.\nfn f() {{ std::thread{}(limit) }}\n", "::sleep");
        assert_eq!(rules("crates/a/src/b.rs", &sleep), [""; 0]);
    }
}
