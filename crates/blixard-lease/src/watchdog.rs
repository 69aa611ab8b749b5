//! The watchdog loop: receives deadlines, and kills all fenced VMs when the latest one passes.
//!
//! ```text
//! start ─ first deadline ─▶ holding ─ deadline passes ─▶ kill VMs, exit
//!   │                         │ ▲ later deadlines
//!   └ systemd times out       └─┘
//! ```
//! If this process is stopped, the kernel kills it 50 ms after the deadline, and its death makes PID 1 run the fence.

use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use blixard_model::lease_watchdog::{Order, Until, WatchdogStatus};
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use crate::fence;
use crate::notify::try_notify;

/// How long after the deadline the kernel kills a watchdog that has not exited. The delay is long in tests, where the
/// kernel would kill the test process.
const SELF_KILL_DELAY_MS: u64 = if cfg!(test) { 600_000 } else { 50 };

/// Interval of keep-alive messages to systemd, well below the unit's `WatchdogSec=`.
const KEEPALIVE_INTERVAL: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

/// Maximum size of a message that sets the lease deadline.
const ORDER_MAX_BYTES: usize = 64;

/// The host's lease expired, and all VMs that depend on it were killed.
#[derive(Debug)]
pub(crate) struct Lapsed;

#[derive(Debug)]
pub(crate) struct Paths<'a> {
    pub(crate) socket: &'a Path,
    pub(crate) status: &'a Path,
    /// The file with the number of the daemon whose orders count.
    pub(crate) daemon: &'a Path,
    pub(crate) fenced: &'a Path,
    /// systemd's notification socket, if systemd started this process.
    pub(crate) systemd: Option<&'a Path>,
}

/// Why the lease watchdog failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HoldError {
    #[error("the lease watchdog cannot use {}: {cause}", .path.display())]
    File { path: PathBuf, cause: io::Error },
    #[error("the lease watchdog's timer failed: {0}")]
    Timer(io::Error),
    #[error(transparent)]
    Fence(#[from] fence::FenceError),
}

/// `CLOCK_BOOTTIME` in milliseconds, rounded down.
pub(crate) fn now_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
    seconds.saturating_mul(1000).saturating_add(u64::try_from(now.tv_nsec).unwrap_or_default() / 1_000_000)
}

/// Sends a deadline to the watchdog.
pub(crate) fn tell(socket: &Path, order: Until) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to(order.to_string().as_bytes(), socket).map(drop)
}

/// Waits until the host's lease expires, accepting new deadlines meanwhile, and then kills the VMs.
pub(crate) fn hold(paths: &Paths) -> Result<Lapsed, HoldError> {
    // Without locked memory, swapping can delay killing the VMs, but the watchdog is still useful.
    if let Err(error) = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE) {
        try_notify(paths.systemd, &format!("STATUS=memory is not locked: {error}"));
    }
    fs::write(paths.daemon, "").map_err(|cause| HoldError::File { path: paths.daemon.to_owned(), cause })?;
    let socket = bind(paths.socket)?;
    let mut watchdog = Watchdog::new(paths)?;
    let mut ready = false;
    loop {
        let mut waited = [PollFd::new(&socket, PollFlags::IN), PollFd::new(&watchdog.alarm, PollFlags::IN)];
        match poll(&mut waited, Some(&KEEPALIVE_INTERVAL)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(HoldError::Timer(error.into())),
        }
        // Check the lease deadline before anything else.
        if watchdog.until.is_some_and(|until| !until.holds_at(now_ms())) {
            fence::kill_all(paths.fenced)?;
            return Ok(Lapsed);
        }
        try_notify(paths.systemd, "WATCHDOG=1");
        let mut bytes = [0; ORDER_MAX_BYTES];
        while let Ok(length) = socket.recv(&mut bytes) {
            let text = bytes.get(..length).and_then(|bytes| std::str::from_utf8(bytes).ok());
            // The watchdog ignores a message that is not a valid deadline.
            if let Some(order) = text.and_then(|text| text.parse().ok()) {
                watchdog.take(order)?;
            }
        }
        if !ready && watchdog.until.is_some() {
            ready = try_notify(paths.systemd, "READY=1");
        }
    }
}

