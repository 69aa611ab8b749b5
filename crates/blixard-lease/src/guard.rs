//! The last check before a VM starts, made by a process that is already in the VM's systemd unit and cgroup.
//!
//! A start may execute long after it was decided, for example if the daemon or PID 1 was stopped in between. By then
//! the lease may have expired and the VM may belong elsewhere, or the next daemon may have ended the epoch and reported
//! that. So the process that starts the hypervisor checks both itself:
//!
//! - If it checks after the fence, it sees that its lease has expired. If it checks before, the fence kills it.
//! - If it checks after the tombstone is written, it sees the tombstone. If it checks before, the daemon sees its unit
//!   and stops it before reporting.

use std::ffi::CStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use blixard_model::lease_watchdog::{
    ENV_RESERVED, ENV_SWITCH_RECORD, EPOCHS_LEASED, EXIT_STOPPED, LeaseName, StartUnder, WatchdogStatus,
    epoch_over, stop_mark,
};
use blixard_model::unit::GOING_DOWN;

use crate::shim::runner::{self, RunnerError};
use crate::watchdog::now_ms;

/// Makes the runner's QEMU wait for its guest's memory, and stay paused once it has that.
const INCOMING: &CStr = c"BLIXARD_QEMU_ARGS=-incoming defer -S";

/// Why `blixard-lease run` did not execute a VM's program.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GuardError {
    /// The watchdog's status file is unreadable.
    #[error("no lease is held: cannot read {}: {cause}", .status.display())]
    NoStatus { status: PathBuf, cause: io::Error },
    #[error("this host holds no lease: the lease watchdog's status file is invalid: {text:?}")]
    BadStatus { text: String },
    #[error("lease {wanted:?} has expired; the current lease is {held:?}")]
    Superseded { wanted: String, held: String },
    #[error("lease {lease:?} has expired")]
    Expired { lease: String },
    #[error("the VM may not start: epoch {epoch} has ended (the highest ended epoch is {over})")]
    EpochEnded {
        epoch: u64,
        /// The VM's highest epoch (placement number) that has ended on this host.
        over: u64,
    },
    /// A file that decides whether the VM may start is unreadable: the record of its last ended placement, or the
    /// marker that the host has held a lease.
    #[error("cannot read {} to check whether the VM may start: {cause}", .mark.display())]
    Unreadable { mark: PathBuf, cause: io::Error },
    /// The VM was to start without a lease, but the host has since joined a cluster that uses leases.
    #[error("this VM start was planned without a lease, but the host has acquired one since")]
    NotAlone,
    #[error(transparent)]
    Runner(#[from] RunnerError),
}

/// The conditions under which a VM may start, from the command line of its systemd unit.
pub(crate) struct Start<'a> {
    pub(crate) under: StartUnder,
    /// The file that records the VM's highest ended epoch (placement number).
    pub(crate) mark: &'a Path,
    pub(crate) epoch: u64,
}

/// Checks in the watchdog's status file that the host currently holds this lease.
pub(crate) fn check(status: &Path, lease: &LeaseName) -> Result<(), GuardError> {
    let text = std::fs::read_to_string(status)
        .map_err(|cause| GuardError::NoStatus { status: status.to_owned(), cause })?;
    let held: WatchdogStatus = text.parse().map_err(|_| GuardError::BadStatus { text })?;
    if held.lease != lease.0 {
        return Err(GuardError::Superseded { wanted: lease.0.clone(), held: held.lease });
    }
    if held.until.holds_at(now_ms()) { Ok(()) } else { Err(GuardError::Expired { lease: held.lease }) }
}

/// Checks that the VM's placement has not ended, and that the host's lease allows the start.
fn may_start(status: &Path, start: &Start<'_>) -> Result<(), GuardError> {
    if let Some(over) = newest_ended(start.mark)?.filter(|&over| start.epoch <= over) {
        return Err(GuardError::EpochEnded { epoch: start.epoch, over });
    }
    match &start.under {
        StartUnder::Lease(lease) => check(status, lease),
        StartUnder::Kept => Ok(()),
        StartUnder::Alone => alone(&start.mark.with_file_name(EPOCHS_LEASED)),
    }
}

/// The VM's highest epoch (placement number) that has ended on this host, if any, from its tombstone file. An
/// unreadable file is an error.
fn newest_ended(mark: &Path) -> Result<Option<u64>, GuardError> {
    let unknown = |cause| GuardError::Unreadable { mark: mark.to_owned(), cause };
    match std::fs::read_to_string(mark) {
        Ok(text) => match epoch_over(&text) {
            Ok(over) => Ok(Some(over.0)),
            Err(error) => Err(unknown(io::Error::new(io::ErrorKind::InvalidData, error))),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(unknown(cause)),
    }
}

fn alone(leased: &Path) -> Result<(), GuardError> {
    match leased.try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => Err(GuardError::NotAlone),
        Err(cause) => Err(GuardError::Unreadable { mark: leased.to_owned(), cause }),
    }
}

