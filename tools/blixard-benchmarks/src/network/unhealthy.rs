//! The time until an unhealthy VM has left DNS and its published port, on its own host and on another.
//!
//! A VM becomes unhealthy with its third failed check. The guest records when it receives that check, so the time
//! includes the host's report, the Raft commit, the network map and `nft`. All test hosts share one clock.

use std::time::Duration;

use anyhow::{Context as _, anyhow};

use super::setup::{GATEWAY, Guest, Ours, Service};
use crate::Outcome;
use crate::outcome::{Better, Limit, NO_LIMIT};
use blixard_e2e::step;

const MUST_SECONDS: f64 = 2.0;
/// Leaves room for the TTL of a cached answer, which is 1 s.
const GOAL_SECONDS: f64 = 1.0;
/// The number of consecutive failed checks that make a VM unhealthy.
const FAILURES: usize = 3;

const SCRIPT: &str = "/root/observe.sh";
const TIMEOUT: Duration = Duration::from_secs(40);

/// Seconds until the VM was gone on both hosts.
struct Delays {
    dns: f64,
    port: f64,
    /// Until both were gone, counted from the first failed check.
    from_first_failure: f64,
}

pub(super) fn measure(ours: &Ours<'_>, outcome: &mut Outcome) -> anyhow::Result<()> {
    let observers = [&ours.sender, &ours.far];
    for observer in observers {
        observer.host.write(SCRIPT, include_str!("observe.sh"), 0o755)?;
    }
    let delays =
        ours.services.iter().map(|service| fail(service, observers)).collect::<Result<Vec<_>, _>>()?;
    let worst = |of: fn(&Delays) -> f64| delays.iter().map(of).fold(f64::NAN, f64::max);
    for (metric, ours, must, goal) in [
        ("unhealthy to out of DNS, worst", worst(|delays| delays.dns), MUST_SECONDS, GOAL_SECONDS),
        ("unhealthy to port closed, worst", worst(|delays| delays.port), MUST_SECONDS, GOAL_SECONDS),
        ("first failure to both, worst", worst(|delays| delays.from_first_failure), NO_LIMIT, NO_LIMIT),
    ] {
        outcome.add_aim(&Limit { metric, unit: "s", ours, must }, goal, Better::Lower);
    }
    Ok(())
}

fn fail(service: &Service<'_>, observers: [&Guest<'_>; 2]) -> anyhow::Result<Delays> {
    let Service { guest, port } = service;
    let log = format!("{}/failures", guest.directory());
    let marker = |kind: &str| format!("/run/found-{}-{kind}", guest.name);
    let observe = |observer: &Guest<'_>, kind: &str| {
        let target = match kind {
            "dns" => format!("{} {GATEWAY} {}.default.internal", observer.namespace(), guest.name),
            _ => format!("{}:{port}", observer.host.address()),
        };
        let command = format!("{SCRIPT} {} {kind} {target}", marker(kind));
        time(&observer.host.run_within(TIMEOUT, &["sh", "-c", &command], &[])?.ok()?)
    };
    let [first, second] = observers;
    let watches = [(first, "dns"), (second, "dns"), (first, "port"), (second, "port")];
    let [dns_first, dns_second, port_first, port_second] = std::thread::scope(|scope| {
        let threads = watches.map(|(observer, kind)| scope.spawn(move || observe(observer, kind)));
        for (observer, kind) in watches {
            observer.host.await_success(&format!("test -e {}", marker(kind)))?;
        }
        guest.host.write(&log, "", 0o644)?;
        anyhow::Ok(threads.map(|thread| thread.join().map_err(|_| anyhow!("an observer's thread panicked"))?))
    })?;
    let (dns, port) = ([dns_first?, dns_second?], [port_first?, port_second?]);

    let failures = guest.host.run_ok(&["cat", &log])?.lines().map(time).collect::<Result<Vec<_>, _>>()?;
    let (&began, &unhealthy) = failures
        .first()
        .zip(failures.get(FAILURES - 1))
        .with_context(|| format!("{} was removed after {} failed checks", guest.name, failures.len()))?;
    let [dns, port] = [dns, port].map(|times| times.map(|gone| gone - unhealthy));
    step::say(&format!(
        "{} on {}, seconds on each host: DNS {dns:.3?}, port {port:.3?}",
        guest.name,
        guest.host.name()
    ));
    let [dns, port] = [dns, port].map(|[first, second]| first.max(second));
    Ok(Delays { dns, port, from_first_failure: unhealthy - began + dns.max(port) })
}

/// Converts a Unix time in microseconds to seconds.
fn time(micros: &str) -> anyhow::Result<f64> {
    let micros: f64 = micros.trim().parse().with_context(|| format!("{micros:?} is not a time"))?;
    Ok(micros / 1e6)
}
