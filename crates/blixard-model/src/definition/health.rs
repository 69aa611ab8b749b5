//! The key `health`.

mod target;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::input::PortNumber;
use super::{HeaderValue, is_default, units};
use crate::Domain;
pub use target::CheckTarget;

const HEADER_BYTES_MAX: usize = 4096;

/// When a VM counts as healthy. Within `deadlineMs` of its start, it must send READY (if its runner notifies) or stay
/// up for `activeForMs`, and pass all checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Health {
    /// How long the VM must stay up to count as healthy if it sends no READY notification, in milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(max = 3_600_000), transform = units::or_duration)]
    pub active_for_ms: u64,
    /// How long after its start the VM must be healthy, in milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(min = 1000, max = 86_400_000), transform = units::or_duration)]
    pub deadline_ms: u64,
    /// TCP, HTTP or command checks. The VM is healthy while all of them pass.
    pub checks: Vec<Check>,
    /// systemd units in the guest that must be active, such as `nginx.service`. If there are units or checks, other
    /// units may fail. Needs the guest agent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub units: Vec<String>,
    /// Restart a VM that was healthy once it has been unhealthy for this long, in milliseconds. By default an unhealthy
    /// VM keeps running.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "units::optional_milliseconds")]
    #[schemars(with = "Option<units::RestartAfter>")]
    pub restart_after_ms: Option<u64>,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            active_for_ms: 3000,
            deadline_ms: 120_000,
            checks: Vec::new(),
            units: Vec::new(),
            restart_after_ms: None,
        }
    }
}

impl Health {
    pub fn targets(&self) -> impl Iterator<Item = &CheckTarget> {
        self.checks.iter().map(|check| &check.target)
    }

    /// Replaces the options of all checks.
    #[must_use]
    pub fn with_options(&self, options: &CheckOptions) -> Self {
        let mut health = self.clone();
        for (index, check) in health.checks.iter_mut().enumerate() {
            check.options = options.get(&index).cloned().unwrap_or_default();
        }
        health
    }

    pub fn check_options(&self) -> CheckOptions {
        let options = self.checks.iter().map(|check| check.options.clone()).enumerate();
        options.filter(|(_, options)| !is_default(options)).collect()
    }
}

/// The options that differ from the defaults, by the position of their check.
pub type CheckOptions = BTreeMap<usize, HttpOptions>;

/// The further keys of an HTTP check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HttpOptions {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<RequestHeader, HeaderValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
}

impl HttpOptions {
    pub fn accepts(&self, status: u16) -> bool {
        self.status.map_or((200..400).contains(&status), |expected| status == expected)
    }

    fn validate(&self) -> Result<(), &'static str> {
        let sizes = self.headers.iter().map(|(name, value)| name.0.len() + value.as_str().len());
        if sizes.sum::<usize>() > HEADER_BYTES_MAX {
            return Err("`headers` may have at most 4 KiB");
        }
        let names: BTreeSet<_> = self.headers.keys().map(|name| name.0.to_ascii_lowercase()).collect();
        if names.len() < self.headers.len() {
            return Err("two names in `headers` differ only in case; remove one");
        }
        Ok(())
    }
}

impl fmt::Display for HttpOptions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headers = self.headers.iter().map(|(name, value)| format!("sends `{name}: {value}`"));
        let status = self.status.map(|status| format!("expects status {status}"));
        out.write_str(&headers.chain(status).collect::<Vec<_>>().join(", "))
    }
}

/// The name of a header.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub struct RequestHeader(String);

impl RequestHeader {
    pub fn is(&self, name: &str) -> bool {
        self.0.eq_ignore_ascii_case(name)
    }
}

impl TryFrom<String> for RequestHeader {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let name = Self(text);
        if name.0.is_empty() || !name.0.bytes().all(is_valid) {
            Err("expected the name of a header in `headers`: letters, digits, `-` and `_`")
        } else if name.is("host") {
            Err("`headers` cannot have `Host`; set the check's `host` instead")
        } else if name.is("content-length") || name.is("transfer-encoding") {
            Err("a check sends no body; remove `Content-Length` and `Transfer-Encoding` from `headers`")
        } else {
            Ok(name)
        }
    }
}

impl fmt::Display for RequestHeader {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "WrittenCheck")]
pub struct Check {
    #[serde(flatten)]
    pub target: CheckTarget,
    /// The defaults, unless this is an HTTP check.
    #[serde(flatten)]
    pub options: HttpOptions,
}

impl From<CheckTarget> for Check {
    fn from(target: CheckTarget) -> Self {
        Self { target, options: HttpOptions::default() }
    }
}

