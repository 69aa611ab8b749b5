//! `blixard-sim` runs simulations seed by seed until one fails or the time limit is reached.
//!
//! `cargo xtask sim` starts it.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a command-line tool that prints and measures real time"
)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use blixard_sim::{BrokenRule, FaultProfile, Report, run};
use clap::{Parser, ValueEnum};

#[derive(Parser)]
#[command(name = "cargo xtask sim", about = "Run cluster simulations", disable_version_flag = true)]
struct Arguments {
    /// Number of seeds per profile
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only this seed, and print its events
    #[arg(long, conflicts_with_all = ["seeds", "from", "minutes"])]
    seed: Option<u64>,
    /// Stop after this many minutes
    #[arg(long)]
    minutes: Option<u64>,
    /// Run only this profile [default: all profiles]
    #[arg(long)]
    profile: Option<String>,
    /// Break a rule on purpose, and stop when the violation is detected
    #[arg(long)]
    broken: Option<Rule>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Rule {
    /// Acknowledge before fsync
    Fsync,
    /// Forget the vote across a restart
    Vote,
    /// Give every forwarding attempt a new request ID
    Forward,
    /// Resume a watch one revision too late
    Watch,
    /// Grant leases without confirming leadership with a quorum
    Grant,
    /// Report a VM as stopped before it has stopped
    Stop,
    /// Keep VMs running after their lease has expired
    Lease,
    /// Start VMs without checking the epoch tombstone
    Over,
    /// Campaign before the log has the entry that admitted the node
    Admission,
    /// Lead without asking the peers about a recovery
    Replacement,
}

impl Rule {
    fn broken(self) -> BrokenRule {
        match self {
            Self::Fsync => BrokenRule::AcknowledgesBeforeSync,
            Self::Vote => BrokenRule::ForgetsItsVote,
            Self::Forward => BrokenRule::ForwardsAsNewCalls,
            Self::Watch => BrokenRule::ResumesTooLate,
            Self::Grant => BrokenRule::GrantsUnasked,
            Self::Stop => BrokenRule::StopsTooEarly,
            Self::Lease => BrokenRule::OutlivesItsLease,
            Self::Over => BrokenRule::IgnoresTombstone,
            Self::Admission => BrokenRule::CampaignsBeforeAdmission,
            Self::Replacement => BrokenRule::LeadsWithoutAsking,
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match profiles(&arguments) {
        Ok(profiles) => simulate(&arguments, &profiles),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn profiles(arguments: &Arguments) -> Result<Vec<FaultProfile>, String> {
    let profiles = match &arguments.profile {
        None => FaultProfile::all(),
        Some(name) => vec![FaultProfile::named(name).ok_or_else(|| {
            let known: Vec<_> = FaultProfile::all().iter().map(|profile| profile.name).collect();
            format!("unknown profile `{name}`; available profiles: {}", known.join(", "))
        })?],
    };
    Ok(match arguments.broken {
        None => profiles,
        Some(rule) => profiles.into_iter().map(|profile| profile.breaking(rule.broken())).collect(),
    })
}

fn simulate(arguments: &Arguments, profiles: &[FaultProfile]) -> ExitCode {
    let begun = Instant::now();
    let limit = arguments.minutes.map(|minutes| Duration::from_secs(60 * minutes));
    let seeds = match arguments.seed {
        Some(seed) => seed..seed.saturating_add(1),
        None => arguments.from..arguments.from.saturating_add(arguments.seeds),
    };
    let mut runs = 0_u64;
    for seed in seeds {
        for profile in profiles {
            let report = run(profile, seed);
            runs += 1;
            if arguments.seed.is_some() {
                for event in &report.events {
                    println!("{event}");
                }
            }
            println!("{report}");
            if !report.violations.is_empty() {
                return report_violations(&report, arguments.broken);
            }
        }
        if limit.is_some_and(|limit| begun.elapsed() >= limit) {
            break;
        }
    }
    println!("{runs} runs in {:.0} s: no invariant was violated", begun.elapsed().as_secs_f64());
    if arguments.broken.is_some() {
        eprintln!("error: a rule was broken on purpose, but no violation was detected");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn report_violations(report: &Report, broken: Option<Rule>) -> ExitCode {
    for violation in &report.violations {
        println!("VIOLATION: {violation}");
    }
    match broken {
        None => {
            eprintln!("error: an invariant was violated\nrepro: {}", report.repro());
            ExitCode::FAILURE
        }
        Some(rule) => {
            println!("detected ({rule:?}): seed {}", report.seed);
            ExitCode::SUCCESS
        }
    }
}
