//! Lets virtiofsd create setgid directories, but no setuid or setgid files, which a user of the host could execute.
//!
//! A seccomp filter sees only the mode of a `chmod`, not the type of the file, so `RestrictSUIDSGID=` refuses both. This
//! module installs an equivalent filter with one exception: `fchmodat` with the setgid bit stops virtiofsd for its
//! tracer. The tracer skips the call and changes the mode itself, through a descriptor that it opened as a directory.
//! virtiofsd therefore never executes such a call, and without a tracer the call fails.
//!
//! Skipping a call depends on the architecture, so this module exists only on x86-64.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};

use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace::{self, AddressType, Options};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};

/// The `blixard-lease` subcommand that runs a program under seccomp filters ([`confine`]).
pub(crate) const CONFINE: &str = "confine";

const SETUID: u64 = 0o4000;
const SETGID: u64 = 0o2000;

/// `O_CREAT` and `__O_TMPFILE`: the flags with which `open` creates a file, and so uses its mode argument.
const CREATE_FLAGS: [u64; 2] = [0o100, 0o2000_0000];

/// System calls that set a file's mode, with the index of that argument. `mkdir` is not listed, because it ignores the
/// setuid and setgid bits.
const MODE_CALLS: [(i64, u8); 6] = [
    (libc::SYS_chmod, 1),
    (libc::SYS_fchmod, 1),
    (libc::SYS_fchmodat2, 2),
    (libc::SYS_creat, 1),
    (libc::SYS_mknod, 1),
    (libc::SYS_mknodat, 2),
];

/// System calls that may create a file, with the index of their flags. The mode follows the flags.
const OPEN_CALLS: [(i64, u8); 2] = [(libc::SYS_open, 1), (libc::SYS_openat, 2)];

/// A seccomp rule that matches a system call in which all of these arguments have these bits set.
fn rule(bits: &[(u8, u64)]) -> Result<SeccompRule, BackendError> {
    let condition = |&(argument, bit): &(u8, u64)| {
        SeccompCondition::new(argument, SeccompCmpArgLen::Dword, SeccompCmpOp::MaskedEq(bit), bit)
    };
    SeccompRule::new(bits.iter().map(condition).collect::<Result<_, _>>()?)
}

/// Builds one seccomp filter for each action. If two filters match a call, the kernel returns the error and does not
/// notify the tracer.
fn filters() -> Result<[BpfProgram; 3], BackendError> {
    let mut refused = BTreeMap::from([(libc::SYS_fchmodat, vec![rule(&[(2, SETUID)])?])]);
    for bit in [SETUID, SETGID] {
        for (call, mode) in MODE_CALLS {
            refused.entry(call).or_default().push(rule(&[(mode, bit)])?);
        }
        for (call, flags) in OPEN_CALLS {
            for flag in CREATE_FLAGS {
                refused.entry(call).or_default().push(rule(&[(flags, flag), (flags + 1, bit)])?);
            }
        }
    }
    // A seccomp filter cannot see the file modes that these system calls use. virtiofsd falls back to `openat`.
    let hidden = BTreeMap::from([(libc::SYS_openat2, Vec::new()), (libc::SYS_io_uring_setup, Vec::new())]);
    let traced = BTreeMap::from([(libc::SYS_fchmodat, vec![rule(&[(2, SETGID)])?])]);
    let compile = |rules, action| -> Result<BpfProgram, BackendError> {
        SeccompFilter::new(rules, SeccompAction::Allow, action, TargetArch::x86_64)?.try_into()
    };
    Ok([
        compile(refused, SeccompAction::Errno(libc::EPERM.unsigned_abs()))?,
        compile(hidden, SeccompAction::Errno(libc::ENOSYS.unsigned_abs()))?,
        compile(traced, SeccompAction::Trace(0))?,
    ])
}

/// Applies the seccomp filters to the calling thread and to the processes that it starts.
fn install_filters() -> io::Result<()> {
    let filters = filters().map_err(io::Error::other)?;
    filters.iter().try_for_each(|filter| seccompiler::apply_filter(filter).map_err(io::Error::other))
}

/// Executes a program under the seccomp filters that forbid setuid and setgid files, traced by the parent, which is in
/// `run`.
#[expect(clippy::disallowed_methods, reason = "this is the program that starts virtiofsd")]
pub(crate) fn confine(program: &str, arguments: &[&str]) -> io::Result<!> {
    install_filters()?;
    // Drop this capability from the confined program, because only the tracing parent process needs it.
    remove_capability_from_bounding_set(CapabilitySet::SYS_PTRACE)?;
    // Ignore a failure, because a host may forbid ptrace. The shared directory then still works, but without setgid
    // directories.
    let _ = ptrace::traceme();
    Err(Command::new(program).args(arguments).exec())
}

