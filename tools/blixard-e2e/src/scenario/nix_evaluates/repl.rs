//! Evaluates many expressions in one `nix repl`. Unlike `nix eval`, it continues after an error, so the expressions share
//! the parsed files and the package set. Unlike `builtins.tryEval`, it prints the error's message.

use std::fmt::Write as _;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{HEAP_LIMIT, TIME_LIMIT};
use crate::checkouts::{self, DIR};
use crate::host::Host;

/// Traces that delimit the results. They share standard error with errors and warnings, which keeps all in order.
const START: &str = "<start>";
const VALUE: &str = "<value>";

/// The result of one expression.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Evaluation {
    /// `None` if the evaluation failed.
    pub value: Option<Value>,
    /// Errors and warnings, without colours.
    pub log: String,
}

impl Evaluation {
    /// Returns the value, or Nix's error.
    pub(super) fn value(&self) -> anyhow::Result<&Value> {
        self.value.as_ref().with_context(|| format!("the evaluation failed:\n{}", self.log))
    }

    pub(super) fn text(&self) -> anyhow::Result<&str> {
        let value = self.value()?;
        value.as_str().with_context(|| format!("expected a string, but got {value}"))
    }
}

/// Evaluates single-line expressions, with the outputs of the flake of cases in scope.
pub(super) fn evaluate(host: &Host, expressions: &[String]) -> anyhow::Result<Vec<Evaluation>> {
    let mut input = String::new();
    for expression in expressions {
        writeln!(input, "builtins.trace \"{START}\" null")?;
        writeln!(input, "builtins.trace (\"{VALUE}\" + builtins.toJSON ({expression})) null")?;
    }
    let argv = ["env", HEAP_LIMIT, "nix", "repl", &format!("path:{DIR}/cases")];
    let output = host.run_within(TIME_LIMIT, &argv, input.as_bytes())?;
    let evaluations = parse(&output.stderr)?;
    ensure!(
        output.status.success() && evaluations.len() == expressions.len(),
        "nix repl ended ({}) in {}: {}",
        output.status,
        expressions.get(evaluations.len().saturating_sub(1)).map_or("its input", String::as_str),
        evaluations.last().map_or(&output.stderr, |last| &last.log)
    );
    Ok(evaluations)
}

/// The evaluators share one store, and Nix warns while it waits for the other's transaction.
fn is_lock_notice(line: &str) -> bool {
    line.starts_with("warning:") && line.contains("SQLite database") && line.ends_with("is busy")
}

fn parse(stderr: &str) -> anyhow::Result<Vec<Evaluation>> {
    let (start, value) = (format!("trace: {START}\n"), format!("trace: {VALUE}"));
    let parse_one = |part: &str| {
        let (log, json) = part.split_once(&value).map_or((part, None), |(log, json)| (log, Some(json)));
        let value = json.map(serde_json::from_str).transpose();
        let value = value.with_context(|| format!("nix repl printed invalid JSON: {part}"))?;
        let log = checkouts::without_colours(log);
        let lines: Vec<_> = log.lines().filter(|line| !is_lock_notice(line)).collect();
        Ok(Evaluation { value, log: lines.join("\n").trim().to_owned() })
    };
    stderr.split(&start).skip(1).map(parse_one).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn messages_belong_to_their_expression() {
        let stderr = "Nix 2.26\ntrace: <start>\n\u{1b}[31merror:\u{1b}[0m no\n\n\
                      trace: <start>\nevaluation warning: old\ntrace: <value>[1]\n";
        let failed = Evaluation { value: None, log: "error: no".to_owned() };
        let warned = Evaluation { value: Some(json!([1])), log: "evaluation warning: old".to_owned() };
        assert_eq!(parse(stderr).unwrap(), [failed, warned]);
    }

    #[test]
    fn busy_store_is_no_warning_of_the_expression() {
        let stderr = "trace: <start>\nwarning: error: SQLite database '/nix/var/nix/db/db.sqlite' is busy\n\
                      trace: <value>1\n";
        assert_eq!(parse(stderr).unwrap(), [Evaluation { value: Some(json!(1)), log: String::new() }]);
    }
}
