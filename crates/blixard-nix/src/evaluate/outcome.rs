//! Converts Nix's error output into an evaluation error, selecting the message and position to report.

use blixard_core::ports::nix::{EvaluateError, LockedSource, Restriction, SourcePosition, group_vm_errors};

use super::FlakeCall;
use crate::internal_json::{Fault, Interpreter};

/// Placeholder for a missing error message.
pub(super) const NO_MESSAGE: &str = "Nix printed no error message";

/// The evaluation error of one VM, or of the flake itself.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Culprit {
    attribute: Option<String>,
    message: String,
    position: Option<SourcePosition>,
    trace: String,
    restriction: Option<Restriction>,
}

/// The result of evaluating VMs one by one, to find those that fail.
#[derive(Debug, Default)]
pub(super) struct Search {
    pub(super) culprits: Vec<Culprit>,
    /// Number of VMs that were not evaluated before the search for failing VMs ended.
    pub(super) unchecked: usize,
}

impl Culprit {
    /// Takes a VM's or the flake's evaluation error from Nix's log. `None` if Nix reported no error.
    pub(super) fn new(attribute: Option<String>, nix_log: &Interpreter, call: &FlakeCall) -> Option<Self> {
        let fault = nix_log.faults().last()?;
        Some(Self {
            attribute,
            message: fault.message.clone(),
            position: position_in(fault, &call.source),
            trace: fault.trace.clone(),
            restriction: restriction(fault),
        })
    }

    pub(super) fn unexplained(attribute: String) -> Self {
        Self { attribute: Some(attribute), message: NO_MESSAGE.to_owned(), ..Self::default() }
    }
}

/// The error for all VMs that failed to evaluate, with the source position and stack trace of the first failure.
pub(super) fn failed(Search { culprits, unchecked }: Search, nix_log: &Interpreter) -> EvaluateError {
    let of_vms =
        culprits.iter().filter_map(|culprit| Some((culprit.attribute.clone()?, culprit.message.clone())));
    let grouped = group_vm_errors(of_vms);
    let first = culprits.into_iter().next().unwrap_or_default();
    let message = [grouped, first.message, nix_log.stderr_tail()].into_iter().find(|text| !text.is_empty());
    let message = message.unwrap_or_else(|| NO_MESSAGE.to_owned());
    let message = match unchecked {
        0 => message,
        1 => format!("{message}\n1 more VM was not checked"),
        _ => format!("{message}\n{unchecked} more VMs were not checked"),
    };
    EvaluateError::Failed {
        message,
        position: first.position,
        trace: first.trace,
        restriction: first.restriction,
    }
}

/// The restriction on flake evaluations, such as the lack of network access, that caused this error, if any. Nix has no
/// error codes, so this matches its messages.
fn restriction(fault: &Fault) -> Option<Restriction> {
    const FETCH_FRAMES: [&str; 3] =
        ["while fetching ", "while calling the 'fetch", "while calling the 'getFlake'"];
    let mentions = |text| fault.message.contains(text);
    let innermost_frame = fault.trace.lines().rfind(|line| line.trim_start().starts_with("… "));
    if mentions("'allow-import-from-derivation' is disabled") {
        Some(Restriction::ImportFromDerivation)
    } else if mentions("pure evaluation mode")
        || mentions("--impure")
        || mentions("attribute 'currentSystem' missing")
    {
        Some(Restriction::Purity)
    } else {
        let is_fetch =
            innermost_frame.is_some_and(|frame| FETCH_FRAMES.iter().any(|text| frame.contains(text)));
        // A hash mismatch means that the download worked, so the lack of network access is not the cause.
        (is_fetch && !mentions("mismatch")).then_some(Restriction::Network)
    }
}

/// Returns an error's innermost source position within the user's flake, or else its innermost position anywhere. An
/// error inside nixpkgs is usually caused by its caller's arguments.
fn position_in(fault: &Fault, source: &LockedSource) -> Option<SourcePosition> {
    let dir = format!("{}/", source.path);
    let in_flake = fault.positions.iter().rev().find_map(|position| {
        let file = position.file.strip_prefix(&dir)?.to_owned();
        Some(SourcePosition { file, ..position.clone() })
    });
    in_flake.or_else(|| fault.positions.last().cloned())
}

/// Detects a stack overflow in Nix's standard error, and reports it as an error in the flake. Nix prints it from a
/// signal handler, outside its JSON log.
pub(super) fn stack_overflow(stderr: &str) -> Option<EvaluateError> {
    const OVERFLOW: &str = "stack overflow (possible infinite recursion)";
    stderr.contains(OVERFLOW).then(|| EvaluateError::Failed {
        message: OVERFLOW.to_owned(),
        position: None,
        trace: String::new(),
        restriction: None,
    })
}
