//! Reports the progress of a deployment's VMs until each reaches a final stage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_api::v1::deploy_event::{Addresses, Event, Finished};
use blixard_api::v1::{DeployEvent, UnlistedVm};
use blixard_core::access::redact::redact;
use blixard_core::access::state::Grants;
use blixard_core::deploy::progress::{Stage, after_rollback, rollback_of, stages};
use blixard_core::deploy::remainder;
use blixard_core::model::command::{DeployedVm, VmChange};
use blixard_core::model::{ClusterState, Vm};
use blixard_core::scheduler;
use blixard_core::time::BootMillis;
use blixard_core::vm::state::pending::WaitingOn;
use blixard_model::VmId;
use futures_util::StreamExt as _;
use tonic::Status;

use super::events::{Events, emit, emit_messages, emit_unlisted, send};
use super::unresponsive_hosts::{StageSince, UnresponsiveHosts};
use crate::{ConsoleAccess, Server};

/// How long a VM may wait to be placed on a host before the deployment is reported as failed. Only the caller stops
/// waiting: the VM stays in the state and is placed when there is capacity.
const PLACEMENT_TIMEOUT_MS: u64 = 10_000;
/// How long a VM may wait for a host, instead of `PLACEMENT_TIMEOUT_MS`, while other VMs are stopping and freeing
/// capacity. A VM has 30 s to shut down by default. This also bounds the wait if the stopping VM's host is dead.
const CAPACITY_TIMEOUT_MS: u64 = 120_000;

/// How long a finished deployment waits for the leader to record its result.
const RESULT_TIMEOUT_MS: u64 = 5000;

/// How often a deployment's timeouts are checked while the cluster state does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// For how many failed VMs the console lines are fetched together.
const CONSOLES_AT_ONCE: usize = 16;

/// When each VM of a deployment started waiting, for the deployment's timeouts.
#[derive(Default)]
struct Waiting {
    /// The VMs that wait to be placed on a host, and since when.
    unplaced: BTreeMap<VmId, BootMillis>,
    /// The rollout stage of each VM that waits for its host's next status report, and when the stage was reached.
    still: StageSince,
}

pub(crate) async fn follow(
    server: &Server,
    access: &dyn ConsoleAccess,
    grants: &Grants,
    vms: &[DeployedVm],
    events: &Events,
) -> Result<(), Status> {
    let hosts = UnresponsiveHosts::default();
    let followed = async {
        let good = until_final(server, access, vms, &hosts, events).await?;
        emit_unlisted(events, server.state.read(|state| kept_after_failure(state, vms))).await;
        emit_messages(events, server.state.read(|state| remaining_differences(state, grants, vms))).await;
        if good {
            super::domains::report(server, vms, events).await;
        }
        super::serving::report(server, access, vms, events).await;
        emit_addresses(server, vms, events).await;
        emit(events, Event::Finished(Finished { good })).await;
        Ok(())
    };
    tokio::select! {
        biased;
        ended = followed => ended,
        error = server.quorum_lost() => Err(error),
        () = hosts.watch(server, vms, events) => Err(Status::cancelled("the caller disconnected")),
    }
}

async fn emit_addresses(server: &Server, vms: &[DeployedVm], events: &Events) {
    let vms: Vec<_> = server.state.read(|state| {
        vms.iter().filter_map(|deployed| blixard_convert::address_view(state, &deployed.vm)).collect()
    });
    if !vms.is_empty() {
        emit(events, Event::Addresses(Addresses { vms })).await;
    }
}

