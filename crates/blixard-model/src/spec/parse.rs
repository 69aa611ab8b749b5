//! Parses and validates a spec. An error names the key, the value and the rule.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::Path;

use serde_json::Value;

use super::{
    Account, Check, ConstraintOperator, FileSystem, InterfaceKind, SPEC_SCHEMA, Spec, VmKind, Volume,
    VolumeKind,
};

/// Why a spec is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", blixard_types::text::one_line(.key))]
pub struct SpecError {
    /// The dotted path of the key, such as `health.checks[0].address`, or `spec` for the whole spec.
    pub key: String,
    /// What is wrong with the value of the spec key.
    pub problem: SpecProblem,
}

/// What is wrong with a value in a VM's spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecProblem {
    /// The schema version is not supported.
    #[error("schema {found} is not supported, this version reads schema {SPEC_SCHEMA}")]
    Schema {
        /// The unsupported value of the spec's `schema` key.
        found: String,
    },
    /// The spec has a value of the wrong type, or a missing or unknown key. Holds serde's message.
    #[error("{}", blixard_types::text::one_line(.0))]
    Shape(String),
    /// A number in the spec is outside its allowed range.
    #[error("{value} is out of range, expected {low} to {high}")]
    Range {
        /// The number that is out of range.
        value: u64,
        /// The smallest allowed value.
        low: u64,
        /// The largest allowed value.
        high: u64,
    },
    /// A value in the spec violates a validation rule.
    #[error("{value:?} is not allowed: {rule}")]
    Rule {
        /// The rejected value of the spec key.
        value: String,
        /// The requirement that the spec value fails, as shown to the user.
        rule: &'static str,
    },
    /// A value that must be unique within the spec is repeated.
    #[error("{value:?} is used twice")]
    Duplicate {
        /// The rejected value of the spec key.
        value: String,
    },
}

impl Spec {
    /// Parses and validates a stored spec. These rules must never become stricter, because they apply to old logs.
    ///
    /// # Errors
    /// Returns the first problem and its key. The schema version is checked first, so that a spec with a later schema
    /// is not reported as having unknown keys.
    pub fn from_json(json: &Value) -> Result<Self, SpecError> {
        check_schema(json)?;
        let mut spec: Self = read(json)?;
        spec.default_on_partition(json);
        spec.validate()?;
        Ok(spec)
    }

    /// Checks the limits that the types do not express.
    ///
    /// # Errors
    /// Returns the first problem and its key.
    pub fn validate(&self) -> Result<(), SpecError> {
        self.check_numbers()?;
        self.check_health()?;
        self.check_agent()?;
        self.check_identity()?;
        self.check_network()?;
        self.check_lans()?;
        self.check_account()?;
        self.check_interfaces()?;
        super::share::check(&self.shares)?;
        self.check_volumes()?;
        super::device::check(&self.devices)?;
        self.check_credentials()?;
        self.check_secrets()?;
        self.check_schedule()?;
        self.check_task()?;
        self.check_rbd()?;
        self.check_replace()?;
        self.check_labels()
    }

    fn check_numbers(&self) -> Result<(), SpecError> {
        const HOUR: u64 = 3_600_000;
        const DAY: u64 = 24 * HOUR;
        range("resources.vcpus", u64::from(self.resources.vcpus), 1..=1024)?;
        range("resources.memoryMib", self.resources.memory_mib, 16..=16 << 20)?;
        range("resources.overheadMib", self.resources.overhead_mib, 0..=64 << 10)?;
        range("stopTimeoutMs", self.stop_timeout_ms, 0..=HOUR)?;
        range("health.activeForMs", self.health.active_for_ms, 0..=HOUR)?;
        range("health.deadlineMs", self.health.deadline_ms, 1000..=DAY)?;
        range("health.restartAfterMs", self.health.restart_after_ms.unwrap_or(0), 0..=DAY)?;
        range("restart.delayMs", self.restart.delay_ms, 1000..=HOUR)?;
        range("restart.burst", u64::from(self.restart.burst), 1..=1000)?;
        range("restart.withinMs", self.restart.within_ms, 1000..=DAY)?;
        range("vsockCid", u64::from(self.vsock_cid.unwrap_or(3)), 3..=u64::from(u32::MAX - 1))
    }

