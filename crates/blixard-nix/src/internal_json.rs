//! Interprets the standard error of `nix --log-format internal-json`.
//!
//! Extracts progress, errors and build log tails. Unknown records from newer Nix versions and plain lines are
//! tolerated.
//!
//! Codes: `ActivityType` and `ResultType` in Nix's `src/libutil/logging.hh`.

mod text;

use std::collections::{BTreeMap, VecDeque};

use blixard_core::ports::nix::{NixProgress, SourcePosition};
use blixard_model::{StorePath, derivation_name};
use serde::Deserialize;
use serde_json::Value;

pub(crate) use text::clean;

/// Nix's activity type `actBuilds`, which stands for all builds of a command together.
const ACTIVITY_BUILDS: u64 = 104;
/// Nix's activity type `actBuild`, which stands for one build. Its first field is the derivation.
const ACTIVITY_BUILD: u64 = 105;
/// Nix's result type `resBuildLogLine`, which carries a line of a build's log.
const RESULT_BUILD_LOG_LINE: u64 = 101;
/// Nix's result type `resProgress`, which carries the counts of done, expected, running and failed items.
const RESULT_PROGRESS: u64 = 105;
/// Nix's result type `resPostBuildLogLine`, which carries a line of the post-build hook's output.
const RESULT_POST_BUILD_LOG_LINE: u64 = 107;
/// Nix's log level for errors (`lvlError`).
const LEVEL_ERROR: u64 = 0;
/// Nix's log level for warnings (`lvlWarn`).
const LEVEL_WARN: u64 = 1;

/// Maximum number of errors kept per Nix command. With `--keep-going`, each failed build adds one.
const FAULTS_MAX: usize = 64;
/// Number of most recent non-JSON lines of Nix's standard error to keep.
const STRAYS_MAX: usize = 25;
/// Maximum number of tracked Nix activities, such as builds and downloads. The limit is needed because a build script
/// can emit activity records itself.
const ACTIVITIES_MAX: usize = 10_000;

/// An error that Nix reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    /// Nix's error message, without terminal colour codes and stack trace.
    pub(crate) message: String,
    /// Nix's whole error with its stack frames, without colours.
    pub(crate) trace: String,
    /// The derivation that the error names, if any.
    pub(crate) drv: Option<StorePath>,
    /// Source positions in the error, innermost last.
    pub(crate) positions: Vec<SourcePosition>,
}

/// Interprets the JSON log of one Nix command, line by line.
#[derive(Debug, Default)]
pub(crate) struct Interpreter {
    activities: BTreeMap<u64, Activity>,
    reported: Option<(u64, u64)>,
    faults: Vec<Fault>,
    strays: VecDeque<String>,
    logs: LogTails,
}

#[derive(Debug)]
enum Activity {
    Builds,
    Build { drv: String },
}

impl Interpreter {
    /// Processes a line of Nix's standard error and returns its progress event, if any.
    pub(crate) fn line(&mut self, line: &[u8]) -> Option<NixProgress> {
        let text = String::from_utf8_lossy(line);
        if let Some(json) = text.strip_prefix("@nix ") {
            self.record(serde_json::from_str(json).ok()?)
        } else {
            self.stray(&text);
            None
        }
    }

    /// Returns the errors in the order that Nix reported them.
    pub(crate) fn faults(&self) -> &[Fault] {
        &self.faults
    }

    /// The last lines of a derivation's log.
    pub(crate) fn log_tail(&self, drv: &StorePath) -> Vec<String> {
        self.logs.tail(drv.as_str())
    }

    /// Returns Nix's last error message, or else the last non-JSON lines of its standard error.
    pub(crate) fn stderr_tail(&self) -> String {
        match self.faults.last() {
            Some(fault) => fault.message.clone(),
            None => Vec::from(self.strays.clone()).join("\n"),
        }
    }

    fn record(&mut self, record: Record) -> Option<NixProgress> {
        match record {
            Record::Start { id, kind, fields } => self.start(id, kind, &fields),
            Record::Stop { id } => {
                self.stop(id);
                None
            }
            Record::Result { id, kind, fields } => self.result(id, kind, &fields),
            Record::Msg(message) => self.message(&message),
            Record::Other => None,
        }
    }

    fn start(&mut self, id: u64, kind: u64, fields: &[Value]) -> Option<NixProgress> {
        if self.activities.len() >= ACTIVITIES_MAX {
            return None;
        }
        match kind {
            ACTIVITY_BUILDS => {
                self.activities.insert(id, Activity::Builds);
                None
            }
            ACTIVITY_BUILD => {
                let drv = clean(fields.first()?.as_str()?);
                self.activities.insert(id, Activity::Build { drv: drv.clone() });
                Some(NixProgress::BuildStarted { drv })
            }
            _ => None,
        }
    }

    fn stop(&mut self, id: u64) {
        if let Some(Activity::Build { drv }) = self.activities.remove(&id)
            && !self.has_failed(&drv)
        {
            self.logs.ended(drv);
        }
    }

