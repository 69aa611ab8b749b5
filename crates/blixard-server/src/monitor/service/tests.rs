//! Tests of the health summary and the lists, on a cluster with the server n1 and the hosts n2 and n3.

mod console;
mod findings;
mod groups;
mod hosts;

use blixard_api::v1::Problem;
use blixard_core::model::command::{Command, FenceCommand};
use blixard_core::model::{
    Cause, ClusterState, DeploymentEnd, DeploymentResult, Desired, Failure, HealthStatus, Pause, Presence,
    VmReport,
};
use blixard_core::problems::{FAILURE_SHOWN_MS, Observation};
use blixard_core::scheduler;
use blixard_core::time::UnixMillis;
use blixard_model::{Epoch, GenerationNumber, NodeId, Revision};
use tonic::Code;

use super::*;
use crate::fencing::leader::tests::bench::{Bench, daemon};
use crate::tests::grants;

const FIRST: GenerationNumber = GenerationNumber(1);

fn healthy() -> VmReport {
    VmReport::Running { generation: FIRST, health: HealthStatus::Healthy }
}

fn unhealthy(reason: &str) -> VmReport {
    VmReport::Running { generation: FIRST, health: HealthStatus::Unhealthy { reason: reason.into() } }
}

/// A second host gets VMs only once the first one enforces its lease.
fn cluster() -> Bench {
    let bench = Bench::elected(None);
    let held = bench.server.state.read(|state| state.fencing.since).unwrap();
    bench.log.append(Command::Fence(FenceCommand::FenceArmed { node: NodeId(2), daemon: daemon(2), held }));
    bench
}

fn run(bench: &Bench, name: &str, host: u64, report: VmReport) {
    let mut spec = blixard_model::Definition::minimal(1, 32);
    spec.resources.overhead_mib = 0;
    let vm = bench.deployed_with(name, spec);
    let node = NodeId(host);
    let epoch = Epoch(1);
    bench.log.append(Command::Place { vm: vm.clone(), node, epoch });
    for report in [VmReport::Starting { generation: FIRST }, report] {
        let sequence = bench.server.state.read(|state| state.applied.index);
        let vm = vm.clone();
        bench.log.append(Command::Report { node, daemon: daemon(host), sequence, vm, epoch, report });
    }
}

fn two_tenants() -> Bench {
    let bench = cluster();
    run(&bench, "blog/web", 2, healthy());
    run(&bench, "shop/db", 3, healthy());
    bench
}

fn shop_viewer() -> Caller {
    Caller::unaudited(None, grants("shop", TenantRole::Viewer))
}

/// The health without measurements and without a leader.
fn health_of(view: &ClusterView<'_>) -> ClusterHealth {
    health::health(view, &[].into(), None, ClusterHealthRequest::default())
}

/// The inputs of a view, which a test may change.
struct Inputs {
    state: ClusterState,
    caller: Caller,
    observed: Observation,
    raft: blixard_core::ports::consensus::RaftStatus,
    now: UnixMillis,
}

impl Inputs {
    fn of(bench: &Bench) -> Self {
        let state = bench.server.state.read(Clone::clone);
        let raft = bench.server.log.raft_status();
        Self {
            state,
            caller: Caller::unrestricted(),
            observed: Observation::default(),
            raft,
            now: UnixMillis(1),
        }
    }

    fn view(&self) -> ClusterView<'_> {
        let Self { state, caller, observed, now, .. } = self;
        ClusterView {
            state,
            grants: caller.grants(),
            observed,
            waiting: scheduler::plan(state, *now).waiting,
            now: *now,
        }
    }

    fn problems(&self) -> Vec<String> {
        let line = |problem: &Problem| {
            format!("{:?} {:.40} ({})", problem.severity(), problem.summary, problem.command)
        };
        health_of(&self.view()).problems.iter().map(line).collect()
    }

    /// Each node as `NAME:VM,VM`.
    fn overview(&self, search: &str) -> Vec<String> {
        let request = OverviewRequest { search: search.to_owned(), ..Default::default() };
        let nodes =
            overview::nodes(&self.view(), &self.raft, &self.caller, &request).unwrap().nodes.into_iter();
        let names =
            |vms: Vec<blixard_api::v1::VmSummary>| vms.into_iter().map(|vm| vm.vm).collect::<Vec<_>>();
        nodes.map(|row| format!("{}:{}", row.node.unwrap().name, names(row.vms).join(","))).collect()
    }

    fn search(&self, search: &str, node: &str) -> Result<Vec<String>, Code> {
        let request =
            SearchVmsRequest { search: search.to_owned(), node: node.to_owned(), ..Default::default() };
        let found = overview::vms(&self.view(), &request).map_err(|status| status.code())?;
        Ok(found.vms.into_iter().map(|vm| vm.vm).collect())
    }
}

