//! Runs the networks contract with the real `ip` in a separate network namespace.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use blixard_core::ports::taps::{Networks as _, Tap};
use blixard_fakes::networks::contract::{self, Fixture};
use blixard_linux::tap::IpNetworks;
use blixard_model::VmId;
use blixard_model::definition::{Account, OwnNumber};

/// A network namespace, kept alive by a process.
struct Namespace {
    holder: Child,
    ip: PathBuf,
    _dir: tempfile::TempDir,
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

#[allow(clippy::disallowed_methods, reason = "sets up the environment for the adapter")]
impl Namespace {
    fn new() -> Self {
        // The process prints a line once it is in the namespace.
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "sh", "-c", "echo; exec sleep 600"]).stdout(Stdio::piped());
        let mut holder = unshare.spawn().unwrap();
        holder.stdout.take().unwrap().read_exact(&mut [0]).expect("cannot create a network namespace");
        let dir = tempfile::tempdir().unwrap();
        let ip = dir.path().join("ip");
        let script = format!("#!/bin/sh\nexec nsenter --target {} --net ip \"$@\"\n", holder.id());
        std::fs::write(&ip, script).unwrap();
        std::fs::set_permissions(&ip, std::fs::Permissions::from_mode(0o755)).unwrap();
        Self { holder, ip, _dir: dir }
    }

    fn ip(&self, words: &str) -> String {
        let output = Command::new(&self.ip).args(words.split(' ')).output().unwrap();
        assert!(output.status.success(), "ip {words}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn plain_tap(id: &str) -> Tap {
    Tap { id: id.to_owned(), account: None, multi_queue: false, bridge: None, macvtap: None }
}

#[tokio::test]
#[ignore = "needs root, ip and /dev/net/tun"]
async fn ip_networks_pass_contract() {
    let namespace = Namespace::new();
    namespace.ip("link add br-test type bridge");
    namespace.ip("tuntap add dev other mode tap");
    // Left by a daemon that died between creating and marking a tap.
    namespace.ip("tuntap add dev blixard-new mode tap");
    let networks = IpNetworks::new(&namespace.ip);
    let fixture = Fixture { bridge: "br-test".to_owned(), foreign: "other".to_owned() };
    contract::keeps(&networks, &fixture).await.unwrap();
    let left = namespace.ip("-oneline link show");
    assert_eq!(left.lines().count(), 3, "lo, br-test and other: {left}");
}

#[tokio::test]
#[ignore = "needs root, ip and /dev/net/tun"]
#[allow(clippy::disallowed_methods, reason = "runs the command in place of the tap unit")]
async fn removal_command_spares_foreign_interface() {
    let namespace = Namespace::new();
    let tap = plain_tap("vm-web");
    let networks = IpNetworks::new(&namespace.ip);
    let removal = networks.removal(&tap);
    let (program, arguments) = removal.split_first().unwrap();
    let removes = || Command::new(program).args(arguments).output().unwrap().status.success();
    networks.prepare("web".parse().unwrap(), vec![tap]).await.unwrap();
    assert!(removes() && networks.vms().await.unwrap().is_empty());
    namespace.ip("tuntap add dev vm-web mode tap");
    assert!(!removes());
    namespace.ip("link show dev vm-web");
}

#[tokio::test]
#[ignore = "needs root, ip and /dev/net/tun"]
async fn tap_has_settings_that_runner_expects() {
    let namespace = Namespace::new();
    namespace.ip("link add br-test type bridge");
    let account = Account { user: "nobody".to_owned(), group: "nogroup".to_owned() };
    let bridge = Some("br-test".to_owned());
    let tap = Tap { account: Some(account), multi_queue: true, bridge, ..plain_tap("vm-multi") };
    IpNetworks::new(&namespace.ip).prepare("web".parse().unwrap(), vec![tap]).await.unwrap();
    let shown = namespace.ip("-details link show dev vm-multi");
    for words in
        ["master br-test", "multi_queue", "vnet_hdr", "user nobody", "alias blixard:default/web", "UP"]
    {
        assert!(shown.contains(words), "no {words}: {shown}");
    }
    let number = OwnNumber::after(6);
    let tap = Tap { account: Some(number.account()), ..plain_tap("vm-own") };
    IpNetworks::new(&namespace.ip).prepare("db".parse().unwrap(), vec![tap]).await.unwrap();
    let shown = namespace.ip("-details link show dev vm-own");
    assert!(shown.contains(&format!("user {}", number.uid())), "the UID should need no lookup: {shown}");
}

#[tokio::test]
#[ignore = "needs root, ip and /dev/net/tun"]
async fn remove_finds_interfaces_missing_from_cache() {
    let namespace = Namespace::new();
    let vm: VmId = "web".parse().unwrap();
    let networks = IpNetworks::new(&namespace.ip);
    assert!(networks.vms().await.unwrap().is_empty());
    namespace.ip("tuntap add dev stray mode tap");
    namespace.ip("link set dev stray alias blixard:default/web");
    networks.prepare(vm.clone(), Vec::new()).await.unwrap();
    assert!(
        namespace.ip("-oneline link show").contains("stray"),
        "a start without taps should not list interfaces"
    );
    networks.remove(vm).await.unwrap();
    assert!(!namespace.ip("-oneline link show").contains("stray"));
}

#[tokio::test]
#[ignore = "needs root, ip and /dev/net/tun"]
async fn missing_ip_only_affects_taps() {
    let networks = IpNetworks::new("/nowhere/ip");
    let vm: VmId = "web".parse().unwrap();
    networks.prepare(vm.clone(), Vec::new()).await.unwrap();
    networks.remove(vm.clone()).await.unwrap();
    assert!(networks.vms().await.unwrap().is_empty());
    let tap = plain_tap("vm-a");
    let error = networks.prepare(vm, vec![tap]).await.unwrap_err().to_string();
    assert!(error.starts_with("cannot create the interface vm-a: cannot start /nowhere/ip: "), "{error}");
}
