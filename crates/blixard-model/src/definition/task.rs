//! The spec keys `timeoutMs` and `arguments`, which only a task can have.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use super::input::{range, rule_broken};
use super::{Definition, SpecError, VmKind, units};

/// The environment variable with the arguments of a task's run, as a JSON array. It is unset if the task takes none.
pub const ENV_ARGUMENTS: &str = "BLIXARD_ARGUMENTS";

/// The credential with the arguments of a task's run. Each one ends with a NUL byte.
pub const ARGUMENTS_CREDENTIAL: &str = "blixard.arguments";

/// Maximum size of all arguments with their terminators. The cluster state keeps them for each recent run.
const ARGUMENT_BYTES_MAX: usize = 2048;
const TIMEOUT_MAX_MS: u64 = 30 * 86_400_000;

/// The type of `timeoutMs`.
#[derive(Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline, description = "")]
pub(super) struct Timeout(
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(min = 1000, max = TIMEOUT_MAX_MS), transform = units::or_duration)]
    u64,
);

/// Reads `timeoutMs`.
pub(super) fn timeout<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    Ok(Option::<Timeout>::deserialize(from)?.map(|timeout| timeout.0))
}

/// The rule that a task's arguments break, if any.
pub fn arguments_problem(arguments: &[String]) -> Option<&'static str> {
    let is_invalid = |letter: char| letter.is_control() && !['\t', '\n'].contains(&letter);
    if arguments.iter().map(|argument| argument.len() + 1).sum::<usize>() > ARGUMENT_BYTES_MAX {
        Some("the arguments have at most 2048 bytes in total")
    } else if arguments.iter().any(|argument| argument.contains(is_invalid)) {
        Some("an argument cannot contain control characters other than tab and newline")
    } else {
        None
    }
}

/// The value of [`ENV_ARGUMENTS`].
pub fn encode_arguments(arguments: &[String]) -> String {
    serde_json::Value::from(arguments).to_string()
}

/// Converts a value of [`ENV_ARGUMENTS`] to the content of [`ARGUMENTS_CREDENTIAL`].
pub fn arguments_credential(encoded: &str) -> Option<Vec<u8>> {
    let arguments: Vec<String> = serde_json::from_str(encoded).ok()?;
    Some(arguments.iter().flat_map(|argument| argument.bytes().chain([0])).collect())
}

impl Definition {
    pub(super) fn check_task(&self) -> Result<(), SpecError> {
        if let Some(timeout) = self.timeout_ms {
            if self.kind != VmKind::Task {
                let rule = "only a task can have a timeout; set `kind` to `task`";
                return rule_broken("timeoutMs".to_owned(), &timeout.to_string(), rule);
            }
            range("timeoutMs", timeout, 1000..=TIMEOUT_MAX_MS)?;
        }
        let Some(arguments) = &self.arguments else { return Ok(()) };
        let problem = if self.kind != VmKind::Task {
            Some("only a task can have arguments; set `kind` to `task`")
        } else if self.identity.is_none() {
            Some("arguments need the identity disk: set `blixard.vm.identity.enable = true`")
        } else {
            arguments_problem(arguments)
        };
        let list = if arguments.is_empty() { "[ ]".to_owned() } else { arguments.join(" ") };
        let shown: String = list.chars().take(80).collect();
        problem.map_or(Ok(()), |rule| rule_broken("arguments".to_owned(), &shown, rule))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(keys: &Value) -> Result<Definition, SpecError> {
        let resources = json!({ "vcpus": 1, "memoryMib": 64 });
        let mut spec = json!({ "schema": 1, "kind": "task", "identity": {}, "resources": resources });
        spec.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        crate::legacy::read(&spec)
    }

    #[test]
    fn timeout_accepts_a_unit() {
        assert_eq!(parse(&json!({ "timeoutMs": "2d" })).unwrap().timeout_ms, Some(172_800_000));
    }

    #[test]
    fn invalid_task_settings_name_their_key() {
        for (keys, key) in [
            (json!({ "timeoutMs": 999 }), "timeoutMs"),
            (json!({ "timeoutMs": "31d" }), "timeoutMs"),
            (json!({ "timeoutMs": 5000, "kind": "service" }), "timeoutMs"),
            (json!({ "arguments": [], "kind": "service" }), "arguments"),
            (json!({ "arguments": [], "identity": null }), "arguments"),
            (json!({ "arguments": ["a\0b"] }), "arguments"),
            (json!({ "arguments": ["a".repeat(2048)] }), "arguments"),
        ] {
            assert_eq!(parse(&keys).unwrap_err().key, key, "{keys}");
        }
    }

    #[test]
    fn error_shows_an_empty_list_of_arguments() {
        let error = parse(&json!({ "arguments": [], "identity": null })).unwrap_err().to_string();
        assert!(error.contains(r#""[ ]" is not allowed: arguments need the identity disk"#), "{error}");
    }

    #[test]
    fn credential_keeps_empty_and_multiline_arguments() {
        let encoded = encode_arguments(&["a \"b\"\n", "", "é"].map(str::to_owned));
        assert_eq!(arguments_credential(&encoded).unwrap(), "a \"b\"\n\0\0é\0".as_bytes());
    }
}