/// Returns whether every VM has succeeded.
async fn until_final(
    server: &Server,
    access: &dyn ConsoleAccess,
    vms: &[DeployedVm],
    hosts: &UnresponsiveHosts,
    events: &Events,
) -> Result<bool, Status> {
    let mut changes = server.state.changes();
    let mut sent: BTreeMap<VmId, DeployEvent> = BTreeMap::new();
    let mut since = Waiting::default();
    let mut rolled_back = BTreeSet::new();
    let mut final_since = None;
    loop {
        changes.mark_unchanged();
        let now = server.clock.boot();
        let (stages, is_due) = current(server, vms, now, hosts, &mut since);
        emit_messages(events, new_rollbacks(server, vms, &mut rolled_back)).await;
        let mut changed = Vec::new();
        for (vm, _, event) in &stages {
            if sent.get(vm) != Some(event) {
                changed.push(with_console(server, access, vm, event.clone()));
                sent.insert(vm.clone(), event.clone());
            }
        }
        let mut changed = futures_util::stream::iter(changed).buffered(CONSOLES_AT_ONCE);
        while let Some(event) = changed.next().await {
            send(events, event).await;
        }
        let is_final = stages.iter().all(|(_, stage, _)| stage.is_final());
        final_since = if is_final { final_since.or(Some(now)) } else { None };
        // The leader is about to record the result, which may start a revert.
        if final_since.is_some_and(|since| !is_due || now.since(since) >= RESULT_TIMEOUT_MS) {
            return Ok(stages.iter().all(|(_, stage, _)| stage.is_good()));
        }
        if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await {
            return Err(blixard_api::restart::stopping("this server has stopped"));
        }
    }
}

async fn with_console(
    server: &Server,
    access: &dyn ConsoleAccess,
    vm: &VmId,
    mut event: DeployEvent,
) -> DeployEvent {
    if let Some(Event::Stage(reached)) = &mut event.event {
        reached.detail = server.with_console(access, vm.tenant(), std::mem::take(&mut reached.detail)).await;
    }
    event
}

/// Returns a message for each VM that is being rolled back and is not in `announced` yet, and adds the VM to that set.
/// Later progress reports for such a VM describe the generation that it rolls back to.
fn new_rollbacks(server: &Server, vms: &[DeployedVm], announced: &mut BTreeSet<VmId>) -> Vec<String> {
    server.state.read(|state| {
        let describe = |deployed: &DeployedVm| {
            let (_, target) = rollback_of(state, deployed)?;
            let DeployedVm { vm, generation, .. } = deployed;
            announced.insert(vm.clone()).then(|| {
                format!("{vm}: generation {generation} did not become healthy; rolling back to generation {target}")
            })
        };
        vms.iter().filter_map(describe).collect()
    })
}

/// Also returns whether the leader has a step to take in a deployment of these VMs.
fn current(
    server: &Server,
    vms: &[DeployedVm],
    now: BootMillis,
    hosts: &UnresponsiveHosts,
    since: &mut Waiting,
) -> (Vec<(VmId, Stage, DeployEvent)>, bool) {
    let wall = server.clock.wall();
    server.state.read(|state| {
        // Running the scheduler over the whole cluster blocks log entries and lease renewals, so run it only if a VM
        // has no host.
        let is_unplaced = |vm: &Vm| vm.wanted() && vm.run.host().is_none();
        let instance =
            |id: &VmId| state.successor(id).map(|(_, second)| second).or_else(|| state.vms.get(id));
        let returning = |id: &VmId| state.returning_vm(id).map(|(_, old)| old);
        let some_wait = vms.iter().any(|deployed| {
            instance(&deployed.vm).into_iter().chain(returning(&deployed.vm)).any(is_unplaced)
        });
        let waiting = if some_wait { scheduler::plan(state, wall).waiting } else { BTreeMap::new() };
        // A VM that is stopping or being replaced may free capacity.
        let is_leaving = |vm: &Vm| {
            let is_replaced = vm.run.generation().is_some_and(|runs| runs != vm.target);
            vm.run.host().is_some() && (is_replaced || !vm.should_keep_placement())
        };
        let frees_capacity = some_wait
            && (!state.rollouts.handovers.is_empty()
                || state.rollouts.surges.len() > 1
                || state.vms.values().any(is_leaving));
        // After a recovery, no VM is placed for a fixed period (the quarantine). That period ends by itself, so the
        // placement timeout starts after it.
        if state.fencing.quarantine == blixard_core::model::Quarantine::Waiting {
            since.unplaced.clear();
        }
        let wait_limit = if frees_capacity { CAPACITY_TIMEOUT_MS } else { PLACEMENT_TIMEOUT_MS };
        let rollout = blixard_core::rollout::frozen::plan(state, wall);
        let is_due =
            !rollout.actions.is_empty() && vms.iter().any(|deployed| state.open_step(&deployed.vm).is_some());
        let stages = stages(state, vms, &waiting, &rollout.waiting);
        let mut reached = Vec::with_capacity(stages.len());
        for (deployed, (vm, stage)) in vms.iter().zip(stages) {
            let was_final = stage.is_final();
            let stage = fail_on_timeout(&vm, stage, now, wait_limit, &mut since.unplaced);
            let stage = hosts.fail_on_timeout(state, &vm, stage, now, &mut since.still);
            // If the VM timed out while it was being rolled back, its failure message must mention the rollback too.
            let stage = if was_final { stage } else { after_rollback(state, deployed, stage) };
            let event = blixard_convert::stage_reached(state, &vm, &stage);
            reached.push((vm, stage, event));
        }
        (reached, is_due)
    })
}