    fn check_health(&self) -> Result<(), SpecError> {
        if self.kind == VmKind::Task && !self.health.checks.is_empty() {
            let rule = "a task cannot have health checks";
            return rule_broken("health.checks".to_owned(), &"task", rule);
        }
        for (at, check) in self.health.checks.iter().enumerate() {
            let (Check::Tcp { address } | Check::Http { address, .. }) = check else { continue };
            if check.own_port().is_none() && address.parse::<std::net::SocketAddr>().is_err() {
                let rule = "expected address:port, as in 10.0.0.2:80 or [fd00::2]:80";
                return rule_broken(format!("health.checks[{at}].address"), address, rule);
            }
            if let Check::Http { path, .. } = check
                && (!path.starts_with('/') || path.bytes().any(|byte| !byte.is_ascii_graphic()))
            {
                let rule = "expected a path that begins with `/` and has no spaces or control characters";
                return rule_broken(format!("health.checks[{at}].path"), path, rule);
            }
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte);
            if let Check::Http { host: Some(host), .. } = check
                && !((1..=260).contains(&host.len()) && host.bytes().all(is_plain))
            {
                let rule = "expected a host name such as wiki.example.org, with an optional port";
                return rule_broken(format!("health.checks[{at}].host"), host, rule);
            }
        }
        Ok(())
    }

    fn check_account(&self) -> Result<(), SpecError> {
        let Some(Account { user, group }) = &self.account else { return Ok(()) };
        for (key, name) in [("account.user", user), ("account.group", group)] {
            if !Account::is_name(name) {
                let rule = "an account name has at most 31 lower-case letters, digits, `_` or `-`";
                return rule_broken(key.to_owned(), name, rule);
            }
            if Account::is_reserved(name) {
                let rule = "this name is reserved for dedicated VM accounts; omit `account` to get one";
                return rule_broken(key.to_owned(), name, rule);
            }
        }
        Ok(())
    }

    fn check_interfaces(&self) -> Result<(), SpecError> {
        let (mut seen, mut macs) = (BTreeSet::new(), BTreeSet::new());
        for (at, interface) in self.interfaces.iter().enumerate() {
            let id = &interface.id;
            if !is_interface_name(id) {
                return rule_broken(format!("interfaces[{at}].id"), id, INTERFACE_RULE);
            }
            if !is_mac(&interface.mac) {
                let rule = "expected a unicast address as in 02:00:00:00:00:01";
                return rule_broken(format!("interfaces[{at}].mac"), &interface.mac, rule);
            }
            if interface.kind != InterfaceKind::User && !seen.insert(id) {
                return duplicate(format!("interfaces[{at}].id"), id);
            }
            if !macs.insert(interface.mac.to_ascii_lowercase()) {
                return duplicate(format!("interfaces[{at}].mac"), &interface.mac);
            }
            if let Some(bridge) = &interface.bridge
                && !is_interface_name(bridge)
            {
                return rule_broken(format!("interfaces[{at}].bridge"), bridge, INTERFACE_RULE);
            }
            if let Some(macvtap) = &interface.macvtap {
                let key = format!("interfaces[{at}].macvtap.link");
                if interface.kind != InterfaceKind::Macvtap {
                    return rule_broken(
                        key,
                        &macvtap.link,
                        "only an interface of the kind `macvtap` has a link",
                    );
                }
                if !is_interface_name(&macvtap.link) {
                    return rule_broken(key, &macvtap.link, INTERFACE_RULE);
                }
            }
        }
        Ok(())
    }

    fn check_volumes(&self) -> Result<(), SpecError> {
        let mut seen = BTreeSet::new();
        for (at, volume) in self.volumes.iter().enumerate() {
            range(&format!("volumes[{at}].sizeMib"), volume.size_mib, 1..=1 << 30)?;
            check_image(at, volume)?;
            if volume.name.parse::<blixard_types::VolumeName>().is_err() {
                let rule = "expected lower-case letters, digits and `-`";
                return rule_broken(format!("volumes[{at}].name"), &volume.name, rule);
            }
            if !seen.insert(&volume.name) {
                return duplicate(format!("volumes[{at}].name"), &volume.name);
            }
            let above = |other: &Volume| paths_overlap(&other.image, &volume.image);
            if let Some(other) = self.volumes.iter().take(at).find(|other| above(other)) {
                return duplicate(format!("volumes[{at}].image"), &other.image);
            }
            if let Some(label) = &volume.label {
                let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
                let longest = volume.fs_type.map_or(0, FileSystem::label_max);
                if !(1..=longest).contains(&label.len())
                    || !label.bytes().all(plain)
                    || label.starts_with('-')
                {
                    let rule = "a label needs `fsType`, has 1 to 16 letters, digits, `-` or `_` (vfat 11, xfs \
                         12), and must not start with `-`";
                    return rule_broken(format!("volumes[{at}].label"), label, rule);
                }
            }
        }
        Ok(())
    }

    fn check_labels(&self) -> Result<(), SpecError> {
        use ConstraintOperator::{Absent, Exists, In, NotIn};
        let placement = &self.placement;
        for (list, all) in [("constraints", &placement.constraints), ("preferences", &placement.preferences)]
        {
            for (at, constraint) in all.iter().enumerate() {
                let fits = match constraint.operator {
                    In | NotIn => !constraint.values.is_empty(),
                    Exists | Absent => constraint.values.is_empty(),
                };
                if !fits {
                    let rule = "`in` and `not-in` take at least one value, `exists` and `absent` none";
                    let key = format!("placement.{list}[{at}].values");
                    return rule_broken(key, &constraint.values.join(" "), rule);
                }
            }
        }
        Ok(())
    }

    fn check_credentials(&self) -> Result<(), SpecError> {
        for (name, source) in &self.credentials {
            if !is_file_name(name) {
                let rule = "a credential's name has letters, digits, `-`, `_` or `.`";
                return rule_broken("credentials".to_owned(), name, rule);
            }
            // A credential's path must not have the suffix that marks encrypted credential files on the host.
            let sealed = source.to_ascii_lowercase().ends_with(".cred");
            if sealed || source.len() > 1024 || !source.split('/').all(is_file_name) {
                let rule = "expected a path relative to the tenant's credentials directory, such as `web/key`, \
                     without `..` or the suffix `.cred`";
                return rule_broken(format!("credentials.{name}"), source, rule);
            }
        }
        Ok(())
    }
}

