//! The spec key `schedule`.
//!
//! Decoding the Raft log validates specs, so these checks must not depend on a cron library or on time zone data. The
//! server checks the expression and the zone before it accepts a deployment.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::input::rule_broken;
use super::{Definition, SpecError, VmKind};

const TEXT_MAX: usize = 255;

/// The times at which a task runs or a backup is made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Schedule {
    /// A cron expression with five fields (minute, hour, day of month, month, day of week), such as `0 3 * * *`.
    pub cron: String,
    /// The IANA time zone in which the expression is read, such as `Europe/Berlin`.
    #[serde(default = "default_time_zone")]
    pub time_zone: String,
}

fn default_time_zone() -> String {
    "UTC".to_owned()
}

impl Schedule {
    /// Every day at 03:00 UTC.
    pub fn nightly() -> Self {
        Self { cron: "0 3 * * *".to_owned(), time_zone: default_time_zone() }
    }

    /// Checks the length and the characters of the texts. `key` names the schedule in the error.
    pub fn check(&self, key: &str) -> Result<(), SpecError> {
        for (name, text) in [("cron", &self.cron), ("timeZone", &self.time_zone)] {
            let is_printable = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
            if !is_printable || !(1..=TEXT_MAX).contains(&text.len()) {
                let rule = "expected 1 to 255 printable ASCII characters";
                return rule_broken(format!("{key}.{name}"), text, rule);
            }
        }
        Ok(())
    }
}

impl Definition {
    pub(super) fn check_schedule(&self) -> Result<(), SpecError> {
        let Some(schedule) = &self.schedule else { return Ok(()) };
        if self.kind != VmKind::Task {
            let rule = "only a task can have a schedule; set `kind` to `task`";
            return rule_broken("schedule".to_owned(), &schedule.cron, rule);
        }
        schedule.check("schedule")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(kind: &str, cron: &str) -> Result<Definition, SpecError> {
        let resources = json!({ "vcpus": 1, "memoryMib": 64 });
        crate::legacy::read(
            &json!({ "schema": 1, "kind": kind, "resources": resources, "schedule": { "cron": cron } }),
        )
    }

    #[test]
    fn time_zone_defaults_to_utc() {
        assert_eq!(parse("task", "0 3 * * *").unwrap().schedule.unwrap().time_zone, "UTC");
    }

    #[test]
    fn service_cannot_have_schedule() {
        assert_eq!(parse("service", "0 3 * * *").unwrap_err().key, "schedule");
    }

    #[test]
    fn expression_is_short_and_printable() {
        for cron in ["", "0 3 * * *\n", &"0,".repeat(200)] {
            assert_eq!(parse("task", cron).unwrap_err().key, "schedule.cron");
        }
    }
}
