//! The JSON records of Nix's `internal-json` log format.

use serde::Deserialize;
use serde_json::Value;

/// One line of Nix's JSON log, without its prefix `@nix `.
#[derive(Debug, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(super) enum Record {
    /// A Nix activity, such as a build or a download, begins.
    Start {
        id: u64,
        #[serde(rename = "type")]
        kind: u64,
        #[serde(default)]
        fields: Vec<Value>,
    },
    /// A Nix activity, such as a build or a download, ends.
    Stop {
        id: u64,
    },
    /// A result of an activity, such as progress or a log line.
    Result {
        id: u64,
        #[serde(rename = "type")]
        kind: u64,
        #[serde(default)]
        fields: Vec<Value>,
    },
    Msg(Message),
    /// An unknown kind of log record, which a newer Nix may add.
    #[serde(other)]
    Other,
}

/// A message in Nix's JSON log. Only errors and warnings with a position have `raw_msg`.
#[derive(Debug, Deserialize)]
pub(super) struct Message {
    pub(super) level: u64,
    pub(super) msg: String,
    #[serde(default)]
    pub(super) raw_msg: Option<String>,
    /// The source file that the message refers to. Nix 2.26 appends `:line:column`.
    #[serde(default)]
    pub(super) file: Option<String>,
    #[serde(default)]
    pub(super) line: Option<u64>,
    #[serde(default)]
    pub(super) column: Option<u64>,
}