/// Reports a VM's rollout as failed once the VM has waited longer than the timeout to be placed on a host.
fn fail_on_timeout(
    vm: &VmId,
    stage: Stage,
    now: BootMillis,
    wait_limit: u64,
    unplaced_since: &mut BTreeMap<VmId, BootMillis>,
) -> Stage {
    let Stage::Placing(waiting) = stage else {
        unplaced_since.remove(vm);
        return stage;
    };
    let since = *unplaced_since.entry(vm.clone()).or_insert(now);
    match waiting {
        // An operation takes as long as its data needs.
        Some(WaitingOn::Operation { .. } | WaitingOn::Blocked { needs_operator: false, .. }) => {
            unplaced_since.remove(vm);
            Stage::Placing(waiting)
        }
        Some(waiting) if now.since(since) >= wait_limit => Stage::Failed(waiting.to_string()),
        waiting => Stage::Placing(waiting),
    }
}

/// What the VMs have kept or not got back, if their latest deployment has failed or is a rollback.
fn remaining_differences(state: &ClusterState, grants: &Grants, vms: &[DeployedVm]) -> Vec<String> {
    let changed = vms.iter().filter(|deployed| deployed.change != VmChange::Unchanged);
    let latest =
        changed.filter_map(|deployed| state.latest_step(&deployed.vm)).max_by_key(|(number, ..)| *number);
    let notes = latest.into_iter().flat_map(|(number, record, _)| remainder::notes(state, number, record));
    notes
        .filter(|note| vms.iter().any(|deployed| deployed.vm.tenant() == note.vm.tenant()))
        .map(|note| redact(state, grants, &note.to_string()))
        .collect()
}

/// The reports for the VMs that the latest deployments of `vms` would have deleted if they had succeeded.
fn kept_after_failure(state: &ClusterState, vms: &[DeployedVm]) -> Vec<UnlistedVm> {
    let changed = || vms.iter().filter(|deployed| deployed.change != VmChange::Unchanged);
    let mut records = state.rollouts.deployments.values().rev();
    let record = records.find(|record| changed().any(|deployed| record.steps.contains_key(&deployed.vm)));
    let kept = |vm: &VmId| {
        let detail = "the deployment failed, so it keeps running".to_owned();
        UnlistedVm { vm: vm.to_string(), detail, kept: true, ..UnlistedVm::default() }
    };
    record.into_iter().flat_map(|record| &record.kept).map(kept).collect()
}

