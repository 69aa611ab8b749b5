//! The private node, with fakes in place of the programs that it starts.

use std::assert_matches;
use std::future::{pending, ready};

use super::*;
use crate::fake::{Machine, TEMPLATE};

async fn booted(machine: &Machine) -> Node {
    let mut node = machine.node(None).await;
    node.boot().await.unwrap();
    node
}

fn daemon_configuration(machine: &Machine) -> Value {
    toml::from_str(&fs::read_to_string(machine.path("runtime/node/blixardd.toml")).unwrap()).unwrap()
}

fn list_spec(machine: &Machine, spec: &Value) {
    machine.list(&json!([{ "vm": "default/web", "ports": [], "spec": spec }]));
}

fn last_boot(machine: &Machine) -> String {
    machine.calls("setsid").pop().unwrap()
}

#[test]
fn path_with_quotes_stays_text_in_the_configuration() {
    let settings = json!({ "host": { "disk_mib": 1 }, "evaluation": {} });
    let template = Template { system: PathBuf::new(), settings, adapter: "_: { }\n".to_owned() };
    let path = "/srv/\"a\"\n[ingress]";
    let paths = Paths { shares: [(path.to_owned(), Access::Read)].into(), ..Paths::default() };
    let text = toml::to_string(&template.configuration(true, false, &paths, "/keys")).unwrap();
    let read: Value = toml::from_str(&text).unwrap();
    assert_eq!(read["host"]["shared_directories"], json!({ path: { "writable": false } }));
    assert_eq!(read["evaluation"]["adapter"], "(_: { }\n) { emulates = true; sandbox = null; }");
}

#[test]
fn truncated_template_is_reported_with_its_path() {
    let machine = Machine::new();
    let path = machine.path("template.json");
    fs::write(&path, &TEMPLATE[..10]).unwrap();
    let error = Template::read(&path).unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot read {}: ", path.display())), "{error}");
}

#[tokio::test]
async fn only_the_directories_that_the_node_mounts_are_open_to_its_users() {
    let machine = Machine::new();
    let _node = machine.node(None).await;
    let mode = |name| machine.path(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(["state", "runtime", "credentials"].map(mode), [0o700; 3]);
    assert_eq!(["runtime/nix", "runtime/node"].map(mode), [0o755; 2]);
}

#[tokio::test]
async fn credentials_are_read_only_at_the_machines_path() {
    let machine = Machine::new();
    let _node = booted(&machine).await;
    let credentials = machine.text("credentials");
    assert_eq!(daemon_configuration(&machine)["host"]["credentials_dir"], credentials);
    assert!(last_boot(&machine).ends_with(&format!(" ro {credentials} {credentials}")));
}

#[tokio::test]
async fn credentials_inside_a_share_get_another_path() {
    let machine = Machine::new();
    let mut node = machine.node(None).await;
    node.paths.shares.insert(machine.text(""), Access::Read);
    node.boot().await.unwrap();
    assert_eq!(daemon_configuration(&machine)["host"]["credentials_dir"], "/run/blixard-dev-credentials");
    let mount = format!(" ro {} /run/blixard-dev-credentials ", machine.text("credentials"));
    assert!(last_boot(&machine).contains(&mount));
}

#[tokio::test]
async fn node_restarts_with_the_directories_that_its_vms_need() {
    let machine = Machine::new();
    let mut node = booted(&machine).await;
    let [media, missing, uploads] = ["media", "missing", "uploads"].map(|name| machine.text(name));
    fs::create_dir(&media).unwrap();
    fs::create_dir(&uploads).unwrap();
    let shares = json!([
        { "source": media, "readOnly": true },
        { "source": missing, "readOnly": true },
        { "source": uploads },
    ]);
    list_spec(&machine, &json!({ "shares": shares, "volumes": [{ "image": "/tank/db.img" }] }));

    assert_eq!(node.deploy(&[], pending()).await.unwrap(), Deployment::Succeeded);

    assert_eq!(machine.calls("kill"), ["-s RTMIN+4 4242"]);
    let mounts = format!(" private  /tank ro {media} {media} private  {missing} private  {uploads}");
    assert!(last_boot(&machine).ends_with(&mounts), "{}", last_boot(&machine));
    let configuration = daemon_configuration(&machine);
    assert_eq!(configuration["host"]["image_directories"], json!(["/tank"]));
    assert_eq!(configuration["host"]["shared_directories"][&media]["writable"], false);
    assert_eq!(configuration["host"]["shared_directories"][&uploads]["writable"], true);
}

#[tokio::test]
async fn next_run_boots_with_the_same_directories() {
    let machine = Machine::new();
    list_spec(&machine, &json!({ "shares": [{ "source": "/srv/uploads" }] }));
    let mut first = booted(&machine).await;
    first.deploy(&[], pending()).await.unwrap();
    first.stop().await;
    drop(first);

    let _second = booted(&machine).await;
    assert_eq!(machine.calls("setsid").len(), 3);
    assert!(last_boot(&machine).ends_with(" private  /srv/uploads"));
}

#[tokio::test]
async fn directories_that_the_daemon_refuses_are_checked_once_and_never_mounted() {
    let machine = Machine::new();
    machine.program("blixardd", "echo 'cannot share /etc' >&2; exit 1");
    list_spec(&machine, &json!({ "shares": [{ "source": "/etc" }] }));
    let mut node = booted(&machine).await;
    for _ in 0..2 {
        node.deploy(&[], pending()).await.unwrap();
    }
    let check = format!("--check-config --config {}", machine.text("runtime/candidate.toml"));
    assert_eq!(machine.calls("blixardd"), [check]);
    assert_eq!(machine.calls("setsid").len(), 1);
    assert_eq!(daemon_configuration(&machine)["host"]["shared_directories"], json!({}));
}

#[tokio::test]
async fn deployment_runs_in_the_flake_and_reports_its_failure() {
    let machine = Machine::new();
    machine.program("deploy", "touch ran-here; exit 1");
    let mut node = booted(&machine).await;
    assert_eq!(node.deploy(&[], pending()).await.unwrap(), Deployment::Failed);
    assert!(machine.path("flake/ran-here").exists());
}

#[tokio::test]
async fn unfinished_deployment_can_be_abandoned() {
    let machine = Machine::new();
    machine.program("deploy", "exec tail -f /dev/null");
    let mut node = booted(&machine).await;
    assert_eq!(node.deploy(&[], ready(())).await.unwrap(), Deployment::Abandoned);
}

#[tokio::test]
async fn boot_fails_if_the_container_ends_before_its_daemon_answers() {
    let machine = Machine::new();
    machine.program("setsid", "echo 4242; echo 'init: no cgroup' >&2");
    machine.program("blixard", "exit 1");
    let error = machine.node(None).await.boot().await.unwrap_err();
    assert_eq!(error.to_string(), "the private node has stopped:\n  init: no cgroup");
}

#[tokio::test]
async fn killed_node_gets_no_orderly_shutdown() {
    let machine = Machine::new();
    let mut node = booted(&machine).await;
    node.kill().await;
    node.stop().await;
    assert_eq!(machine.calls("kill"), ["-s KILL 4242"]);
    assert_matches!(node.ended().await, Error::NotRunning);
}