/// Runs a command to completion under the seccomp filters of [`confine`], and handles the system calls that they pass
/// to this tracer.
pub(crate) fn run(command: &mut Command, stdin: OwnedFd) -> io::Result<ExitStatus> {
    #[expect(clippy::disallowed_methods, reason = "this is the program that starts virtiofsd")]
    let mut sandboxed = Command::new("/proc/self/exe");
    sandboxed.arg(CONFINE).arg(command.get_program()).args(command.get_args()).stdin(stdin);
    let child = Pid::from_raw(sandboxed.spawn()?.id().cast_signed());
    let options = Options::PTRACE_O_TRACESECCOMP
        | Options::PTRACE_O_TRACEFORK
        | Options::PTRACE_O_TRACEVFORK
        | Options::PTRACE_O_TRACECLONE
        | Options::PTRACE_O_TRACEEXEC
        | Options::PTRACE_O_EXITKILL;
    loop {
        // Wait only for this thread's own children, because other threads trace the virtiofsd processes of other
        // shares.
        let resumed = match waitpid(None, Some(WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD))? {
            WaitStatus::Exited(pid, code) if pid == child => return Ok(ExitStatus::from_raw(code << 8)),
            WaitStatus::Signaled(pid, signal, _) if pid == child => {
                return Ok(ExitStatus::from_raw(signal as i32));
            }
            // The traced process stops for the first time, after the `exec` in `confine`.
            WaitStatus::Stopped(pid, Signal::SIGTRAP) if pid == child => {
                ptrace::setoptions(pid, options).and_then(|()| ptrace::cont(pid, None))
            }
            WaitStatus::PtraceEvent(pid, _, libc::PTRACE_EVENT_SECCOMP) => {
                emulate_chmod(pid).and_then(|()| ptrace::cont(pid, None))
            }
            // Every new traced thread or process begins with a SIGSTOP.
            WaitStatus::Stopped(pid, Signal::SIGSTOP) | WaitStatus::PtraceEvent(pid, ..) => {
                ptrace::cont(pid, None)
            }
            WaitStatus::Stopped(pid, signal) => ptrace::cont(pid, signal),
            _ => Ok(()),
        };
        // ESRCH: the thread was killed meanwhile.
        if let Some(error) = resumed.err().filter(|error| *error != Errno::ESRCH) {
            return Err(error.into());
        }
    }
}

/// Skips the `fchmodat` at which a thread has stopped, and performs it if its file is a directory. virtiofsd always
/// names the file by the number of a descriptor, relative to /proc/self/fd.
fn emulate_chmod(thread: Pid) -> Result<(), Errno> {
    let mut registers = ptrace::getregs(thread)?;
    let path = registers.rsi;
    let mode = registers.rdx;
    let name = ptrace::read(thread, path as AddressType).map_or_default(i64::to_ne_bytes);
    let changed = descriptor_number(name)
        .is_some_and(|number| chmod_directory(&format!("/proc/{thread}/fd/{number}"), mode).is_ok());
    let result = if changed { 0 } else { -i64::from(libc::EPERM) };
    (registers.orig_rax, registers.rax) = (u64::MAX, result.cast_unsigned());
    ptrace::setregs(thread, registers)
}

/// Parses a NUL-terminated file descriptor number. The unit's limit on open files keeps it within seven digits.
fn descriptor_number(name: [u8; 8]) -> Option<u32> {
    std::ffi::CStr::from_bytes_until_nul(&name).ok()?.to_str().ok()?.parse().ok()
}

fn chmod_directory(path: &str, mode: u64) -> io::Result<()> {
    let directory = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
    let mode = u32::try_from(mode & 0o3777).map_err(io::Error::other)?;
    directory.set_permissions(Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags};

    use super::*;

    #[test]
    fn filters_refuse_setuid_and_setgid_files() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        let file = File::create(&old).unwrap();
        // The filters stay with the thread.
        let filtered = std::thread::spawn(move || {
            install_filters().unwrap();
            [0o4755, 0o2755, 0o1755].map(Mode::from_raw_mode).map(|mode| {
                [
                    rustix::fs::fchmod(&file, mode).is_ok(),
                    rustix::fs::chmodat(CWD, &old, mode, AtFlags::empty()).is_ok(),
                    rustix::fs::mknodat(CWD, &new, FileType::RegularFile, mode, 0).is_ok(),
                    rustix::fs::open(&new, OFlags::CREATE, mode).is_ok(),
                    rustix::fs::openat(CWD, &new, OFlags::CREATE, mode).is_ok(),
                ]
            })
        });
        assert_eq!(filtered.join().unwrap(), [[false; 5], [false; 5], [true; 5]]);
    }

    #[test]
    fn tracer_changes_only_directories() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("program");
        File::create(&file).unwrap();
        let refused = chmod_directory(file.to_str().unwrap(), 0o755).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::NotADirectory);
        // Without the setgid bit, which the Nix build sandbox forbids.
        chmod_directory(dir.path().to_str().unwrap(), 0o4750).unwrap();
        assert_eq!(dir.path().metadata().unwrap().permissions().mode() & 0o7777, 0o750);
    }

    #[test]
    fn descriptor_name_must_be_terminated_number() {
        assert_eq!(descriptor_number(*b"1048575\0"), Some(1_048_575));
        for name in [b"12345678", b"../3\0\0\0\0", &[0; 8]] {
            assert_eq!(descriptor_number(*name), None);
        }
    }
}
