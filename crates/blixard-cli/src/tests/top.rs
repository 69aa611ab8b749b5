//! `blixard top`.

use std::path::Path;
use std::time::Duration;

use blixard_api::v1::monitoring_service_server::{MonitoringService, MonitoringServiceServer};
use blixard_api::v1::{self, NodeUsage, UsageSample, VmStatus, VmUsage};
use tokio::net::UnixListener;
use tokio::sync::{oneshot, watch};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response};

use super::daemon::{Daemon, Reply, Script};
use super::{Recorder, Run, blixard_with, environment, screen};
use crate::commands::Command;
use crate::commands::top::{TopArgs, live};
use crate::connect::Target;
use crate::terminal::Terminal;

/// The host `a` runs two VMs of `shop`. The host `b` is down.
#[derive(Clone, Copy)]
pub(super) struct Cluster;

#[tonic::async_trait]
impl MonitoringService for Cluster {
    async fn health(&self, _: Request<v1::ClusterHealthRequest>) -> Reply<v1::ClusterHealth> {
        let subject = Some(v1::problem::Subject::Node("b".into()));
        let summary = "is\n\u{1b}]0;x\u{7}lost".into();
        let command = "blixard node show b".into();
        let problems = vec![v1::Problem { subject, summary, command, ..Default::default() }];
        let health =
            v1::ClusterHealth { problems, problems_total: 1, nodes: 2, nodes_down: 1, ..Default::default() };
        Ok(Response::new(v1::ClusterHealth { vms: 4, vms_healthy: 2, vms_idle: 1, ..health }))
    }

    async fn usage(&self, request: Request<v1::UsageRequest>) -> Reply<v1::UsageResponse> {
        let sample = |cores, mib: u64, sent| UsageSample {
            cpu_cores: Some(cores),
            memory_bytes: Some(mib << 20),
            network_received_bytes_per_second: Some(0),
            network_sent_bytes_per_second: Some(sent),
            ..UsageSample::default()
        };
        let status = VmStatus::Healthy.into();
        let vm = |vm: &str, node: &str, sample| VmUsage {
            vm: vm.into(),
            node: node.into(),
            status,
            sample,
            vcpus: 2,
            memory_mib: 768,
            volumes: Vec::new(),
        };
        let mut vms = vec![
            vm("blog/web", "b", None),
            vm("shop/db", "a", Some(sample(0.12, 700, 10))),
            vm("shop/web", "a", Some(sample(1.5, 301, 1536))),
        ];
        let v1::UsageRequest { nodes, tenant } = request.into_inner();
        if tenant == "agent" {
            let measured = UsageSample {
                guest_memory_used_bytes: Some(57 << 20),
                guest_load: Some(0.5),
                ..sample(0.1, 800, 0)
            };
            let volume = |used_bytes| v1::VolumeUsage {
                volume: "agent/db:data".into(),
                used_bytes,
                available_bytes: 10,
                ..Default::default()
            };
            vms.push(VmUsage {
                volumes: vec![volume(10), volume(90)],
                ..vm("agent/db", "a", Some(measured))
            });
            vms.push(vm("agent/old", "a", Some(sample(0.2, 300, 0))));
        }
        vms.retain(|vm| vm.vm.starts_with(&tenant) && (nodes.is_empty() || nodes.contains(&vm.node)));
        let node = |name: &str, vms| NodeUsage {
            node: name.into(),
            cpus: 8,
            memory_mib: 4096,
            vms,
            ..Default::default()
        };
        let nodes = vec![
            NodeUsage { sample: Some(sample(2.0, 2000, 1546)), ..node("a", 2) },
            NodeUsage { error: "the host is down".into(), ..node("b", 1) },
        ];
        Ok(Response::new(v1::UsageResponse { nodes, vms }))
    }
}

/// Serves [`Cluster`] until `until` has completed, and then closes all connections.
async fn serve(socket: &Path, until: impl Future<Output = ()>) {
    let incoming = UnixListenerStream::new(UnixListener::bind(socket).unwrap());
    let router = tonic::transport::Server::builder().add_service(MonitoringServiceServer::new(Cluster));
    router.serve_with_incoming_shutdown(incoming, until).await.unwrap();
    std::fs::remove_file(socket).unwrap();
}

async fn top(words: &str, terminal: Option<Terminal>) -> Run {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("socket");
    let run = blixard_with(&socket, words, |environment| {
        (environment.out_terminal, environment.interrupt) = (terminal, Box::pin(async {}));
    });
    tokio::select! {
        biased;
        () = serve(&socket, std::future::pending()) => panic!("the daemon stopped"),
        ran = run => ran,
    }
}

fn small_terminal() -> Terminal {
    Terminal { rows: || 8, ..Terminal::new(|| 46, Some("xterm".as_ref()), None) }
}