    fn has_failed(&self, drv: &str) -> bool {
        self.faults.iter().filter_map(|fault| fault.drv.as_ref()).any(|failed| failed.as_str() == drv)
    }

    fn result(&mut self, id: u64, kind: u64, fields: &[Value]) -> Option<NixProgress> {
        match (kind, self.activities.get(&id)) {
            (RESULT_PROGRESS, Some(Activity::Builds)) => {
                let now = (fields.first()?.as_u64()?, fields.get(1)?.as_u64()?);
                let (done, expected) = now;
                (self.reported.replace(now) != Some(now)).then_some(NixProgress::Builds { done, expected })
            }
            (RESULT_BUILD_LOG_LINE | RESULT_POST_BUILD_LOG_LINE, activity) => {
                let line = clean(fields.first()?.as_str()?);
                let drv = match activity {
                    Some(Activity::Build { drv }) => {
                        self.logs.line(drv, &line);
                        derivation_name(drv).to_owned()
                    }
                    _ => String::new(),
                };
                Some(NixProgress::BuildLog { drv, line })
            }
            _ => None,
        }
    }

    fn message(&mut self, message: &Message) -> Option<NixProgress> {
        let text = clean(&message.msg);
        if message.level == LEVEL_ERROR && (message.raw_msg.is_some() || text.starts_with("error:")) {
            self.fault(fault(message, &text));
            return None;
        }
        if message.level > LEVEL_WARN {
            return None;
        }
        Some(NixProgress::Message { text })
    }

    fn fault(&mut self, fault: Fault) {
        if self.faults.len() < FAULTS_MAX {
            if let Some(drv) = &fault.drv {
                self.logs.pin(drv.as_str());
            }
            self.faults.push(fault);
        }
    }

    fn stray(&mut self, line: &str) {
        let line = clean(line);
        if line.trim().is_empty() {
            return;
        }
        if self.strays.len() >= STRAYS_MAX {
            self.strays.pop_front();
        }
        self.strays.push_back(line);
    }
}

fn fault(message: &Message, text: &str) -> Fault {
    let summary =
        message.raw_msg.as_deref().map_or_else(|| text.trim_start_matches("error:").to_owned(), clean);
    let mut positions = text::positions(text);
    positions.extend(text::position_of(message));
    let trace = text.trim_start_matches("error:").trim_start_matches('\n').to_owned();
    Fault { message: summary.trim().to_owned(), trace, drv: text::first_derivation(&summary), positions }
}

/// Number of final lines kept of each build log.
const TAIL_LINES: usize = 25;
/// Maximum number of characters kept of each build log line.
const LINE_CHARACTERS: usize = 4096;
/// Number of finished builds whose logs are kept. Exceeds the number of concurrent builds on a machine.
const ENDED_MAX: usize = 256;

/// Log tails of running and recently finished builds, by derivation.
#[derive(Debug, Default)]
struct LogTails {
    tails: BTreeMap<String, VecDeque<String>>,
    ended: VecDeque<String>,
}

impl LogTails {
    fn line(&mut self, drv: &str, line: &str) {
        let tail = self.tails.entry(drv.to_owned()).or_default();
        if tail.len() >= TAIL_LINES {
            tail.pop_front();
        }
        tail.push_back(line.chars().take(LINE_CHARACTERS).collect());
    }

    fn ended(&mut self, drv: String) {
        self.ended.push_back(drv);
        if self.ended.len() > ENDED_MAX
            && let Some(oldest) = self.ended.pop_front()
        {
            self.tails.remove(&oldest);
        }
    }

    /// Keeps the log of this failed build, even when the logs of older builds are discarded.
    fn pin(&mut self, drv: &str) {
        self.ended.retain(|ended| ended != drv);
    }

    fn tail(&self, drv: &str) -> Vec<String> {
        self.tails.get(drv).map_or_default(|tail| tail.iter().cloned().collect())
    }
}

/// One line of Nix's JSON log, without its prefix `@nix `.
#[derive(Debug, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Record {
    /// A Nix activity, such as a build or a download, begins.
    Start {
        id: u64,
        #[serde(rename = "type")]
        kind: u64,
        #[serde(default)]
        fields: Vec<Value>,
    },
    /// A Nix activity, such as a build or a download, ends.
    Stop { id: u64 },
    /// A result of an activity, such as progress or a log line.
    Result {
        id: u64,
        #[serde(rename = "type")]
        kind: u64,
        #[serde(default)]
        fields: Vec<Value>,
    },
    /// An error, a warning or a trace.
    Msg(Message),
    /// An unknown kind of log record, which a newer Nix may add.
    #[serde(other)]
    Other,
}

/// A message in Nix's JSON log. Only errors and warnings with a position have `raw_msg`.
#[derive(Debug, Deserialize)]
struct Message {
    level: u64,
    msg: String,
    raw_msg: Option<String>,
    /// The source file that the message refers to. Nix 2.26 appends `:line:column`.
    file: Option<String>,
    line: Option<u64>,
    column: Option<u64>,
}

#[cfg(test)]
mod tests;
