//! The groups of cases in `checks/offline`, and the result that each group requires.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::repl::{self, Evaluation};
use crate::host::Host;

/// If this variable is set, snapshots and option pages are written instead of compared.
const UPDATE: &str = "BLIXARD_UPDATE_SNAPSHOTS";

/// The cases of one file. `checks/offline/README.md` describes the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Snapshots,
    Pages,
    Facts,
    Refused,
    Evaluated,
    Snippets,
    TestScripts,
}

impl Group {
    pub(super) const ALL: [Self; 7] = [
        Self::Snapshots,
        Self::Pages,
        Self::Facts,
        Self::Refused,
        Self::Evaluated,
        Self::Snippets,
        Self::TestScripts,
    ];

    /// The file's name without `.nix`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Snapshots => "snapshots",
            Self::Pages => "pages",
            Self::Facts => "facts",
            Self::Refused => "refused",
            Self::Evaluated => "evaluated",
            Self::Snippets => "snippets",
            Self::TestScripts => "test-scripts",
        }
    }

    /// Lists the cases without evaluating them.
    pub(super) fn list(self, host: &Host) -> anyhow::Result<Vec<Case>> {
        let message = if self == Self::Refused { "case.expectedError" } else { "null" };
        let expression = format!("builtins.mapAttrs (_: case: {message}) (casesOf {:?})", self.name());
        let listing = repl::evaluate(host, &[expression])?.pop().context("nix repl returned no result")?;
        let listing = listing.value().with_context(|| format!("cannot list {}.nix", self.name()))?;
        let messages: BTreeMap<String, Option<String>> = serde_json::from_value(listing.clone())?;
        ensure!(!messages.is_empty(), "{}.nix has no cases", self.name());
        Ok(messages.into_iter().map(|(name, refusal)| Case { group: self, name, refusal }).collect())
    }
}

#[derive(Debug)]
pub(super) struct Case {
    pub group: Group,
    pub name: String,
    /// The message with which the case must fail.
    refusal: Option<String>,
}

impl Case {
    pub(super) fn expression(&self) -> String {
        let attribute = if self.refusal.is_some() { ".value" } else { "" };
        format!("(casesOf {:?}).{:?}{attribute}", self.group.name(), self.name)
    }

    /// Compares the evaluation with the result that the case requires. `root` is that of the repository.
    pub(super) fn check(&self, evaluation: &Evaluation, root: &Path) -> anyhow::Result<()> {
        let log = &evaluation.log;
        match self.group {
            Group::Snapshots => self.compare(evaluation.text()?, &root.join("checks/offline/snapshots"))?,
            Group::Pages => self.compare(evaluation.text()?, &root.join("docs/reference"))?,
            Group::Facts => {
                let failures = evaluation.value()?;
                ensure!(failures.as_array().is_some_and(Vec::is_empty), "tests failed: {failures:#}");
            }
            Group::Refused => {
                let message = self.refusal.as_deref().context("the case has no `expectedError`")?;
                ensure!(evaluation.value.is_none(), "the settings were not refused");
                // The trace above the last `error:` quotes source code, which may contain the message.
                let error = log.rsplit("error:").next().unwrap_or(log);
                let error = error.split_whitespace().collect::<Vec<_>>().join(" ");
                ensure!(error.contains(message), "the error lacks {message:?}:\n{log}");
            }
            Group::Evaluated | Group::Snippets | Group::TestScripts => {
                evaluation.value()?;
                ensure!(!log.contains("warning:"), "the evaluation printed a warning:\n{log}");
            }
        }
        Ok(())
    }

    /// Compares a text with the case's file in a directory.
    fn compare(&self, text: &str, dir: &Path) -> anyhow::Result<()> {
        let file = dir.join(&self.name);
        let text = if file.extension().is_some_and(|extension| extension == "json") {
            serde_json::to_string_pretty(&serde_json::from_str::<Value>(text)?)? + "\n"
        } else {
            text.to_owned()
        };
        if std::env::var_os(UPDATE).is_some() {
            return fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()));
        }
        ensure!(
            fs::read_to_string(&file).unwrap_or_default() == text,
            "{} is outdated; run `cargo xtask nix --update`, and review the difference",
            file.display()
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn passes(group: Group, value: Option<Value>, log: &str) -> bool {
        let case = Case { group, name: "case".to_owned(), refusal: Some("too much memory".to_owned()) };
        case.check(&Evaluation { value, log: log.to_owned() }, Path::new("/")).is_ok()
    }

    #[test]
    fn refusal_needs_its_message_in_the_final_error() {
        assert!(passes(Group::Refused, None, "error:\n … while checking\n error: too much\n  memory"));
        assert!(!passes(Group::Refused, None, "error:\n 7| \"too much memory\"\n error: undefined variable"));
        assert!(!passes(Group::Refused, Some(json!("path")), "evaluation warning: too much memory"));
    }

    #[test]
    fn snippet_fails_with_an_error_or_a_warning() {
        assert!(passes(Group::Snippets, Some(json!("path")), ""));
        assert!(!passes(Group::Snippets, Some(json!("path")), "evaluation warning: no state version"));
        assert!(!passes(Group::Snippets, None, "error: no such option"));
    }
}