fn bind(path: &Path) -> Result<UnixDatagram, HoldError> {
    let file = |cause| HoldError::File { path: path.to_owned(), cause };
    match fs::remove_file(path) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => return Err(file(cause)),
        _ => {}
    }
    let socket = UnixDatagram::bind(path).map_err(file)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(file)?;
    socket.set_nonblocking(true).map_err(file)?;
    Ok(socket)
}

struct Watchdog<'a> {
    paths: &'a Paths<'a>,
    /// The lease name: start time and PID, which together are unique within a boot.
    lease: String,
    until: Option<Until>,
    daemon: Option<u64>,
    alarm: std::os::fd::OwnedFd,
    /// Kills the lease watchdog if it has not exited shortly after the lease expires.
    kill_timer: Timer,
}

impl<'a> Watchdog<'a> {
    fn new(paths: &'a Paths<'a>) -> Result<Self, HoldError> {
        let timer = |error: rustix::io::Errno| HoldError::Timer(error.into());
        let alarm = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC);
        let kill = SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 };
        let kill_timer = Timer::new(ClockId::CLOCK_BOOTTIME, SigEvent::new(kill));
        Ok(Self {
            paths,
            lease: format!("{}-{}", now_ms(), std::process::id()),
            until: None,
            daemon: None,
            alarm: alarm.map_err(timer)?,
            kill_timer: kill_timer.map_err(|error| HoldError::Timer(error.into()))?,
        })
    }

    /// Applies a new lease deadline, unless it has already passed.
    fn take(&mut self, order: Order) -> Result<(), HoldError> {
        if !order.until.holds_at(now_ms()) {
            return Ok(());
        }
        let first = self.until.is_none();
        let held = self.until.map(|until| Order { until, daemon: self.daemon });
        let Order { until, daemon } = held.map_or(order, |held| held.and_then(order));
        if self.until != Some(until) {
            self.arm(until)?;
            self.until = Some(until);
            // Continue if the status file cannot be written. A stale file is not a safety problem, because the deadline
            // is enforced anyway. Exiting would kill every VM, and a guest may be able to cause this failure by
            // exhausting memory.
            match self.publish(until) {
                Err(error) if !first => {
                    let status =
                        format!("STATUS=the lease is held, but the status file cannot be updated: {error}");
                    try_notify(self.paths.systemd, &status);
                }
                published => published?,
            }
        }
        if daemon != self.daemon
            && let Some(number) = daemon
        {
            self.daemon = daemon;
            // Without this confirmation, the leader only keeps waiting for the earlier deadline.
            let _ = fs::write(self.paths.daemon, format!("{number}\n"));
        }
        Ok(())
    }

    /// Sets the timer for the lease's expiry, and the timer that kills a stuck watchdog. A time of zero disarms them.
    fn arm(&mut self, until: Until) -> Result<(), HoldError> {
        let (alarm, kill) = match until {
            Until::At(deadline) => (deadline, deadline.saturating_add(SELF_KILL_DELAY_MS)),
            Until::Endless => (0, 0),
        };
        // Set the timer that kills the watchdog first, so that one of the two timers is armed whatever happens in
        // between.
        let kill = TimeSpec::from_duration(Duration::from_millis(kill));
        let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME;
        let set = self.kill_timer.set(Expiration::OneShot(kill), flags);
        set.map_err(|error| HoldError::Timer(error.into()))?;
        let alarm = Duration::from_millis(alarm);
        let value = Timespec {
            tv_sec: i64::try_from(alarm.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: alarm.subsec_nanos().into(),
        };
        let never = Timespec { tv_sec: 0, tv_nsec: 0 };
        let timer = Itimerspec { it_interval: never, it_value: value };
        let set = timerfd_settime(self.alarm.as_fd(), TimerfdTimerFlags::ABSTIME, &timer);
        set.map(drop).map_err(|error| HoldError::Timer(error.into()))
    }

    /// Atomically writes the lease name and deadline to the status file.
    fn publish(&self, until: Until) -> Result<(), HoldError> {
        let new = self.paths.status.with_extension("new");
        let file = |cause| HoldError::File { path: new.clone(), cause };
        let status = WatchdogStatus { lease: self.lease.clone(), until };
        fs::write(&new, status.to_string()).map_err(file)?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o644)).map_err(file)?;
        fs::rename(&new, self.paths.status).map_err(file)
    }
}

#[cfg(test)]
mod tests;
