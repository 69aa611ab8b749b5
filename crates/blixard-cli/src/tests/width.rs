//! Colours and widths on a terminal of 80 columns.

use blixard_api::v1::{self, DeploymentKind, DeploymentStatus, GenerationOutcome, VmStatus};

use super::daemon::{Daemon, Script};
use super::vm::shop;
use super::{NOW_MS, Run};
use crate::commands::Command;
use crate::commands::top::report::{Top, text};
use crate::output::Out;
use crate::terminal::Terminal;

const TERMINAL: Terminal = Terminal { columns: || 80, rows: || 24, colour: false, can_redraw: true };

fn long(letter: &str) -> String {
    letter.repeat(61) + "-7"
}

fn vm_name() -> String {
    format!("{}/{}", long("t"), long("v"))
}

fn script() -> Script {
    let (at_ms, commit) = (NOW_MS - 90_000_000, "ab".repeat(20));
    let generation = |number, outcome: GenerationOutcome| v1::Generation {
        number,
        at_ms,
        by: long("u"),
        outcome: outcome.into(),
        deployment_number: number + 10,
        commit: commit.clone(),
        ..super::vm::generation(number)
    };
    let vm = v1::Vm {
        vm: vm_name(),
        status: VmStatus::Unhealthy.into(),
        node: long("n"),
        generation: 1,
        running_generation: Some(1),
        reason: "x ".repeat(100),
        address: "10.213.200.200".to_owned(),
        generations: vec![
            generation(1, GenerationOutcome::Healthy),
            generation(2, GenerationOutcome::Failed),
        ],
        ..Default::default()
    };
    let record = v1::DeploymentRecord {
        number: 12,
        kind: DeploymentKind::Deploy.into(),
        status: DeploymentStatus::Succeeded.into(),
        source: format!("git+https://example.org/{}", long("s")),
        by: long("u"),
        started_at_ms: at_ms,
        commit,
        ..Default::default()
    };
    let nodes = v1::ListNodesResponse {
        nodes: vec![v1::Node { name: long("n"), ..Default::default() }],
        ..Default::default()
    };
    let volumes = vec![v1::Volume {
        volume: vm_name() + ":data",
        node: long("n"),
        image: long("i"),
        ..Default::default()
    }];
    Script { vms: vec![vm], deployments: vec![record], nodes, volumes, ..Script::default() }
}

#[tokio::test]
async fn lists_fit_and_keep_their_figures() {
    let daemon = Daemon::start(script());
    let mut screen = String::new();
    for words in ["ps", "deployment list", &format!("vm history {}", vm_name()), "node list", "volume list"] {
        screen += &daemon.adjusted(words, |environment| environment.out_terminal = Some(TERMINAL)).await.out;
    }
    assert!(screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
    insta::assert_snapshot!(screen, @"
    NAME              STATUS     NODE      GENERATION  UPTIME  ADDRESS         PORTS
    ttttttt…vvvvvv-7  unhealthy  nnn…nn-7  1           -       10.213.200.200  -
      x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x x…
    NUMBER  KIND    STATUS     VMS  STARTED   BY             COMMIT    SOURCE
    12      deploy  succeeded  0/0  1d1h ago  uuuuuu…uuuu-7  abababab  git+ht…ssss-7
    GENERATION  STATE    DEPLOYED  BY                  DEPLOYMENT  OUTCOME  COMMIT
    2           -        1d1h ago  uuuuuuuu…uuuuuuu-7  12          failed   abababab
    1           running  1d1h ago  uuuuuuuu…uuuuuuu-7  11          healthy  abababab
    NAME                          STATE    ROLES  VMS  VCPUS  MEMORY   DISK     SEEN
    nnnnnnnnnnnnn…nnnnnnnnnnnn-7  unknown         0    0/-    0/- MiB  0/- MiB  -
    VOLUME                                          NODE      SIZE   STATE    USE
    tttttttttttttttttttttt…vvvvvvvvvvvvvvvv-7:data  nnn…nn-7  0 MiB  unknown  unused
      iiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiiii-7
    ");
}

#[test]
fn top_keeps_every_figure() {
    let sample = v1::UsageSample {
        cpu_cores: Some(1.5),
        memory_bytes: Some(301 << 20),
        disk_read_bytes_per_second: Some(0),
        disk_written_bytes_per_second: Some(4096),
        network_received_bytes_per_second: Some(1 << 20),
        network_sent_bytes_per_second: Some(1536),
        ..Default::default()
    };
    let (status, sample) = (VmStatus::Healthy.into(), Some(sample));
    let vms = vec![v1::VmUsage {
        vm: vm_name(),
        node: long("n"),
        status,
        sample,
        vcpus: 2,
        memory_mib: 768,
        volumes: Vec::new(),
    }];
    let Command::Top(args) = crate::usage::parse(&["blixard".into(), "top".into()], None).unwrap().command
    else {
        panic!()
    };
    let top = Top::new(v1::ClusterHealth::default(), v1::UsageResponse { vms, nodes: Vec::new() }, &args);
    let mut screen = Vec::new();
    text::table(&mut Out { terminal: Some(TERMINAL), ..Out::piped(&mut screen) }, &top, 1).unwrap();
    let screen = String::from_utf8(screen).unwrap();
    assert!(screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
    insta::assert_snapshot!(screen, @"
    NAME                STATUS   NODE      CPU     MEMORY       DISK R/W  NET IN/OUT
    tttttttt…vvvvvvv-7  healthy  nnn…nn-7  1.50/2  301/768 MiB  0B/4.0K   1.0M/1.5K
    ");
}

async fn on_terminal(words: &str, no_color: &str) -> Run {
    let terminal = Some(Terminal::new(|| 80, Some("xterm".as_ref()), Some(no_color.as_ref())));
    let daemon = Daemon::start(Script { nodes: super::node::nodes(), ..shop() });
    daemon
        .adjusted(words, |environment| {
            (environment.out_terminal, environment.err_terminal) = (terminal, terminal);
        })
        .await
}

#[tokio::test]
async fn terminal_is_coloured_unless_no_color_is_set() {
    assert!(on_terminal("ps", "").await.out.contains("\u{1b}[32mhealthy\u{1b}[0m"));
    for words in ["ps", "vm show hello", "vm show nope", "--help", "nope"] {
        assert!(on_terminal(words, "").await.to_string().contains('\u{1b}'), "{words}");
        assert!(!on_terminal(words, "1").await.to_string().contains('\u{1b}'), "{words}");
    }
}

#[tokio::test]
async fn tables_and_help_fit_terminal() {
    for words in ["ps", "node list", "--help", "deploy --help", "vm delete -h"] {
        let ran = on_terminal(words, "1").await;
        assert!(ran.out.lines().all(|line| line.chars().count() <= 80), "{ran}");
    }
}

#[tokio::test]
async fn narrow_terminal_shows_whole_address_and_reason() {
    let mut script = shop();
    script.vms.truncate(2);
    script.vms[0].address = "10.213.100.200".to_owned();
    script.vms[1].reason = "no room".to_owned();
    let daemon = Daemon::start(script);
    let ran = daemon.adjusted("ps", |environment| environment.out_terminal = Some(TERMINAL)).await;
    assert!(ran.out.contains("10.213.100.200") && ran.out.contains("no room"), "{ran}");
    assert!(ran.out.lines().all(|line| line.chars().count() <= 80), "{ran}");
}