#[tokio::test]
async fn pipe_gets_one_table_with_the_busiest_first() {
    insta::assert_snapshot!(top("top", None).await, @"
    NAME       STATUS    NODE   CPU      MEMORY        DISK R/W   NET IN/OUT
    shop/web   healthy   a      1.50/2   301/768 MiB   -          0B/1.5K
    shop/db    healthy   a      0.12/2   700/768 MiB   -          0B/10B
    blog/web   healthy   b      -        -             -          -
    --- stderr
    1/2 nodes up, 2/3 VMs healthy, 1 problem: b is lost
    warning: b: the host is down
    --- exit 0
    ");
    insta::assert_snapshot!(top("top nodes", None).await.out, @"
    NAME   VMS   CPU      MEMORY          DISK R/W   NET IN/OUT
    a      2     2.00/8   2000/4096 MiB   -          0B/1.5K
    b      1     -        -               -          -
    ");
}

#[tokio::test]
async fn guest_figures_replace_the_host_memory() {
    insta::assert_snapshot!(top("top --tenant agent -o wide", None).await.out, @"
    NAME        STATUS    NODE   CPU      LOAD   MEMORY        FULL   DISK R/W   NET IN/OUT   HOST MEMORY
    agent/old   healthy   a      0.20/2   -      300/768 MiB   -      -          0B/0B        300 MiB
    agent/db    healthy   a      0.10/2   0.50   57/768 MiB    90%    -          0B/0B        800 MiB
    ");
}

#[tokio::test]
async fn flags_sort_and_filter_the_rows() {
    for (flags, names) in [
        ("--sort memory", "shop/db shop/web blog/web "),
        ("--sort network", "shop/web shop/db blog/web "),
        ("--tenant agent --sort memory", "agent/old agent/db "),
        ("--tenant agent --sort full", "agent/db agent/old "),
        ("--sort name", "blog/web shop/db shop/web "),
        ("--node b", "blog/web "),
        ("nodes --tenant blog", "b "),
    ] {
        assert_eq!(top(&format!("top -q {flags}"), None).await.out.replace('\n', " "), names, "{flags}");
    }
}

#[tokio::test]
async fn json_has_null_for_missing_measurements() {
    let json = top("top --json", None).await.json();
    assert_eq!(json["vms"][0]["memoryUsedBytes"], 301 << 20);
    assert_eq!(json["vms"][2].get("cpuCores"), Some(&serde_json::Value::Null));
    assert_eq!(json["nodes"][1]["error"], "the host is down");
    assert_eq!(json["health"]["problems"][0]["node"], "b");
}

#[tokio::test]
async fn terminal_is_live_unless_one_result_is_requested() {
    for (flag, is_live) in
        [("", true), ("--once", false), ("--json", false), ("-q", false), ("-o wide", false)]
    {
        let ran = top(&format!("top {flag}"), Some(small_terminal())).await;
        assert_eq!((ran.code, ran.out.is_empty()), (0, is_live), "{ran}");
    }
}

#[tokio::test]
async fn live_table_fits_and_survives_a_daemon_restart() {
    let (dir, terminal) = (tempfile::tempdir().unwrap(), small_terminal());
    let socket = dir.path().join("socket");
    let ((sender, output), (interrupt, interrupted)) = (watch::channel(String::new()), oneshot::channel());
    let shown = || screen::replay(&output.borrow(), terminal);
    let until = async |text: &str| {
        output.clone().wait_for(|output| screen::replay(output, terminal).contains(text)).await.unwrap();
    };
    let daemon = async {
        serve(&socket, until("2 of 3 shown")).await;
        until("retrying").await;
        insta::assert_snapshot!(shown(), @"
        1/2 nodes up, 2/3 VMs healthy, 1 problem: b is
        warning: retrying; last update at 2025-11-24T0
        warning: b: the host is down

        NAME      STATUS   NODE  CPU     MEMORY
        shop/web  healthy  a     1.50/2  301/768 MiB
        1 of 3 shown; press Ctrl-C to quit
        ");
        serve(&socket, until("2 of 3 shown")).await;
        interrupt.send(()).unwrap();
    };
    let client = async {
        let (mut out, mut err) = (Recorder(sender), Vec::new());
        let mut environment = environment(&mut out, &mut err);
        environment.interrupt = Box::pin(async { interrupted.await.unwrap() });
        let cli = crate::usage::parse(&["blixard".into(), "top".into()], None).unwrap();
        let Command::Top(args) = cli.command else { panic!() };
        let args = TopArgs { interval: Duration::ZERO, ..args };
        live(&Target::Socket(socket.clone()), &args, terminal, &mut environment).await.unwrap();
    };
    tokio::join!(biased; daemon, client);
    assert_eq!(shown(), "");
}

#[tokio::test]
async fn q_quits_the_live_table() {
    let daemon = Daemon::start(Script { monitoring: Some(Cluster), ..Script::default() });
    let run = daemon.adjusted("top", |environment| {
        (environment.out_terminal, environment.input_is_terminal) = (Some(small_terminal()), true);
        environment.input = Box::new(&b"xq"[..]);
    });
    assert_eq!(tokio::time::timeout(Duration::from_secs(30), run).await.unwrap().code, 0);
}

#[tokio::test]
async fn status_and_node_list_name_the_problems() {
    let state = v1::NodeState::Draining.into();
    let nodes = vec![v1::Node { name: "b".into(), state, ..Default::default() }];
    let nodes = v1::ListNodesResponse { nodes, ..Default::default() };
    let daemon = Daemon::start(Script { monitoring: Some(Cluster), nodes, ..Script::default() });
    let status = daemon.blixard("status").await.out;
    assert!(status.contains("(1 drained)"), "{status}");
    assert!(
        status.ends_with("Problems:     1\n  warning: b is lost\n    $ blixard node show b\n"),
        "{status}"
    );
    let json = daemon.blixard("status --json").await.json();
    assert_eq!((&json["problems"][0]["node"], &json["nodesByState"]["draining"]), (&"b".into(), &1.into()));
    let listed = daemon.blixard("node list").await;
    assert!(listed.out.contains("b      drained") && listed.err == "warning: b is lost\n", "{listed}");
}
