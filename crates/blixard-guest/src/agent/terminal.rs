//! Pseudo-terminals for interactive commands.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;

use blixard_guest::wire::TerminalSize;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

/// The argument with which the agent runs itself to call [`enter`]. Doing that between fork and exec needs unsafe code.
pub(crate) const SESSION_FLAG: &str = "--terminal-session";

/// Opens a terminal, and returns the agent's side and the command's side.
pub(super) fn open(size: TerminalSize) -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let controller = openpt(flags)?;
    unlockpt(&controller)?;
    resize(&controller, size)?;
    let user = ioctl_tiocgptpeer(&controller, flags)?;
    Ok((controller, user))
}

pub(super) fn resize(controller: &OwnedFd, size: TerminalSize) -> io::Result<()> {
    Ok(tcsetwinsize(
        controller,
        Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 },
    )?)
}

/// Makes standard input the controlling terminal of a new session, and executes the program. Returns only on failure.
#[expect(clippy::disallowed_methods, reason = "running commands is the agent's job")]
pub(crate) fn enter(program: &str, arguments: &[&str]) -> io::Error {
    match rustix::process::setsid().and_then(|_| rustix::process::ioctl_tiocsctty(io::stdin())) {
        Ok(()) => std::process::Command::new(program).args(arguments).exec(),
        Err(error) => error.into(),
    }
}