// The JSON form of `Check`, which accepts `port` in place of `address`. Its doc comments go into the schema.
/// A health check. `tcp` and `http` run on the VM's host, and `command` in the guest.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields, tag = "kind")]
enum WrittenCheck {
    /// Passes if a TCP connection is accepted.
    Tcp {
        /// The guest's IP address and port, such as `10.0.0.2:80` or `[fd00::2]:80`.
        address: Option<String>,
        /// A port at the VM's address in the cluster network, in place of `address`.
        #[schemars(with = "Option<u16>", range(min = 1))]
        port: Option<PortNumber>,
    },
    /// Passes if a plain HTTP GET returns the expected status.
    Http {
        /// The guest's IP address and port, as for `tcp`.
        address: Option<String>,
        /// A port at the VM's address in the cluster network, in place of `address`.
        #[schemars(with = "Option<u16>", range(min = 1))]
        port: Option<PortNumber>,
        /// The request path, starting with `/`.
        path: String,
        /// The `Host` header. By default it is the port's first domain that is no wildcard, or else the address.
        host: Option<String>,
        /// Further headers of the request, such as `X-Forwarded-Proto`. All who may read the VM can read them.
        #[serde(default)]
        #[schemars(with = "BTreeMap<RequestHeader, HeaderValue>")]
        headers: BTreeMap<RequestHeader, String>,
        /// The only status that passes. By default, those from 200 to 399 do.
        #[schemars(with = "Option<u16>", range(min = 200, max = 599))]
        status: Option<serde_json::Value>,
    },
    /// Passes if a command in the guest exits with status 0 within 5 s. Needs the guest agent.
    Command {
        /// The program and its arguments. It runs as root, without a shell.
        argv: Vec<String>,
    },
}

impl TryFrom<WrittenCheck> for Check {
    type Error = &'static str;

    fn try_from(written: WrittenCheck) -> Result<Self, Self::Error> {
        Ok(match written {
            WrittenCheck::Tcp { address, port } => {
                CheckTarget::Tcp { address: address_or_port(address, port)? }.into()
            }
            WrittenCheck::Http { address, port, path, host, headers, status } => {
                let address = address_or_port(address, port)?;
                let options = HttpOptions {
                    headers: parse_headers(headers)?,
                    status: status.map(parse_status).transpose()?,
                };
                options.validate()?;
                Self { target: CheckTarget::Http { address, path, host: host.map(to_ascii) }, options }
            }
            WrittenCheck::Command { argv } => CheckTarget::Command { argv }.into(),
        })
    }
}

fn parse_status(written: serde_json::Value) -> Result<u16, &'static str> {
    let status = serde_json::from_value(written).ok();
    status.filter(|status| (200..=599).contains(status)).ok_or("`status` must be one number from 200 to 599")
}

fn parse_headers(
    written: BTreeMap<RequestHeader, String>,
) -> Result<BTreeMap<RequestHeader, HeaderValue>, &'static str> {
    const RULE: &str = "each value in `headers` must be one line of printable ASCII, and not empty";
    written.into_iter().map(|(name, value)| Ok((name, value.try_into().map_err(|_| RULE)?))).collect()
}

fn address_or_port(address: Option<String>, port: Option<PortNumber>) -> Result<String, &'static str> {
    match (address, port) {
        (Some(address), None) => Ok(address),
        (None, Some(PortNumber(port))) => Ok(format!(":{port}")),
        (Some(_), Some(_)) | (None, None) => Err("expected exactly one of `address` and `port`"),
    }
}

/// An international name is sent in ASCII. Validation refuses any other text that is not ASCII.
fn to_ascii(host: String) -> String {
    match host.parse::<Domain>() {
        Ok(domain) if !host.is_ascii() => domain.into(),
        _ => host,
    }
}

impl JsonSchema for Check {
    fn schema_name() -> Cow<'static, str> {
        "Check".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        WrittenCheck::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(keys: &Value) -> Result<Health, String> {
        let mut check = json!({"kind": "http", "port": 80, "path": "/"});
        check.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        let health = json!({"checks": [{"kind": "tcp", "port": 1}, check]});
        serde_json::from_value(health).map_err(|error| error.to_string())
    }

    #[test]
    fn stored_parts_give_the_written_checks() {
        let health = parse(&json!({"headers": {"X-Forwarded-Proto": "https"}, "status": 401})).unwrap();
        let options = health.check_options();
        assert_eq!(options.keys().collect::<Vec<_>>(), [&1]);
        assert_eq!(health.with_options(&CheckOptions::new()).with_options(&options), health);
        assert_eq!(serde_json::from_value::<Health>(json!(health)).unwrap(), health);
    }

    #[test]
    fn options_are_described() {
        let health = parse(&json!({"headers": {"X-A": "b"}, "status": 401})).unwrap();
        assert_eq!(health.check_options()[&1].to_string(), "sends `X-A: b`, expects status 401");
    }

    #[test]
    fn invalid_options_are_refused_with_their_rule() {
        let cases = [
            (json!({"status": 101}), "from 200 to 599"),
            (json!({"status": "200"}), "`status` must be one number"),
            (json!({"headers": {"a": ""}}), "in `headers`"),
            (json!({"headers": {"a b": "c"}}), "letters, digits"),
            (json!({"headers": {"a": "b\r\nc: d"}}), "one line"),
            (json!({"headers": {"HOST": "a.test"}}), "the check's `host`"),
            (json!({"headers": {"Content-Length": "5"}}), "no body"),
            (json!({"headers": {"a": "b", "A": "c"}}), "only in case"),
            (json!({"headers": {"a": "b".repeat(HEADER_BYTES_MAX)}}), "4 KiB"),
        ];
        for (keys, rule) in cases {
            let error = parse(&keys).unwrap_err();
            assert!(error.contains(rule), "{error}");
        }
    }
}
