//! Error kinds, their exit codes, and the rendering of errors.
//!
//! Other modules define their own errors and convert them to [`Failure`].

use std::error::Error;
use std::io::{self, Write};

use anstyle::AnsiColor;
use blixard_api::hint::hint_of;
use blixard_api::restart::is_disconnection;
use blixard_api::view::{excerpt, lines, one_line};
use blixard_pki::AccessToken;
use tonic::{Code, Status};

use crate::terminal::paint;

/// The result of a command, or of one of its steps.
pub(crate) type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// The category of a failure. Each has its own exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// A bug or an unexpected condition.
    Internal,
    /// The command line is invalid.
    Usage,
    /// The daemon is unreachable or temporarily unavailable.
    Unreachable,
    Permission,
    NotFound,
    /// The cluster rejected the request.
    Refused,
    /// The flake could not be locked, evaluated or built.
    Flake,
    /// The request was accepted, but did not finish or left a VM unhealthy.
    Unfinished,
    /// A run of a task ended with a failure.
    TaskFailed,
    Interrupted,
}

impl ErrorKind {
    /// The name of this error kind, as printed in the `kind` field of JSON error output.
    const fn name(self) -> &'static str {
        match self {
            Self::Internal => "internal",
            Self::Usage => "usage",
            Self::Unreachable => "unreachable",
            Self::Permission => "permission-denied",
            Self::NotFound => "not-found",
            Self::Refused => "rejected",
            Self::Flake => "flake",
            Self::Unfinished => "unfinished",
            Self::TaskFailed => "task-failed",
            Self::Interrupted => "interrupted",
        }
    }

    /// The process exit code for this kind of error. The codes are listed in `blixard --help`.
    pub(crate) const fn exit_code(self) -> u8 {
        match self {
            Self::Internal => 1,
            // clap uses the same exit code for usage errors.
            Self::Usage => 2,
            Self::Unreachable => 3,
            Self::Permission => 4,
            Self::NotFound => 5,
            Self::Refused => 6,
            Self::Flake => 7,
            Self::Unfinished => 8,
            Self::TaskFailed => 9,
            // The shell convention for SIGINT: 128 + 2.
            Self::Interrupted => 130,
        }
    }
}

/// A failed command: its error, causes and hints.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) kind: ErrorKind,
    error: Box<dyn Error>,
    /// The position in the flake's source that caused the error, as `file:line:column`.
    position: Option<String>,
    hints: Vec<String>,
    /// Further failures of a command that acts on several VMs.
    others: Vec<Failure>,
    /// Whether the daemon went away, so that the work can be repeated once it is back.
    pub(crate) is_disconnection: bool,
}

impl Failure {
    pub(crate) fn new(kind: ErrorKind, error: impl Into<Box<dyn Error>>) -> Self {
        Self {
            kind,
            error: error.into(),
            position: None,
            hints: Vec::new(),
            others: Vec::new(),
            is_disconnection: false,
        }
    }

    pub(crate) fn usage(error: impl Into<Box<dyn Error>>) -> Self {
        Self::new(ErrorKind::Usage, error)
    }

    pub(crate) fn refused(error: impl Into<Box<dyn Error>>) -> Self {
        Self::new(ErrorKind::Refused, error)
    }

    pub(crate) fn unfinished(error: impl Into<Box<dyn Error>>) -> Self {
        Self::new(ErrorKind::Unfinished, error)
    }

    pub(crate) fn internal(error: impl Into<Box<dyn Error>>) -> Self {
        Self::new(ErrorKind::Internal, error)
    }

    /// Adds a suggestion for fixing the problem.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }

    #[must_use]
    pub(crate) fn optional_hint(mut self, hint: Option<impl Into<String>>) -> Self {
        self.hints.extend(hint.map(Into::into));
        self
    }

    /// Replaces all hints with a more specific one.
    #[must_use]
    pub(crate) fn only_hint(mut self, hint: String) -> Self {
        self.hints = vec![hint];
        self
    }

    /// Wraps this error in a new one with the given message, so that this error is shown as its cause.
    #[must_use]
    pub(crate) fn context(self, message: String) -> Self {
        Self { error: Box::new(Context { message, source: self.error }), ..self }
    }

    /// Adds the source position, as `file:line:column`.
    #[must_use]
    pub(crate) fn at(mut self, position: String) -> Self {
        self.position = Some(position);
        self
    }

