//! Checks that the test commands in the docs are valid.

use super::{Finding, Text};

/// Checks the commands in a page under `docs/`.
pub(super) fn check(text: &Text) -> Vec<Finding> {
    if !text.path.starts_with("docs/") {
        return Vec::new();
    }
    let commands = text.content.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    let refused = commands.filter(|command| command.strip_prefix("cargo test ").is_some_and(has_two_filters));
    refused
        .map(|command| Finding {
            file: text.path.clone(),
            rule: "proof",
            reason: format!("`{command}`: `cargo test` takes one filter; `cargo nextest run` takes several"),
        })
        .collect()
}

fn has_two_filters(arguments: &str) -> bool {
    let mut words = arguments.split_whitespace();
    let mut filters = 0;
    while let Some(word) = words.next() {
        match word {
            "--" => break,
            // Skip the flag's value.
            "-p" | "--test" => {
                words.next();
            }
            word => filters += usize::from(!word.starts_with('-')),
        }
    }
    filters > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiple_filters_require_nextest() {
        let broken = |proof: &str| {
            let content = format!("| a promise | `first`, `{proof}` |\n");
            !check(&Text { path: "docs/reference/guarantees.md".to_owned(), content }).is_empty()
        };
        assert!(broken("cargo test -p a one two"));
        for proof in
            ["cargo test -p a one", "cargo test -p a --test one two", "cargo nextest run -p a one two"]
        {
            assert!(!broken(proof), "{proof}");
        }
    }
}