/// Deserializes a written spec, or some of its keys.
pub fn read<T: serde::de::DeserializeOwned>(json: &Value) -> Result<T, SpecError> {
    serde_path_to_error::deserialize(json).map_err(|error| {
        let key = error.path().to_string();
        let key = if key == "." { "spec".to_owned() } else { key };
        SpecError { key, problem: SpecProblem::Shape(error.into_inner().to_string()) }
    })
}

pub(super) fn is_file_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=255).contains(&text.len()) && text.bytes().all(plain) && !text.starts_with('.')
}

/// Checks the path of a volume's disk image. A local or shared one may be anywhere on the host. Other images must be
/// in the VM's state directory.
fn check_image(at: usize, volume: &Volume) -> Result<(), SpecError> {
    let inside = |image: &str| {
        !image.is_empty()
            && !image.split('/').any(|part| {
                // Reject image names of the form `.name.new`, which is the temporary name of a disk image during its
                // creation.
                let half_made = part.strip_circumfix('.', ".new").is_some();
                matches!(part, "" | "." | "..")
                    || half_made
                    || part.len() > 200
                    || part.chars().any(char::is_control)
            })
    };
    let anywhere = matches!(volume.kind, VolumeKind::Shared | VolumeKind::Local);
    let image = volume.image.strip_prefix('/').filter(|_| anywhere).unwrap_or(&volume.image);
    let image = image.strip_suffix('/').filter(|_| volume.kind == VolumeKind::Local).unwrap_or(image);
    if inside(image) && volume.image.len() <= 1024 {
        return Ok(());
    }
    let rule = if volume.image.split('/').any(|part| matches!(part, "." | "..")) {
        "write the path without `.` and `..`"
    } else if anywhere {
        "expected an absolute path, or one inside the VM's state directory"
    } else {
        "expected a path inside the VM's state directory"
    };
    rule_broken(format!("volumes[{at}].image"), &volume.image, rule)
}

/// Whether two paths are equal, or one contains the other.
#[must_use]
pub fn paths_overlap(one: &str, other: &str) -> bool {
    Path::new(one).starts_with(other) || Path::new(other).starts_with(one)
}

/// Fails unless the JSON is an object of a supported schema version.
pub fn check_schema(json: &Value) -> Result<(), SpecError> {
    let Some(object) = json.as_object() else {
        let problem = SpecProblem::Shape(format!("expected an attribute set, got {}", kind_of(json)));
        return Err(SpecError { key: "spec".to_owned(), problem });
    };
    match object.get("schema") {
        Some(schema) if schema.as_u64() != Some(u64::from(SPEC_SCHEMA)) => Err(SpecError {
            key: "schema".to_owned(),
            problem: SpecProblem::Schema { found: schema.to_string() },
        }),
        _ => Ok(()),
    }
}

fn kind_of(json: &Value) -> &'static str {
    match json {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an attribute set",
    }
}

const INTERFACE_RULE: &str = "an interface name has 1 to 15 letters, digits, `-`, `_` or `.`";

fn is_interface_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=15).contains(&text.len()) && text.bytes().all(plain) && !text.starts_with(['-', '.'])
}

pub(super) fn is_mac(text: &str) -> bool {
    let mut parts = text.split(':');
    let all_bytes = parts.clone().all(|part| part.len() == 2 && u8::from_str_radix(part, 16).is_ok());
    let unicast =
        parts.next().and_then(|first| u8::from_str_radix(first, 16).ok()).is_some_and(|byte| byte & 1 == 0);
    all_bytes && unicast && text.len() == 17 && !text.contains('+')
}

pub(super) fn range(key: &str, value: u64, allowed: RangeInclusive<u64>) -> Result<(), SpecError> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let (low, high) = allowed.into_inner();
    Err(SpecError { key: key.to_owned(), problem: SpecProblem::Range { value, low, high } })
}

/// Fails, because the value of a key breaks a rule.
pub fn rule_broken(key: String, value: &dyn Display, rule: &'static str) -> Result<(), SpecError> {
    Err(SpecError { key, problem: SpecProblem::Rule { value: value.to_string(), rule } })
}

/// Fails, because the value of a key is used twice.
pub fn duplicate(key: String, value: &dyn Display) -> Result<(), SpecError> {
    Err(SpecError { key, problem: SpecProblem::Duplicate { value: value.to_string() } })
}