    /// Whether the daemon is still connected and may respond to a retry.
    pub(crate) fn is_temporary(&self) -> bool {
        self.kind == ErrorKind::Unreachable && !self.error.is::<ContactError>()
    }

    /// Whether the reader of standard output closed the pipe.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        let error = self.error.downcast_ref::<OutputError>();
        error.is_some_and(|OutputError(error)| error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Combines the failures of a command that acts on several VMs into one result. The first failure decides the exit
    /// code.
    pub(crate) fn all(failures: Vec<Self>) -> Result<(), Self> {
        let mut failures = failures.into_iter();
        failures.next().map_or(Ok(()), |first| Err(Self { others: failures.collect(), ..first }))
    }

    pub(crate) fn message(&self) -> String {
        printable(self.error.as_ref())
    }

    pub(crate) fn first_hint(&self) -> Option<&str> {
        self.hints.first().map(String::as_str)
    }

    pub(crate) fn causes(&self) -> impl Iterator<Item = String> {
        std::iter::successors(self.error.source(), |&error| error.source()).map(printable)
    }

    #[cfg(test)]
    pub(crate) fn render(&self) -> String {
        let mut text = Vec::new();
        self.write_text(&mut text, false).unwrap();
        String::from_utf8(text).unwrap()
    }

    /// Writes the error, its causes and its hints as text.
    pub(crate) fn write_text(&self, err: &mut dyn Write, colour: bool) -> io::Result<()> {
        let label = |hue: AnsiColor, text| paint(colour, hue.on_default().bold(), text);
        writeln!(err, "{} {}", label(AnsiColor::Red, "error:"), self.message())?;
        if let Some(position) = &self.position {
            writeln!(err, "  at {}", one_line(position))?;
        }
        for cause in self.causes() {
            writeln!(err, "caused by: {cause}")?;
        }
        for hint in &self.hints {
            writeln!(err, "{} {}", label(AnsiColor::Cyan, "hint:"), one_line(hint))?;
        }
        self.others.iter().try_for_each(|other| other.write_text(err, colour))
    }

    /// Writes one line of JSON per failure, so that scripts can tell it from the progress lines before it.
    pub(crate) fn write_json(&self, err: &mut dyn Write) -> io::Result<()> {
        let error = serde_json::json!({ "error": {
            "kind": self.kind.name(),
            "exitCode": self.kind.exit_code(),
            "message": self.message(),
            "position": self.position.as_deref().map(one_line),
            "causes": self.causes().collect::<Vec<_>>(),
            "hints": self.hints.iter().map(|hint| one_line(hint)).collect::<Vec<_>>(),
        }});
        writeln!(err, "{error}")?;
        self.others.iter().try_for_each(|other| other.write_json(err))
    }
}

/// Longest line of an error, in characters. Longer ones usually quote a huge value.
const LINE_MAX: usize = 1000;

/// Sanitizes an error's text, which may come from Nix or a daemon. Continuation lines are indented, so that a newline
/// in a quoted value cannot start what looks like another error or hint.
fn printable(error: &dyn Error) -> String {
    let format = |index: usize, line: &str| {
        let indent = if index == 0 || line.is_empty() || line.starts_with(' ') { "" } else { "  " };
        format!("{indent}{}", excerpt(line, LINE_MAX))
    };
    lines(&without_tokens(&error.to_string()))
        .enumerate()
        .map(|(index, line)| format(index, &line))
        .collect::<Vec<_>>()
        .join("\n")
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Context {
    message: String,
    source: Box<dyn Error>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the output")]
struct OutputError(#[source] io::Error);

/// The connection broke during a call.
#[derive(Debug, thiserror::Error)]
#[error("lost the connection to blixardd")]
struct ContactError(#[source] Box<dyn Error + Send + Sync>);

/// Treats an I/O error as a failure to write the output. Code that reads or connects must convert its I/O errors
/// explicitly.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(ErrorKind::Internal, OutputError(error))
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        match error.io_error_kind() {
            Some(kind) => Self::from(io::Error::from(kind)),
            None => Self::new(ErrorKind::Internal, error),
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self { is_disconnection: is_disconnection(&status), ..Self::of_status(&status) }
    }
}

impl Failure {
    fn of_status(status: &Status) -> Self {
        // A gRPC status with a source error did not come from the daemon: the local transport created it when the
        // connection failed.
        if status.source().is_some() {
            let cause = status.message().to_owned().into();
            return Self::new(ErrorKind::Unreachable, ContactError(cause)).hint(DAEMON_LOG);
        }
        // Unlike other exhausted resources, a rate limit is temporary.
        let is_rate_limit = status.metadata().contains_key(RETRY_AFTER);
        let kind = if is_rate_limit { ErrorKind::Unreachable } else { kind_of(status.code()) };
        let text = match status.message() {
            "" if status.code() == Code::Unimplemented => {
                "this version of blixardd does not have this method".to_owned()
            }
            "" => status.code().description().to_owned(),
            text => text.to_owned(),
        };
        Self::new(kind, text).optional_hint(hint_of(status).as_deref().or(own_hint(status.code())))
    }
}

const fn kind_of(code: Code) -> ErrorKind {
    match code {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => ErrorKind::Unreachable,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Permission,
        Code::NotFound => ErrorKind::NotFound,
        Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::AlreadyExists
        | Code::Aborted
        | Code::OutOfRange
        | Code::ResourceExhausted => ErrorKind::Refused,
        Code::Ok | Code::Unknown | Code::Unimplemented | Code::Internal | Code::DataLoss => {
            ErrorKind::Internal
        }
    }
}

/// The error for a cluster that is older than this program supports.
pub(crate) fn too_old() -> tonic::Status {
    let status = tonic::Status::failed_precondition("the cluster's state machine version is below 12");
    blixard_api::hint::with_hint(status, blixard_model::UPGRADE_STEPS)
}

const DAEMON_LOG: &str = "check the daemon's log: `journalctl -u blixardd`";

/// The default hint for a gRPC error that the daemon sent without one.
const fn own_hint(code: Code) -> Option<&'static str> {
    match code {
        Code::Unimplemented => {
            Some("blixard and blixardd may have different versions; compare them with `blixard version`")
        }
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Internal => Some(DAEMON_LOG),
        _ => None,
    }
}

/// Masks the secrets of API tokens, which an error may quote if a token was passed in the wrong place.
pub(crate) fn without_tokens(text: &str) -> String {
    let mut parts = text.split(AccessToken::PREFIX);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
        masked.extend([AccessToken::PREFIX, if rest.len() < part.len() { "…" } else { "" }, rest]);
    }
    masked
}

/// The metadata of a rate limit error: the time in milliseconds after which a retry is allowed.
pub(crate) const RETRY_AFTER: &str = "retry-after-ms";

#[cfg(test)]
mod tests {
    use blixard_api::hint::with_hint;

    use super::*;

    #[test]
    fn every_status_code_has_kind_and_text() {
        for number in -1..20 {
            let failure = Failure::from(Status::new(Code::from_i32(number), ""));
            assert!(failure.render().starts_with("error: "), "{number}");
            assert!((1..=8).contains(&failure.kind.exit_code()), "{number}");
        }
    }

    #[test]
    fn daemon_hint_overrides_default_hint() {
        let failure = Failure::from(with_hint(Status::unavailable("no leader"), "wait a moment"));
        insta::assert_snapshot!(failure.render(), @"
        error: no leader
        hint: wait a moment
        ");
    }

    #[test]
    fn each_cause_is_rendered_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot open the door")]
        struct Door(#[source] io::Error);
        let failure = Failure::internal(Door(io::Error::other("it is locked")));
        insta::assert_snapshot!(failure.hint("knock").hint("or ring").render(), @"
        error: cannot open the door
        caused by: it is locked
        hint: knock
        hint: or ring
        ");
    }

    #[test]
    fn long_and_multiline_values_are_contained() {
        let text = format!("invalid label \"{}\": too long\nhint: forged\u{202e}", "x".repeat(100_000));
        let text = Failure::refused(text).render();
        assert!(text.len() < 1200 && text.contains("characters omitted"), "{text}");
        assert!(text.ends_with("\": too long\n  hint: forged\\u202e\n"), "{text}");
    }

    #[test]
    fn closed_pipe_is_detected_through_json_errors() {
        struct Closed;
        impl Write for Closed {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let error = serde_json::to_writer(Closed, &1).unwrap_err();
        assert!(Failure::from(error).is_closed_pipe());
        assert!(!Failure::from(io::Error::other("full")).is_closed_pipe());
    }
}