#[tokio::test]
async fn totals_leave_out_down_hosts() {
    let bench = two_tenants();
    bench.log.append(Command::SetDesired { vm: bench.deployed("shop/old", 64), desired: Desired::Stopped });
    let mut inputs = Inputs::of(&bench);
    let totals = |inputs: &Inputs| {
        let health = health_of(&inputs.view());
        let memory = health.memory_mib.unwrap();
        [
            health.nodes_down,
            health.vms,
            health.vms_healthy,
            health.vms_idle,
            memory.allocated,
            memory.capacity,
        ]
    };
    assert_eq!((totals(&inputs), inputs.problems()), ([0, 3, 2, 1, 64, 2000], Vec::new()));
    inputs.observed.silent.insert(NodeId(2));
    assert_eq!(totals(&inputs), [1, 3, 1, 1, 64, 2000]);
    inputs.state.nodes.get_mut(&NodeId(3)).unwrap().presence = Presence::Lost;
    assert_eq!(totals(&inputs), [2, 3, 0, 1, 32, 1000]);
}

#[tokio::test]
async fn problems_are_ordered_by_severity_then_cause() {
    let bench = two_tenants();
    run(&bench, "shop/api", 3, unhealthy("timeout"));
    let failed = VmReport::Failed { generation: FIRST, reason: "exited with status 3".into() };
    run(&bench, "shop/mail", 3, failed);
    bench.deployed("shop/huge", 5000);
    bench.deployed("shop/about-to-be-placed", 64);
    let mut inputs = Inputs::of(&bench);
    inputs.observed = Observation {
        silent: [NodeId(2)].into(),
        free_bytes: [(NodeId(1), 2 << 30)].into(),
        ..Observation::default()
    };
    inputs.state.pause =
        Some(Pause { since: Revision(1), by_operator: true, for_servers: [].into(), unconfirmed: [].into() });
    insta::assert_snapshot!(inputs.problems().join("\n"), @"
    Critical does not respond (blixard node show n2)
    Critical has failed: exited with status 3 (attemp (blixard vm show shop/mail)
    Warning failover is paused by an operator, so th (blixard cluster failover resume)
    Warning has only 2048 MiB free on the disk of it (blixard gc --node n1 --only-blixard)
    Warning is unhealthy: timeout (blixard vm show shop/api)
    Warning cannot be placed: no eligible node: n1:  (blixard vm explain shop/huge)
    ");
}

#[tokio::test]
async fn failed_deployment_is_a_problem_while_latest_and_recent() {
    let mut inputs = Inputs::of(&two_tenants());
    for record in inputs.state.rollouts.deployments.values_mut() {
        let vm = record.vms().next().unwrap().clone();
        record.failure = Some(Failure::Vm { vm, cause: Cause::Reported("crashed".to_owned()) });
        record.end = Some(DeploymentEnd { at: inputs.now, result: DeploymentResult::Failed });
    }
    assert_eq!(inputs.problems(), ["Warning has failed: shop/db: crashed (blixard deployment show 2)"]);
    inputs.now.0 += FAILURE_SHOWN_MS;
    assert_eq!(inputs.problems(), [""; 0]);
}

#[tokio::test]
async fn paused_deployment_is_a_problem_of_its_tenants() {
    let mut inputs = Inputs::of(&two_tenants());
    let record = inputs.state.rollouts.deployments.get_mut(&1).unwrap();
    (record.paused, record.end) = (true, None);
    assert_eq!(inputs.problems(), ["Warning is paused (blixard deployment resume 1)"]);
    inputs.caller = shop_viewer();
    assert_eq!(inputs.problems(), [""; 0]);
}

#[tokio::test]
async fn tenant_can_neither_see_nor_search_other_tenants() {
    let bench = two_tenants();
    run(&bench, "blog/db", 2, unhealthy("timeout"));
    run(&bench, "shop/web", 3, unhealthy("blog/web"));
    let inputs = Inputs { caller: shop_viewer(), ..Inputs::of(&bench) };
    assert_eq!(inputs.problems(), ["Warning is unhealthy: (another tenant) (blixard vm show shop/web)"]);
    assert_eq!(inputs.overview(""), ["n3:shop/web,shop/db", "n1:", "n2:"]);
    assert!(inputs.overview("blog").is_empty() && inputs.search("blog", "").unwrap().is_empty());
    let request =
        RecentEventsRequest { search: "blog".to_owned(), vm: "shop/web".to_owned(), ..Default::default() };
    let total = |caller| events::recent(&inputs.state, &caller, &request).unwrap().total;
    assert_eq!([Caller::unrestricted(), shop_viewer()].map(total), [1, 0]);
}

#[tokio::test]
async fn searches_match_names_labels_and_statuses() {
    let bench = two_tenants();
    run(&bench, "shop/web", 3, unhealthy("timeout"));
    let mut inputs = Inputs::of(&bench);
    let session = inputs.state.nodes.get_mut(&NodeId(3)).unwrap().session.as_mut().unwrap();
    session.facts.policy.labels.insert("zone".to_owned(), "West".to_owned());
    assert_eq!(inputs.overview("zone=w"), ["n3:shop/web,shop/db"]);
    assert_eq!(inputs.overview(" WEB "), ["n3:shop/web", "n2:blog/web"]);
    assert_eq!(inputs.search("Healthy", "").unwrap(), ["blog/web", "shop/db"]);
    assert_eq!(inputs.search("", "n3").unwrap(), ["shop/web", "shop/db"]);
    assert_eq!(inputs.search("", "n9"), Err(Code::NotFound));
    assert_eq!(inputs.search(&"x".repeat(513), ""), Err(Code::InvalidArgument));
    inputs.observed.silent.insert(NodeId(2));
    assert_eq!(inputs.overview("web"), ["n2:blog/web", "n3:shop/web"]);
}

#[tokio::test]
async fn responses_are_bounded_and_report_totals() {
    let bench = cluster();
    for number in 0..60 {
        run(&bench, &format!("app-{number}"), 2 + number % 2, unhealthy(&"é".repeat(400)));
    }
    let inputs = Inputs::of(&bench);
    let health = health_of(&inputs.view());
    assert_eq!((health.problems.len(), health.problems_total), (50, 60));
    let all = health::health(&inputs.view(), &[].into(), None, ClusterHealthRequest { all_problems: true });
    assert_eq!(all.problems.len(), 60);
    let request = OverviewRequest { offset: 1, limit: 1, ..Default::default() };
    let second = overview::nodes(&inputs.view(), &inputs.raft, &inputs.caller, &request).unwrap();
    let [node] = &second.nodes[..] else { panic!("{second:?}") };
    assert_eq!((second.total, node.vms.len(), node.vms_total), (3, 24, 30));
    assert_eq!((node.vms[0].node.as_str(), node.vms[0].reason.chars().count()), ("n3", 321));
    let size = |(offset, limit)| page(vec![0; 600], offset, limit).count();
    assert_eq!([(0, 0), (0, u32::MAX), (590, 50), (u64::MAX, 1)].map(size), [50, 500, 10, 0]);
}

#[tokio::test]
async fn events_of_a_node_are_listed_newest_first() {
    let inputs = Inputs::of(&two_tenants());
    let request = RecentEventsRequest { node: "n3".to_owned(), ..Default::default() };
    let events = events::recent(&inputs.state, &inputs.caller, &request).unwrap().events;
    let kinds: Vec<_> = events.iter().map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["placed", "session-opened", "node-registered"]);
}
