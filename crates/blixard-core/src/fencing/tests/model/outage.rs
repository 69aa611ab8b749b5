//! Models the exceptions to prompt fencing: pauses of failover, lease extensions, and VMs that outlive their lease.

use blixard_model::Definition;
use blixard_model::definition::OnPartition;

use super::Flaw;
use super::cluster::{MACHINES, Model, SECOND};
use super::event::Step;
use super::rng::Rng;
use crate::fixture::{Cluster, facts, session, spec};
use crate::model::command::{Command, FenceCommand};
use crate::model::{ClusterState, Fence, NodeFacts};

/// A VM with `onPartition = "auto"`. It has no volume here, so that only the lease rules keep it on one host.
pub(super) const PINNED: &str = "pinned";
/// A VM with `onPartition = "replace"`.
pub(super) const REPLACED: &str = "replaced";

/// The extended lease of a stopping daemon. It is shorter than in production, so that it expires within a run.
const RESTART_LEASE_MS: u64 = 15_000;

/// Which exceptions a run uses, in addition to its faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exceptions {
    None,
    /// Daemons are stopped on purpose, and extend their leases.
    Extensions,
    /// Also pauses, and the VMs `PINNED` and `REPLACED`. Such a run has no restores and declares no host lost, because
    /// without a deadline both rely on the operator's word that a machine is off.
    All,
    /// Like `Extensions`, and the fenced VMs are moved.
    Moves,
}

impl Exceptions {
    pub(super) fn of(seed: u64, flaw: Option<Flaw>) -> Self {
        match flaw {
            None => [Self::None, Self::None, Self::Extensions, Self::All][Rng::new(seed ^ 0x5eed).pick(4)],
            Some(Flaw::UncommittedExtension | Flaw::ExtensionEndsAtRestart | Flaw::UnconfirmedShortening) => {
                Self::Extensions
            }
            Some(
                Flaw::ArmedWhilePaused
                | Flaw::ArmedAtResume
                | Flaw::HostInfersKeep
                | Flaw::ReplacedWithoutOptIn,
            ) => Self::All,
            Some(Flaw::ReservedEpochExecutes) => Self::Moves,
            Some(_) => Self::None,
        }
    }

    /// The facts that every host reports.
    pub(super) fn facts(self) -> NodeFacts {
        let mut facts = facts(10_000);
        if self != Self::None {
            facts.restart_lease_ms = RESTART_LEASE_MS;
        }
        facts
    }

    pub(super) fn prepare(self, cluster: &mut Cluster, flaw: Option<Flaw>) {
        if self != Self::None {
            cluster.ok(session(1, 1, self.facts()));
        }
        if self == Self::All {
            let with = |policy| {
                let mut spec = spec(100);
                spec.placement.on_partition = policy;
                spec
            };
            let policy = match flaw {
                Some(Flaw::ReplacedWithoutOptIn) => OnPartition::Replace,
                Some(Flaw::HostInfersKeep) => OnPartition::Stop,
                _ => OnPartition::Auto,
            };
            cluster.deploy(PINNED, "a", with(policy));
            cluster.deploy(REPLACED, "a", with(OnPartition::Replace));
        }
    }
}

/// Breaks a rule of `apply` on purpose, after it has applied `command`.
pub(super) fn inject(flaw: Option<Flaw>, command: &Command, state: &mut ClusterState) {
    for node in state.nodes.values_mut() {
        match (flaw, command) {
            (Some(Flaw::ArmedWhilePaused), Command::Fence(FenceCommand::PauseFailover { .. }))
            | (Some(Flaw::ArmedAtResume), Command::Fence(FenceCommand::ResumeFailover { .. }))
                if node.fence == Fence::Disarmed =>
            {
                node.fence = Fence::Armed;
            }
            (Some(Flaw::ExtensionEndsAtRestart), Command::OpenSession { daemon, .. }) => {
                let has_session = node.session.as_ref().is_some_and(|session| session.daemon == *daemon);
                node.extension =
                    node.extension.filter(|extension| !has_session || extension.daemon == *daemon);
            }
            _ => {}
        }
    }
}

impl Model {
    /// Stops a daemon on purpose, or pauses or resumes failover.
    pub(super) fn plan_outage(&mut self, node: usize) {
        if self.exceptions != Exceptions::All || self.rng.one_in(3) {
            let lingers = self.rng.range(SECOND / 2, 4 * SECOND);
            let down = self.rng.spread(25 * SECOND);
            return self.stop_daemon(node, lingers, down);
        }
        let pause = FenceCommand::PauseFailover { server: None };
        let resume = FenceCommand::ResumeFailover { server: None };
        let command = if self.rng.one_in(3) { pause } else { resume };
        self.propose_at(self.now, node, Command::Fence(command));
    }

    /// Lets a daemon request an extended lease for `lingers`, and then stay down for `down`.
    pub(super) fn stop_daemon(&mut self, node: usize, lingers: u64, down: u64) {
        if let Some(daemon) = &mut self.machines[node].daemon {
            daemon.agent.stopping = true;
            self.step(node, lingers, Step::Exit { down });
        }
    }

    /// Whether a machine's lease watchdog lets a later daemon shorten the deadline. The others are of an older release.
    pub(super) const fn can_shorten(node: usize) -> bool {
        node.is_multiple_of(2)
    }

    /// Whether a host starts a VM with this spec outside the reach of its lease watchdog.
    pub(super) fn runs_unfenced(&self, name: &str, spec: &Definition) -> bool {
        spec.keeps_in_partition() || (self.flaw == Some(Flaw::HostInfersKeep) && name == PINNED)
    }

    /// Cuts every link for this long, as a rebooting switch does.
    pub(super) fn cut_all_links(&mut self, us: u64) {
        for from in 0..MACHINES {
            for to in (0..MACHINES).filter(|&to| to != from) {
                self.block(from, to, self.now + us);
            }
        }
    }
}
