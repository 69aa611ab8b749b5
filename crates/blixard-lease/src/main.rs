//! `blixard-lease`: the fence of a host.
//!
//! Owns: the deadline of the host's lease, and that everything that may stop is killed when it comes. A
//! process of its own, without a runtime and without memory that can be swapped out: whatever happens to
//! the daemon, to PID 1 or to the network, it keeps its word. Refuses to know: vms, the cluster, why a
//! lease is renewed or not.
//!
//! ```text
//! blixard-lease hold         waits for the first order, then holds the lease (blixard-lease.service)
//! blixard-lease fence        kills everything at once (blixard-fence.service)
//! blixard-lease run U M E P A…
//!                            executes P, what starts every vm, if epoch E is not over by the file M, and
//!                            U holds now: `lease=NAME`, `kept` (needs none), `alone` (there was none yet)
//! blixard-lease serve V S…   serves directories to a guest by the virtiofsd V (blixard-vm-*-fs.service)
//! blixard-lease confine P A… executes P so that it cannot create setuid or setgid files; only `serve` calls this
//! blixard-lease check        whether the lease of the environment is held now
//! blixard-lease tell ORDER   gives the holder an order, as the daemon does
//! ```

mod fence;
mod guard;
mod notify;
#[cfg(target_arch = "x86_64")]
mod setgid;
mod virtiofs;
mod watchdog;

use std::path::Path;
use std::process::ExitCode;

use blixard_types::lease_watchdog::{
    ENV_LEASE, FENCED_CGROUP, LeaseName, Until, WATCHDOG_SOCKET, WATCHDOG_STATUS,
};

/// What systemd reads as "try again later" (sysexits.h, EX_TEMPFAIL).
const NOT_HELD: u8 = 75;
/// A call that makes no sense (EX_USAGE).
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
                fenced: Path::new(FENCED_CGROUP),
                systemd: systemd.as_deref(),
            };
            // It comes back only when it could not begin, or when the lease is over.
            match watchdog::hold(&paths) {
                Ok(watchdog::Lapsed) => ExitCode::FAILURE,
                Err(error) => complain(&error, ExitCode::FAILURE),
            }
        }
        ["fence"] => match fence::kill_all(Path::new(FENCED_CGROUP)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => complain(&error, ExitCode::FAILURE),
        },
        ["run", under, mark, epoch, program, rest @ ..] => {
            let (under, epoch) = match (under.parse(), epoch.parse()) {
                (Ok(under), Ok(epoch)) => (under, epoch),
                (Err(error), _) => return complain(&error, ExitCode::from(USAGE)),
                (_, Err(error)) => return complain(&error, ExitCode::from(USAGE)),
            };
            let start = guard::Start { under, mark: Path::new(mark), epoch };
            let Err(error) = guard::run(Path::new(WATCHDOG_STATUS), &start, program, rest);
            complain(&error, ExitCode::from(NOT_HELD))
        }
        ["serve", program, shares @ ..] => {
            let Err(error) = virtiofs::serve(program, shares);
            complain(&error, ExitCode::FAILURE)
        }
        #[cfg(target_arch = "x86_64")]
        [setgid::CONFINE, program, arguments @ ..] => {
            let Err(error) = setgid::confine(program, arguments);
            complain(&format_args!("cannot execute {program}: {error}"), ExitCode::FAILURE)
        }
        ["check"] => {
            let lease = LeaseName(std::env::var(ENV_LEASE).unwrap_or_default());
            match guard::check(Path::new(WATCHDOG_STATUS), &lease) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => complain(&error, ExitCode::from(NOT_HELD)),
            }
        }
        ["tell", "for", ms] => match ms.parse::<u64>() {
            Ok(ms) => tell(Until::At(watchdog::now_ms().saturating_add(ms))),
            Err(error) => complain(&error, ExitCode::from(USAGE)),
        },
        ["tell", order @ ..] => match order.join(" ").parse() {
            Ok(order) => tell(order),
            Err(error) => complain(&error, ExitCode::from(USAGE)),
        },
        _ => complain(&HELP, ExitCode::from(USAGE)),
    }
}

fn tell(order: Until) -> ExitCode {
    match watchdog::tell(Path::new(WATCHDOG_SOCKET), order) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => complain(&error, ExitCode::FAILURE),
    }
}

#[expect(clippy::print_stderr, reason = "standard error is the journal of the unit")]
fn complain(what: &dyn std::fmt::Display, code: ExitCode) -> ExitCode {
    eprintln!("blixard-lease: {what}");
    code
}
