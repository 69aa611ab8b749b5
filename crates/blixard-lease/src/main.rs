//! `blixard-lease`: the lease watchdog, which fences a host.
//!
//! It holds the deadline of the host's lease and kills all fenced VMs when the deadline passes. It is a separate
//! process with locked memory and no async runtime, so it works even if the daemon, PID 1 or the network fails. It
//! knows nothing about the cluster or why a lease is renewed.
//!
//! ```text
//! blixard-lease hold          wait for the first deadline, then enforce the lease (blixard-lease.service)
//! blixard-lease fence         kill all fenced VMs now (blixard-fence.service)
//! blixard-lease run U M E P A…
//!                             run the VM's program P and relay its console, unless tombstone M covers epoch E. U must
//!                             hold too: `lease=NAME`, `kept` (needs no lease) or `alone` (no lease was held yet)
//! blixard-lease serve V S…    serve shares to a guest with the virtiofsd V (blixard-vm-*-fs.service)
//! blixard-lease confine P A…  execute P so that it cannot create setuid or setgid files (used by `serve`)
//! blixard-lease check         check that the lease named in the environment is held
//! blixard-lease tell DEADLINE send a deadline to the watchdog, as the daemon does
//! ```
//!
//! `serve`, `confine` and everything that `run` does after its checks are in [`shim`].

mod fence;
mod guard;
mod notify;
mod shim;
mod watchdog;

use std::path::Path;
use std::process::ExitCode;

#[cfg(target_arch = "x86_64")]
use crate::shim::setgid;
use crate::shim::{log, virtiofs};
use blixard_model::lease_watchdog::{
    ENV_LEASE, FENCED_CGROUP, LeaseName, Until, WATCHDOG_DAEMON, WATCHDOG_SOCKET, WATCHDOG_STATUS,
};

/// Exit status when the VM may not start: `EX_TEMPFAIL` from sysexits.h.
const NOT_HELD: u8 = 75;
/// Exit status for invalid arguments: `EX_USAGE` from sysexits.h.
const USAGE: u8 = 64;

const HELP: &str = "blixard-lease hold | fence | run UNDER MARK EPOCH PROGRAM [ARGUMENT…] | serve VIRTIOFSD read|write SOCKET DIRECTORY … | check | tell until MS|for MS|endless";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["hold"] => {
            let systemd = notify::systemd();
            let paths = watchdog::Paths {
                socket: Path::new(WATCHDOG_SOCKET),
                status: Path::new(WATCHDOG_STATUS),
                daemon: Path::new(WATCHDOG_DAEMON),
                fenced: Path::new(FENCED_CGROUP),
                systemd: systemd.as_deref(),
            };
            // The lease watchdog's main loop (`hold`) returns only on an error or when the lease has expired.
            match watchdog::hold(&paths) {
                Ok(watchdog::Lapsed) => ExitCode::FAILURE,
                Err(error) => fail(&error, ExitCode::FAILURE),
            }
        }
        ["fence"] => match fence::kill_all(Path::new(FENCED_CGROUP)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error, ExitCode::FAILURE),
        },
        ["run", under, mark, epoch, program, rest @ ..] => {
            let (under, epoch) = match (under.parse(), epoch.parse()) {
                (Ok(under), Ok(epoch)) => (under, epoch),
                (Err(error), _) => return fail(&error, ExitCode::from(USAGE)),
                (_, Err(error)) => return fail(&error, ExitCode::from(USAGE)),
            };
            let start = guard::Start { under, mark: Path::new(mark), epoch };
            guard::run(Path::new(WATCHDOG_STATUS), &start, program, rest)
                .unwrap_or_else(|error| fail(&error, ExitCode::from(NOT_HELD)))
        }
        ["serve", program, shares @ ..] => {
            let Err(error) = virtiofs::serve(program, shares, || notify::notify_blocking("READY=1"));
            fail(&error, ExitCode::FAILURE)
        }
        #[cfg(target_arch = "x86_64")]
        [setgid::CONFINE, program, arguments @ ..] => {
            let Err(error) = setgid::confine(program, arguments);
            fail(&format_args!("cannot execute {program}: {error}"), ExitCode::FAILURE)
        }
        ["check"] => {
            let lease = LeaseName(std::env::var(ENV_LEASE).unwrap_or_default());
            match guard::check(Path::new(WATCHDOG_STATUS), &lease) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => fail(&error, ExitCode::from(NOT_HELD)),
            }
        }
        ["tell", "for", ms] => match ms.parse::<u64>() {
            Ok(ms) => tell(Until::At(watchdog::now_ms().saturating_add(ms))),
            Err(error) => fail(&error, ExitCode::from(USAGE)),
        },
        ["tell", order @ ..] => match order.join(" ").parse() {
            Ok(order) => tell(order),
            Err(error) => fail(&error, ExitCode::from(USAGE)),
        },
        _ => fail(&HELP, ExitCode::from(USAGE)),
    }
}

fn tell(order: Until) -> ExitCode {
    match watchdog::tell(Path::new(WATCHDOG_SOCKET), order) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error, ExitCode::FAILURE),
    }
}

fn fail(what: &dyn std::fmt::Display, code: ExitCode) -> ExitCode {
    log(what);
    code
}
