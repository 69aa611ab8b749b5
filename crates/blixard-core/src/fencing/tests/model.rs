//! A simulation of the lease rules in true time, with fault injection and an oracle that sees all machines.
//!
//! Machines have clocks that are up to 1 % fast or slow, and they suspend and reboot. Daemons pause at any point, crash
//! and restart. The network delays, drops, duplicates and reorders messages. There are elections, membership changes
//! and restores from an old state. The state, `apply`, the scheduler, the grants and [`crate::fencing::leader`] are the
//! production code.
//!
//! The oracle checks that at every instant at most one machine executes each fenced VM. After all faults heal, each VM
//! must run exactly once.
//!
//! To run more seeds, use `BLIXARD_LEASE_SEEDS=1000 cargo test --release -p blixard-core model::tests::at_most_one`
//! (nextest would stop it after ten minutes). A failure prints its seed. `BLIXARD_LEASE_SEED=N` runs only that seed,
//! and `BLIXARD_LEASE_TRACE=1` prints a trace.

mod agent;
mod cluster;
mod event;
mod fault;
mod machine;
mod moves;
mod outage;
mod raft;
mod rng;
mod server;
mod tests;

/// A rule that is broken on purpose, to check that the oracle detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    /// The lease watchdog gets "L from now" instead of an absolute deadline.
    RelativeFeed,
    /// Grants are sent without a quorum round.
    LeaderLease,
    /// A new leader runs the timeouts from before its election.
    NoGraceAtElection,
    /// A leader grants and runs timeouts as soon as it is elected, before it has applied its first entry.
    GrantBeforeFirstEntry,
    /// A leader grants to a host for which it has proposed `NodeLost`.
    GrantWhileDeclaringLost,
    /// `NodeLost` takes effect in any term.
    LostInAnyTerm,
    /// Servers push assignments outside of grants.
    Pushed,
    /// A host reports "stopped" when the stop job ends, although a process may remain.
    StoppedFromUnitState,
    /// Hosts use a clock that stops during suspend.
    Monotonic,
    /// A restored cluster keeps the incarnation and the epochs of its backup.
    SameIncarnation,
    /// A start that was decided under one lease executes under the next.
    StartAcrossLeases,
    /// A start executes after its epoch has ended.
    EpochsStayOpen,
    /// A leader runs the heartbeat timeouts while it has no quorum.
    TimeoutWithoutQuorum,
    /// Pausing failover removes the deadlines, but leaves the hosts armed.
    ArmedWhilePaused,
    /// Resuming failover arms the hosts before they have confirmed a deadline.
    ArmedAtResume,
    /// A stopping daemon is granted an extended lease that is not in the log.
    UncommittedExtension,
    /// A lease extension is forgotten when the host's next daemon connects.
    ExtensionEndsAtRestart,
    /// A daemon reports that its deadline has replaced an extended one, although its older lease watchdog keeps that.
    UnconfirmedShortening,
    /// A host keeps a VM running, although the state records that its epoch is fenced.
    HostInfersKeep,
    /// A VM that must not run twice is treated like one with `onPartition = "replace"`.
    ReplacedWithoutOptIn,
    /// The target of a live move resumes the guest as soon as it has the memory, as QEMU does by default.
    ReservedEpochExecutes,
}
