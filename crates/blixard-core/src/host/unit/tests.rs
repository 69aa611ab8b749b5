//! The units that specs result in.

use blixard_model::definition::{Lan, Network, NetworkMode};
use blixard_model::network::AddressRange;

use super::*;
use crate::fencing::assignment::Attachment;
use crate::fixture::{closure, observed_unit, run_intent, vm};
use crate::ports::units::{Credential, UnitState};

fn intent(spec: Definition) -> RunIntent {
    RunIntent { closure: closure("runner"), ..run_intent(3, spec) }
}

/// The unit of a VM at epoch 2 on a host without a lease.
fn unit_of(name: &str, spec: Definition) -> TransientUnit {
    run_unit(&vm(name), Epoch(2), &intent(spec), &HostLayout::default(), None)
}

fn observed(name: &str, unit: TransientUnit) -> ObservedUnit {
    let active = observed_unit(2, 3, UnitState::Active);
    ObservedUnit { vm: vm(name), main_pid: Some(41), environment: unit.environment, ..active }
}

#[test]
fn unit_uses_tenant_slice_and_records_placement() {
    let unit = unit_of("a-b/web", Definition::minimal(1, 128));
    insta::assert_debug_snapshot!(unit, @r#"
    TransientUnit {
        name: RunUnitName(
            "blixard-vm-a\\x2db-web-run.service",
        ),
        description: "Blixard VM a-b/web, generation 3",
        slice: "blixard-a\\x2db.slice",
        account: None,
        argv: [
            "/usr/local/bin/blixard-lease",
            "run",
            "alone",
            "/run/blixard-epochs/blixard-vm-a\\x2db-web-run.service",
            "2",
            "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner/bin/microvm-run",
        ],
        environment: {
            "BLIXARD_EPOCH": "2",
            "BLIXARD_GENERATION": "3",
            "BLIXARD_RUNTIME_DIR": "/run/blixard-vms/a-b/web",
            "BLIXARD_STATE_DIR": "/var/lib/blixard/vms/a-b/web",
            "BLIXARD_VM": "a-b/web",
        },
        working_directory: "/var/lib/blixard/vms/a-b/web",
        runtime_directory: "/run/blixard-vms/a-b/web",
        readiness: Executed,
        start_timeout_ms: 90000,
        stop_timeout_ms: 20000,
        restart: Always {
            delay_ms: 1000,
            burst: 5,
            within_ms: 120000,
        },
        memory_max: 402653184,
        tasks_max: 1024,
        cpu_quota: 2000000,
        cpu_weight: 100,
        devices: [
            "/dev/kvm",
        ],
        writable: [],
        credentials: [],
        bound_to: None,
        before: "blixard-drain.service",
        files: None,
        tap_removals: [],
        namespace: None,
        outbound_table: None,
    }
    "#);
}

#[test]
fn credentials_come_from_tenant_directory() {
    let mut spec = Definition::minimal(1, 128);
    spec.credentials = [("key".to_owned(), "web/key".to_owned())].into();
    let unit = unit_of("shop/web", spec);
    let file = "/etc/blixard/credentials/shop/web/key".to_owned();
    assert_eq!(unit.credentials, [Credential { name: "key".to_owned(), file }]);
    assert_eq!(unit.environment.get(ENV_CREDENTIALS_DIR).unwrap(), "/run/blixard-credentials");
}

#[test]
fn unit_records_guest_agent() {
    let mut spec = Definition::minimal(1, 128);
    spec.agent = Some("vsock:notify.vsock".parse().unwrap());
    let unit = unit_of("web", spec);
    assert_eq!(unit.environment.get(ENV_AGENT).unwrap(), "vsock:notify.vsock");
}

#[test]
fn unit_records_identity_values() {
    let spec = Definition { identity: Some(Identity::default()), ..Definition::minimal(1, 128) };
    let unit = unit_of("shop/web", spec);
    let expected = "system.hostname=web system.machine_id=9a74b79870f34406ab4a4aaaa2145d64";
    assert_eq!(unit.environment.get(ENV_IDENTITY).unwrap(), expected);
}

#[test]
fn only_fenced_vm_is_bound_to_lease() {
    let (vm, layout): (VmId, _) = ("web".parse().unwrap(), HostLayout::default());
    let lease = UnitLease { name: LeaseName("7-1".to_owned()), grace_ms: 1000 };
    let mut spec = Definition::minimal(1, 128);
    let unit = run_unit(&vm, Epoch(1), &intent(spec.clone()), &layout, Some(&lease));
    let runner = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner/bin/microvm-run";
    let mark = "/run/blixard-epochs/blixard-vm-default-web-run.service";
    let guard = "/usr/local/bin/blixard-lease";
    assert_eq!(unit.argv, [guard, "run", "lease=7-1", mark, "1", runner]);
    assert_eq!(unit.environment.get(ENV_LEASE).unwrap(), "7-1");
    assert_eq!((unit.bound_to, unit.stop_timeout_ms), (Some("blixard-lease.service"), 1000));
    spec.placement.on_partition = OnPartition::Keep;
    let kept = run_unit(&vm, Epoch(1), &intent(spec), &layout, Some(&lease));
    assert_eq!(kept.argv, [guard, "run", "kept", mark, "1", runner]);
    assert_eq!(kept.bound_to, None);
    assert!(kept.environment.contains_key(ENV_KEPT) && !kept.environment.contains_key(ENV_LEASE));
}

#[test]
fn unit_environment_describes_graceful_stop() {
    let mut spec = Definition::minimal(1, 128);
    spec.can_shutdown = true;
    spec.stop_timeout_ms = Some(7000);
    let unit = unit_of("a-b/web", spec.clone());
    let ask = graceful_stop(&observed("a-b/web", unit.clone())).unwrap();
    assert_eq!(ask.program, "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner/bin/microvm-shutdown");
    assert_eq!((ask.run, ask.name.as_str()), (unit.name, r"blixard-vm-a\x2db-web-stop.service"));
    assert_eq!((ask.slice, ask.timeout_ms, ask.main_pid), (unit.slice, 7000, 41));
    assert_eq!(ask.working_directory, unit.working_directory);
    assert_eq!(ask.runtime_directory, unit.runtime_directory);
    let mut expected = unit.environment;
    expected.insert("MAINPID".to_owned(), "41".to_owned());
    assert_eq!(ask.environment, expected);
    spec.can_shutdown = false;
    assert_eq!(graceful_stop(&observed("a-b/web", unit_of("a-b/web", spec))), None);
}

#[test]
fn graceful_stop_uses_recorded_account() {
    let mut spec = Definition::minimal(1, 128);
    let account = Account { user: "microvm".to_owned(), group: "kvm".to_owned() };
    (spec.can_shutdown, spec.account) = (true, Some(account.clone()));
    let unit = unit_of("web", spec);
    assert_eq!(unit.account, Some(account.clone()));
    let mut observed = observed("web", unit);
    assert_eq!(graceful_stop(&observed).unwrap().account, Some(account));
    // Skipping the graceful stop is better than running it as root.
    observed.environment.insert(ENV_ACCOUNT.to_owned(), "nonsense".to_owned());
    assert_eq!(graceful_stop(&observed), None);
}

#[test]
fn taps_use_own_or_default_bridge_and_account() {
    let mut spec = Definition::minimal(2, 128);
    spec.account = Some(Account { user: "microvm".to_owned(), group: "kvm".to_owned() });
    let interface = |kind, id: &str, bridge: Option<&str>| Interface {
        kind,
        id: id.to_owned(),
        mac: "02:00:00:00:00:01".to_owned(),
        bridge: bridge.map(str::to_owned),
        multi_queue: true,
        macvtap: None,
    };
    spec.interfaces = vec![
        interface(InterfaceKind::Tap, "vm-a", None),
        interface(InterfaceKind::User, "qemu", None),
        interface(InterfaceKind::Tap, "vm-b", Some("br1")),
    ];
    let tap = |id: &str, bridge: Option<&str>| Tap {
        id: id.to_owned(),
        account: spec.account.clone(),
        multi_queue: true,
        bridge: bridge.map(str::to_owned),
        macvtap: None,
    };
    assert_eq!(taps(&spec, Some("br0")), [tap("vm-a", Some("br0")), tap("vm-b", Some("br1"))]);
    assert_eq!(taps(&spec, None), [tap("vm-a", None), tap("vm-b", Some("br1"))]);
}

#[test]
fn keep_vm_runs_outside_fenced_slice() {
    let mut spec = Definition::minimal(1, 128);
    spec.placement.on_partition = OnPartition::Keep;
    let unit = unit_of("web", spec);
    assert_eq!(unit.slice, "blixardkeep-default.slice");
}

#[test]
fn vm_runtime_directory_is_outside_daemon_directory() {
    let layout = HostLayout::default();
    assert!(!layout.vm_runtime_dir(&"web".parse().unwrap()).starts_with("/run/blixard/"));
}

const ON_LAN: Attachment = Attachment::Lan { mac: [2, 0, 0, 0, 0, 1] };

fn networked(mode: NetworkMode) -> Definition {
    Definition { network: Some(Network { mode, ..Network::default() }), ..Definition::minimal(1, 128) }
}

fn with_dmz() -> Definition {
    let mut spec = networked(NetworkMode::Lan);
    let dmz = Lan { mac: Some("02:00:00:00:00:02".to_owned()) };
    spec.network.as_mut().unwrap().lans.insert("dmz".to_owned(), dmz);
    spec
}

/// The commands that create the namespace of `shop/web`, one per line, or the error.
fn namespace_setup(
    spec: &Definition,
    attachment: Attachment,
    lan: Option<&str>,
    layout: &HostLayout,
) -> String {
    match attach::namespace(&"shop/web".parse().unwrap(), spec, attachment, lan, layout) {
        Ok(namespace) => namespace.unwrap().setup.iter().map(|words| words.join(" ") + "\n").collect(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn guest_on_the_lan_can_send_only_from_its_mac_address() {
    let setup = namespace_setup(&networked(NetworkMode::Lan), ON_LAN, Some("eth0"), &HostLayout::default());
    assert!(setup.contains("ip link add link eth0 name outer address 02:00:00:00:00:01 netns"), "{setup}");
    assert!(setup.contains("policy drop; ether saddr 02:00:00:00:00:01 fwd to outer;"), "{setup}");
}

#[test]
fn missing_lan_names_the_hosts_setting() {
    let layout = HostLayout::default();
    let setup = namespace_setup(&networked(NetworkMode::Lan), ON_LAN, None, &layout);
    assert!(setup.contains("does not set `network.lan` to"));
    let setup = namespace_setup(&with_dmz(), ON_LAN, Some("eth0"), &layout);
    assert!(setup.contains("does not set `network.lans.dmz` to"));
}

#[test]
fn isolated_guest_has_its_taps_but_joins_no_lan() {
    let layout = HostLayout { lans: [("dmz".to_owned(), "eth1".to_owned())].into(), ..HostLayout::default() };
    let mut spec = with_dmz();
    let setup = namespace_setup(&spec, ON_LAN, Some("eth0"), &layout);
    assert!(setup.contains("ip link add link eth1 name outer0 address 02:00:00:00:00:02"), "{setup}");
    spec.isolated = true;
    let setup = namespace_setup(&spec, ON_LAN, Some("eth0"), &layout);
    assert!(setup.contains("lan-dmz") && !setup.contains("macvlan"), "{setup}");
}

#[test]
fn further_interfaces_join_the_hosts_bridge_or_their_link() {
    let layout = HostLayout { bridge: Some("br0".to_owned()), ..HostLayout::default() };
    let mut spec = networked(NetworkMode::Lan);
    spec.interfaces = serde_json::from_value(serde_json::json!([
        { "kind": "tap", "id": "vm-a", "mac": "02:00:00:00:00:02" },
        { "kind": "macvtap", "id": "vm-b", "mac": "02:00:00:00:00:03", "macvtap": { "link": "eth1", "mode": "vepa" } },
    ]))
    .unwrap();
    let setup = namespace_setup(&spec, ON_LAN, Some("eth0"), &layout);
    for command in [
        "ip link add name vm-a type veth peer name outer0 netns blixard-shop.web\n",
        "ip link set dev vm-a address fe:ff:ff:ff:ff:fd master br0 up\n",
        "link eth1 name outer1 address 02:00:00:00:00:03 netns blixard-shop.web type macvlan mode vepa\n",
    ] {
        assert!(setup.contains(command), "{command}{setup}");
    }
}

#[test]
fn isolated_guest_only_answers_its_host_and_has_no_ipv6() {
    let attachment = Attachment::Cluster { address: [10, 213, 0, 2].into(), range: AddressRange::DEFAULT };
    let mut spec = networked(NetworkMode::Cluster);
    spec.network.as_mut().unwrap().ipv6 = true;
    let setup = namespace_setup(&spec, attachment, None, &HostLayout::default());
    assert!(setup.contains("ip6 saddr fd62:6c78:6172::ad5:2 ip6 daddr"), "{setup}");
    spec.isolated = true;
    let setup = namespace_setup(&spec, attachment, None, &HostLayout::default());
    assert!(setup.contains("ip daddr 10.213.0.1 tcp flags & (syn | ack) != syn fwd to outer;"), "{setup}");
    assert!(!setup.contains("ip6 saddr"), "{setup}");
}