/// Runs the VM's program if the VM may still start, and ends as the program did.
pub(crate) fn run(
    status: &Path,
    start: &Start<'_>,
    program: &str,
    rest: &[&str],
) -> Result<ExitCode, GuardError> {
    may_start(status, start)?;
    let activation = std::env::var_os(ENV_RESERVED).map(PathBuf::from);
    let environment = is_reserved(activation.as_deref(), start.epoch).then_some(INCOMING);
    let switched =
        std::env::var_os(ENV_SWITCH_RECORD).map_or(Ok(None), |record| switched_program(record.into()))?;
    let status = runner::run(switched.as_deref().unwrap_or(program), rest, environment.as_slice())?;
    Ok(if status == ExitCode::SUCCESS && is_stopping(start.mark) { EXIT_STOPPED.into() } else { status })
}

/// The program of the generation to which the guest has switched. The unit's own would boot an older one.
fn switched_program(mark: PathBuf) -> Result<Option<String>, GuardError> {
    match std::fs::read_to_string(&mark) {
        Ok(text) => Ok(Some(text.lines().next().unwrap_or_default().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(GuardError::Unreadable { mark, cause }),
    }
}

fn is_stopping(mark: &Path) -> bool {
    let asked = std::fs::read_to_string(stop_mark(mark));
    asked.is_ok_and(|pid| pid.parse() == Ok(std::process::id())) || Path::new(GOING_DOWN).exists()
}

/// Whether the unit was started for a reserved epoch that the host has not marked as assigned.
fn is_reserved(activation: Option<&Path>, epoch: u64) -> bool {
    activation.is_some_and(|mark| !newest_ended(mark).is_ok_and(|assigned| assigned == Some(epoch)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn outcome(status: &str, lease: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), status).unwrap();
        let checked = check(file.path(), &LeaseName(lease.to_owned()));
        checked.map_or_else(|error| error.to_string(), |()| "held".to_owned())
    }

    #[test]
    fn reserved_epoch_waits_until_it_is_marked() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(!is_reserved(None, 2) && is_reserved(Some(&file.path().with_extension("missing")), 2));
        for (text, waits) in [("1", true), ("damaged", true), ("2", false)] {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(is_reserved(Some(file.path()), 2), waits, "{text}");
        }
    }

    #[test]
    fn only_current_unexpired_lease_is_held() {
        let later = now_ms() + 60_000;
        assert_eq!(outcome(&format!("7-1 until {later}"), "7-1"), "held");
        assert_eq!(outcome("7-1 endless", "7-1"), "held");
        assert_eq!(
            outcome(&format!("8-2 until {later}"), "7-1"),
            r#"lease "7-1" has expired; the current lease is "8-2""#
        );
        assert_eq!(outcome("7-1 until 1", "7-1"), r#"lease "7-1" has expired"#);
        assert_eq!(
            outcome("", ""),
            r#"this host holds no lease: the lease watchdog's status file is invalid: """#
        );
    }

    #[test]
    fn program_is_not_executed_without_watchdog() {
        let dir = tempfile::tempdir().unwrap();
        let under = StartUnder::Lease(LeaseName("7-1".to_owned()));
        let start = Start { under, mark: &dir.path().join("web"), epoch: 1 };
        let refused = run(Path::new("/nonexistent/status"), &start, "/bin/true", &[]).unwrap_err();
        assert_matches!(refused, GuardError::NoStatus { .. }, "{refused}");
    }

    #[test]
    fn ended_epoch_never_starts() {
        let dir = tempfile::tempdir().unwrap();
        let (mark, status) = (dir.path().join("web"), dir.path().join("status"));
        std::fs::write(&status, "7-1 endless").unwrap();
        for under in [StartUnder::Lease(LeaseName("7-1".to_owned())), StartUnder::Kept, StartUnder::Alone] {
            let start = |epoch| Start { under: under.clone(), mark: &mark, epoch };
            let _ = std::fs::remove_file(&mark);
            assert!(may_start(&status, &start(3)).is_ok());
            std::fs::write(&mark, "3\n").unwrap();
            for epoch in [1, 3] {
                let refused = may_start(&status, &start(epoch)).unwrap_err();
                assert_matches!(refused, GuardError::EpochEnded { over: 3, .. }, "{refused}");
            }
            assert!(may_start(&status, &start(4)).is_ok());
            std::fs::write(&mark, "three").unwrap();
            let refused = may_start(&status, &start(4)).unwrap_err();
            assert_matches!(refused, GuardError::Unreadable { .. }, "{refused}");
        }
    }

    #[test]
    fn leaseless_start_is_blocked_after_first_lease() {
        let dir = tempfile::tempdir().unwrap();
        let start = Start { under: StartUnder::Alone, mark: &dir.path().join("web"), epoch: 1 };
        let status = Path::new("/nonexistent/status");
        assert!(may_start(status, &start).is_ok());
        std::fs::write(dir.path().join(EPOCHS_LEASED), "").unwrap();
        assert_matches!(may_start(status, &start).unwrap_err(), GuardError::NotAlone);
    }
}