#[cfg(test)]
mod tests {
    use blixard_api::v1;
    use blixard_core::model::Desired;
    use blixard_core::model::command::{Command, MembershipCommand, VmChange};
    use blixard_core::ports::consensus::LinearizeError;
    use blixard_model::definition::{Identity, Network, Port, Protocol};
    use blixard_model::{Definition, GenerationNumber, NodeId};
    use tokio::sync::mpsc;

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, OPEN};
    use crate::tests::NoHosts;

    static ADMIN: Grants = Grants { admin: true, roles: BTreeMap::new() };

    /// Places a VM on a host that never reports on it.
    fn placed(bench: &Bench) -> DeployedVm {
        let vm = bench.deployed_on(OPEN);
        DeployedVm { vm, generation: GenerationNumber(1), change: VmChange::Added }
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_are_sent_before_the_result() {
        let bench = Bench::elected(None);
        let spec = Definition {
            identity: Some(Identity::default()),
            network: Some(Network::default()),
            ports: [("http".to_owned(), Port::new(80, Some(8080), Protocol::Tcp))].into(),
            ..Definition::minimal(1, 64)
        };
        let vms = [bench.deployed_with("shop/web", spec), bench.deployed("plain", 64)].map(|vm| {
            bench.log.append(Command::SetDesired { vm: vm.clone(), desired: Desired::Stopped });
            DeployedVm { vm, generation: GenerationNumber(1), change: VmChange::Added }
        });
        let (events, mut received) = mpsc::channel(8);
        follow(&bench.server, &NoHosts, &ADMIN, &vms, &events).await.unwrap();
        let sent: Vec<_> = std::iter::from_fn(|| received.try_recv().ok()?.event).collect();
        let [.., Event::Addresses(addresses), Event::Finished(_)] = &sent[..] else { panic!("{sent:?}") };
        let [web] = &addresses.vms[..] else { panic!("{addresses:?}") };
        assert_eq!((web.address.as_str(), web.dns_name.as_str()), ("10.213.0.2", "web.shop.internal"));
        assert_eq!(web.ports[0].publish, Some(8080));
    }

    #[tokio::test(start_paused = true)]
    async fn following_fails_when_server_loses_quorum() {
        let bench = Bench::elected(None);
        let vms = [placed(&bench)];
        let (events, _receiver) = mpsc::channel(8);
        let quorum_lost = async {
            bench.pass(20_000).await;
            bench.elsewhere.end_round(Err(LinearizeError::NoQuorum)).await;
        };
        let (ended, ()) = tokio::join!(follow(&bench.server, &NoHosts, &ADMIN, &vms, &events), quorum_lost);
        assert_eq!(ended.unwrap_err().code(), tonic::Code::Unavailable);
    }

    #[tokio::test(start_paused = true)]
    async fn vm_on_unresponsive_unfenced_host_fails_with_hint() {
        let bench = Bench::elected(None);
        let vms = [placed(&bench)];
        let address = "n2:7440".parse().unwrap();
        bench.log.append(Command::Membership(MembershipCommand::SetAddress { node: NodeId(OPEN), address }));
        let (events, mut reached) = mpsc::channel(8);
        let (ended, ()) =
            tokio::join!(follow(&bench.server, &NoHosts, &ADMIN, &vms, &events), bench.pass(150_000));
        ended.unwrap();
        drop(events);
        let sent: Vec<_> = std::iter::from_fn(|| reached.try_recv().ok()?.event).collect();
        let [Event::Stage(starts), Event::Message(silent), Event::Stage(failed), Event::Finished(end)] =
            &sent[..]
        else {
            panic!("{sent:?}")
        };
        assert_eq!((starts.stage(), starts.node.as_str()), (v1::Stage::Starting, "n2"));
        assert_eq!(silent.text, "n2 has not responded for 30 s");
        assert_eq!((failed.stage(), end.good), (v1::Stage::Failed, false));
        assert!(failed.detail.contains("`blixard node lost n2 --confirm`"), "{}", failed.detail);
    }

    #[tokio::test(start_paused = true)]
    async fn placement_waits_while_other_vms_free_capacity() {
        let bench = Bench::elected(None);
        let stops = Command::SetDesired { vm: bench.deployed_on(OPEN), desired: Desired::Stopped };
        bench.log.append(stops);
        let vm = bench.deployed("huge", 1 << 20);
        let vms = [DeployedVm { vm, generation: GenerationNumber(1), change: VmChange::Added }];
        let (events, mut reached) = mpsc::channel(8);
        let later = async {
            bench.pass(100_000).await;
            let Some(DeployEvent { event: Some(Event::Stage(waits)) }) = reached.recv().await else {
                panic!()
            };
            assert_eq!((waits.stage(), reached.is_empty()), (v1::Stage::Placing, true));
            bench.pass(30_000).await;
        };
        let (ended, ()) = tokio::join!(follow(&bench.server, &NoHosts, &ADMIN, &vms, &events), later);
        ended.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn host_without_address_is_not_reported_unresponsive() {
        let bench = Bench::elected(None);
        let vms = [placed(&bench)];
        let (events, mut reached) = mpsc::channel(8);
        tokio::select! {
            ended = follow(&bench.server, &NoHosts, &ADMIN, &vms, &events) => panic!("{ended:?}"),
            () = bench.pass(150_000) => {}
        }
        drop(events);
        let Some(DeployEvent { event: Some(Event::Stage(starts)) }) = reached.recv().await else { panic!() };
        assert_eq!(starts.stage(), v1::Stage::Starting);
        assert_eq!(reached.recv().await, None);
    }
}
