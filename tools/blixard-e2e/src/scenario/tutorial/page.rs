//! Reads the steps of a tutorial from its code blocks.
//!
//! A block `nix KIND NAME` is the file `NAME`. In a block `console`, a line that starts with `$ ` is a command, and the
//! lines after it are part of its output.

use anyhow::bail;

/// In a line of output, this stands for any text.
const WILDCARD: char = '…';

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    File { name: &'a str },
    Command { script: &'a str, expected: Vec<&'a str> },
}

/// # Errors
/// If a block is neither a file nor commands, because no test would cover it.
pub(super) fn steps(page: &str) -> anyhow::Result<Vec<Step<'_>>> {
    let mut steps = Vec::new();
    for block in page.split("\n```").skip(1).step_by(2) {
        let (fence, body) = block.split_once('\n').unwrap_or((block, ""));
        match fence.split(' ').collect::<Vec<_>>()[..] {
            ["nix", _, name] => steps.push(Step::File { name }),
            ["console"] if body.starts_with("$ ") => {
                for command in body.trim_start_matches("$ ").split("\n$ ") {
                    let (script, output) = command.split_once('\n').unwrap_or((command, ""));
                    steps.push(Step::Command { script, expected: output.lines().collect() });
                }
            }
            _ => {
                bail!("expected a block `nix KIND NAME`, or `console` that starts with `$ `; found:\n{block}")
            }
        }
    }
    Ok(steps)
}

/// Returns the first expected line that `output` lacks. The lines must be in order, and others may come between them.
pub(super) fn first_missing<'a>(expected: &[&'a str], output: &str) -> Option<&'a str> {
    let mut lines = output.lines().map(single_spaced);
    expected.iter().copied().find(|pattern| {
        let pattern = single_spaced(pattern);
        !lines.any(|line| matches(&pattern, &line))
    })
}

/// The width of a table's column depends on values that the page leaves out.
fn single_spaced(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once(WILDCARD) else { return pattern == line };
    line.strip_prefix(prefix).is_some_and(|tail| {
        (0..=tail.len()).filter_map(|start| tail.get(start..)).any(|suffix| matches(rest, suffix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_become_steps_in_order() {
        let page = "# T\n```console\n$ cd a\n$ ls\nb\nc\n```\ntext\n```nix guest db.nix\n{ }\n```\n";
        let expected = [
            Step::Command { script: "cd a", expected: vec![] },
            Step::Command { script: "ls", expected: vec!["b", "c"] },
            Step::File { name: "db.nix" },
        ];
        assert_eq!(steps(page).unwrap(), expected);
    }

    #[test]
    fn untested_block_is_an_error() {
        for block in ["sh\nls", "nix guest\n{ }", "console\n# ls"] {
            assert!(steps(&format!("# T\n```{block}\n```\n")).is_err(), "{block}");
        }
    }

    #[test]
    fn output_needs_each_line_in_order() {
        let output = "NAME  STATUS\nweb-0 healthy alpha\nweb-1 failed\n";
        assert_eq!(first_missing(&["NAME STATUS", "web-… failed"], output), None);
        assert_eq!(first_missing(&["web-1 …", "web-0 …"], output), Some("web-0 …"));
        assert_eq!(first_missing(&["web-1 …", "web-1 …"], output), Some("web-1 …"));
        assert_eq!(first_missing(&["web-0 healthy"], output), Some("web-0 healthy"));
    }
}
