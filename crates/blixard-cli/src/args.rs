//! Options and value parsers that several commands share.
//!
//! Values are validated while they are parsed, before any call to the daemon.

pub(crate) mod selector;
pub(crate) mod time;

use std::path::PathBuf;

use blixard_model::VmId;
use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};

use crate::output::{Format, OutputFormat};

const GLOBAL: &str = "Global options";

/// The options that every command accepts.
#[derive(Debug, Args)]
pub(crate) struct GlobalArgs {
    /// Path of the daemon's Unix socket.
    #[arg(
        long,
        global = true, help_heading = GLOBAL,
        value_name = "PATH",
        env = "BLIXARD_SOCKET",
        hide_env_values = true,
        default_value = "/run/blixard/blixardd.sock"
    )]
    pub(crate) socket: PathBuf,
    #[arg(skip)]
    pub(crate) socket_origin: Origin,
    /// Context to use instead of the current one; see `blixard context`.
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "NAME", env = "BLIXARD_CONTEXT", hide_env_values = true)]
    pub(crate) context: Option<String>,
    #[arg(skip)]
    pub(crate) context_origin: Origin,
    /// Output format.
    #[arg(short, long, global = true, help_heading = GLOBAL, value_name = "FORMAT", value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
    /// Same as `--output json`. Errors are then JSON too, on standard error.
    #[arg(long, global = true, help_heading = GLOBAL)]
    json: bool,
    /// Print no progress. Lists print only names.
    #[arg(short, long, global = true, help_heading = GLOBAL)]
    pub(crate) quiet: bool,
}

impl GlobalArgs {
    pub(crate) fn format(&self) -> Format {
        self.output().into()
    }

    pub(crate) const fn output(&self) -> OutputFormat {
        if self.json { OutputFormat::Json } else { self.output }
    }
}

/// Where the value of `--socket` or `--context` came from, in ascending order of precedence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    #[default]
    Default,
    Environment,
    CommandLine,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct StaleArg {
    /// Read this server's local state without a quorum. It may be out of date.
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct VmArg {
    /// VM or group: `tenant/name`, or `name` in your only tenant or in `default`.
    #[arg(value_name = "VM")]
    pub(crate) vm: VmId,
}

pub(crate) fn deployment_number(text: &str) -> Result<u64, &'static str> {
    let number = text.parse().ok().filter(|number| *number > 0);
    number.ok_or("expected the number of a deployment, such as 7; `blixard deployment list` shows them")
}

/// Parses a path for which a standard stream cannot stand in.
pub(crate) fn no_stream() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let problem =
            "standard input and output are not supported here; pass a path, or `./-` for one named `-`";
        if path.as_os_str() == "-" { Err(problem) } else { Ok(path) }
    })
}
