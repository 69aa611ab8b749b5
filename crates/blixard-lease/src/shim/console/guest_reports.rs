//! The boot ID and the exit status that a guest reports on its console. modules/guest/hypervisor.nix and task.nix print
//! them.
//!
//! Most hypervisors exit with status 0 however the guest ends, and cloud-hypervisor reboots a guest without exiting.
//! The console is the one device that all of them have, and reading it here needs no daemon.

use std::path::Path;

/// The file whose presence in a runner's package means that its guest reports an exit status.
const FLAG_FILE: &str = "share/blixard/reports-exit-status";
/// The environment entry that tells the runner that its guest's report is read.
pub(super) const ENVIRONMENT: &std::ffi::CStr = c"BLIXARD_READS_EXIT_STATUS=1";

/// Followed by the guest's boot ID.
const STARTED: &str = "blixard: task started in boot ";
const SERVICE_STARTED: &str = "blixard: guest started in boot ";
/// Followed by the status and a full stop, which shows that the number is complete.
const EXITED: &str = "blixard: task exited with status ";
/// Only the last bytes of a longer line are kept.
const LINE_MAX: usize = 256;

/// Reads the reports in a guest's console output.
#[derive(Debug, Default)]
pub(super) struct GuestReports {
    /// Whether the guest is a task that reports its exit status.
    pub(super) has_exit_status: bool,
    line: Vec<u8>,
    boot_id: Option<String>,
    status: Option<u8>,
    has_rebooted: bool,
}

impl GuestReports {
    /// The reader for the guest of `program`, which is `PACKAGE/bin/microvm-run`.
    pub(super) fn of_runner(program: &Path) -> Self {
        let package = program.parent().and_then(Path::parent);
        Self {
            has_exit_status: package.is_some_and(|package| package.join(FLAG_FILE).exists()),
            ..Self::default()
        }
    }

    pub(super) fn read(&mut self, output: &[u8]) {
        for &byte in output {
            if byte == b'\n' {
                let line = std::mem::take(&mut self.line);
                self.read_line(String::from_utf8_lossy(&line).trim_end());
            } else {
                if self.line.len() == 2 * LINE_MAX {
                    self.line.drain(..LINE_MAX);
                }
                self.line.push(byte);
            }
        }
    }

    fn read_line(&mut self, line: &str) {
        if self.has_rebooted {
            return;
        }
        // A script may print the log of another boot. systemd prefixes such a line with the name of the process.
        let message =
            line.strip_prefix('[').and_then(|rest| rest.split_once("] ")).map_or(line, |parts| parts.1);
        if let Some(boot_id) =
            message.strip_prefix(if self.has_exit_status { STARTED } else { SERVICE_STARTED })
        {
            self.has_rebooted = self.boot_id.get_or_insert_with(|| boot_id.to_owned()) != boot_id;
        } else if let Some((_, status)) = line.rsplit_once(EXITED) {
            // The kernel's message may follow an unfinished line of the script. The last report counts.
            self.status = status.strip_suffix('.').and_then(|status| status.parse().ok()).or(self.status);
        }
    }

    /// Whether the guest has booted a second time, so that the hypervisor must be killed.
    pub(super) fn has_rebooted(&self) -> bool {
        self.has_rebooted
    }

    /// The exit status of the VM, given that of its runner. `None` means that the runner's own result applies.
    pub(super) fn result(&self, runner: Option<i32>) -> Option<u8> {
        if !self.has_exit_status {
            // QEMU and Firecracker also exit with 0 when their guest reboots.
            return self.has_rebooted.then(|| {
                crate::shim::log(&"the guest has rebooted, so its hypervisor was stopped");
                0
            });
        }
        let has_ended_itself = self.has_rebooted || runner == Some(0);
        match self.status {
            Some(status) if status != 0 || has_ended_itself => Some(status),
            None if has_ended_itself => {
                crate::shim::log(&"the task ended without reporting an exit status");
                Some(1)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(output: &str) -> GuestReports {
        let mut task = GuestReports { has_exit_status: true, ..GuestReports::default() };
        output.as_bytes().chunks(7).for_each(|chunk| task.read(chunk));
        task
    }

    #[test]
    fn report_is_found_after_a_long_unfinished_line() {
        let task = after(&format!("{}[   3.1] {EXITED}42.\r\n", "x".repeat(5000)));
        assert_eq!(task.result(Some(0)), Some(42));
        assert_eq!(task.line, b"");
    }

    #[test]
    fn last_valid_report_counts() {
        let task = after(&format!("{EXITED}0.\n{EXITED}3.\n{EXITED}256.\n{EXITED}1\n"));
        assert_eq!(task.result(Some(0)), Some(3));
    }

    #[test]
    fn reported_success_does_not_hide_a_failed_hypervisor() {
        let task = after(&format!("{EXITED}0.\n"));
        assert_eq!([Some(0), Some(1), None].map(|runner| task.result(runner)), [Some(0), None, None]);
    }

    #[test]
    fn printed_logs_are_not_a_reboot() {
        let first = format!("[ 1.0] {STARTED}a\r\n");
        assert!(!after(&format!("{first}{first}[ 9.0] worker[7]: [ 1.0] {STARTED}b\r\n")).has_rebooted());
        assert!(after(&format!("{first}[ 1.0] {STARTED}b\r\n")).has_rebooted());
    }
}
