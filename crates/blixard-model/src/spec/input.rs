//! Reads and checks the values that a stored spec and a flake's definition share.

pub use super::http::check_http_routes;
pub use super::network::{optional_port_number, port_number};
pub use super::parse::{check_schema, duplicate, read, rule_broken};
pub use super::protection::nightly;
pub use super::task::{Timeout, timeout};
pub use super::units::{RestartAfter, mebibytes, milliseconds, optional_milliseconds, or_duration, or_size};
