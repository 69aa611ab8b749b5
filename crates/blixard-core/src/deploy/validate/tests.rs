//! Validation of names, specs and features.

use serde_json::{Value, json};

use super::*;
use crate::deploy::tests::evaluated_vm;

fn evaluated(attribute: &str, spec: Value) -> EvaluatedVm {
    evaluated_vm(attribute, "runner", spec)
}

/// A valid spec with these additional keys.
fn spec(keys: &Value) -> Value {
    let mut spec = json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 128 } });
    let all = spec.as_object_mut().unwrap();
    all.extend(keys.as_object().unwrap().clone());
    spec
}

/// The problems, one per line.
fn problems(evaluated: Vec<EvaluatedVm>) -> String {
    let problems = admit(evaluated).unwrap_err();
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn refused(attribute: &str, keys: &Value) -> String {
    problems(vec![evaluated(attribute, spec(keys))])
}

#[test]
fn valid_vm_is_accepted_unchanged() {
    let given = evaluated("web-1", spec(&json!({ "tenant": "shop" })));
    let admitted = admit(vec![given.clone()]).unwrap();
    let [vm] = admitted.as_slice() else { panic!("{admitted:?}") };
    assert_eq!(vm.vm.to_string(), "shop/web-1");
    assert_eq!(vm.spec, blixard_model::legacy::read(&given.spec).unwrap());
    assert_eq!((&vm.drv, &vm.out, &vm.system), (&given.drv, &given.out, &given.system));
    assert_eq!(admit(vec![]), Ok(vec![]));
}

#[test]
fn names_unsafe_in_paths_or_units_are_rejected() {
    let long = "a".repeat(300);
    let longest = "a".repeat(63);
    let unsafe_in_paths = ["", "a/b", "/", "..", ".", "a..b", "../../etc", "a%2fb", "a\0b"];
    let unsafe_in_units = ["%n", "a b", " a", "a\n", "$(reboot)", "a;b"];
    let invalid_in_dns = ["Web", "WEB", "a_b", "a.b", "-a", "a-", "-", long.as_str()];
    let not_ascii = ["ä", "wéb", "网", "\u{202e}a", "a\u{301}"];
    for name in unsafe_in_paths.into_iter().chain(unsafe_in_units).chain(invalid_in_dns).chain(not_ascii) {
        let problems = admit(vec![evaluated(name, spec(&json!({})))]).unwrap_err();
        let [ValidationError { attribute, problem: ValidationProblem::Name(_), .. }] = problems.as_slice()
        else {
            panic!("{name:?}: {problems:?}")
        };
        assert_eq!(attribute, name);
    }
    for name in ["a", "0", "web-1", "a--b", &longest] {
        assert!(admit(vec![evaluated(name, spec(&json!({})))]).is_ok(), "{name:?}");
    }
}

#[test]
fn combined_tenant_and_name_length_is_limited() {
    let dashed = format!("a{}b", "-".repeat(61));
    let text = refused(&dashed, &json!({ "tenant": dashed }));
    assert!(text.contains("too long together"), "{text}");
}

#[test]
fn each_problem_names_attribute_and_key() {
    let words = [
        refused("Web", &json!({})),
        refused("web", &json!({ "memory": 1 })),
        refused("web", &json!({ "resources": { "vcpus": 0, "memoryMib": 128 } })),
        refused("web", &json!({ "tenant": "../etc" })),
        problems(vec![evaluated("web", Value::Null)]),
        problems(vec![evaluated("web", json!({ "schema": 2, "new": true }))]),
        problems(vec![evaluated("web", json!("text"))]),
    ];
    insta::assert_snapshot!(words.join("\n"), @r#"
    microvms.Web: the VM name "Web" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    microvms.web: blixard.memory: unknown field `memory`, expected one of `schema`, `tenant`, `kind`, `resources`, `hypervisor`, `kvm`, `notify`, `canShutdown`, `liveMigration`, `stopTimeoutMs`, `health`, `restart`, `placement`, `update`, `account`, `interfaces`, `volumes`, `shares`, `vsockCid`, `devices`, `credentials`, `labels`, `agent`, `identity`, `network`, `ports`, `secrets`, `generatedSecrets`, `hostKey`, `schedule`, `timeoutMs`, `arguments`, `isolated`, `replicas`, `backup`, `autoBackup`, `renamedFrom`, `autostart`
    microvms.web: blixard.resources.vcpus: 0 is out of range, expected 1 to 1024
    microvms.web: blixard.tenant: the tenant name "../etc" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    microvms.web: the derivation has no `blixard` attribute, so it is not a Blixard VM
    microvms.web: blixard.schema: schema 2 is not supported, this version reads schema 1
    microvms.web: blixard: expected an attribute set, got a string
    "#);
}

#[test]
fn unsupported_features_are_rejected_by_name() {
    let tap = |kind| json!({ "interfaces": [{ "kind": kind, "id": "vm-a", "mac": "02:00:00:00:00:01" }] });
    let volume = json!({ "volumes": [{ "name": "data", "image": "data.img", "sizeMib": 1 }] });
    let share = |source, protocol, hypervisor| {
        let share = json!({ "tag": "s", "source": source, "protocol": protocol, "socket": "s.sock" });
        json!({ "shares": [share], "hypervisor": hypervisor })
    };
    let constraint = json!({ "placement": { "constraints": [{ "label": "zone", "operator": "exists" }] } });
    let words: Vec<_> =
        [tap("macvtap"), json!({ "hypervisor": "crosvm" }), share("/home/films", "9p", "qemu")]
            .iter()
            .map(|keys| refused("web", keys))
            .collect();
    insta::assert_snapshot!(words.join("\n"), @"
    microvms.web: blixard.interfaces: macvtap interfaces without `macvtap.link` are not supported by this version
    microvms.web: blixard.hypervisor: guests under crosvm are not supported by this version
    microvms.web: blixard.shares: 9p shares under /home, /root, /run/user, /tmp or /var/tmp (virtiofs can share these) are not supported by this version
    ");
    let near = json!({ "placement": { "affinity": { "app": "db" }, "antiAffinity": { "app": "web" } } });
    let packed = json!({ "placement": { "strategy": "binpack", "priority": 2 } });
    for supported in [
        tap("user"),
        tap("tap"),
        json!({ "vsockCid": 3 }),
        json!({ "devices": ["0000:01:00.0"] }),
        share("/homes", "9p", "qemu"),
        share("/home/films", "virtiofs", "qemu"),
        share("/nix/store", "virtiofs", "cloud-hypervisor"),
        // Each host decides whether it allows this share.
        share("/srv", "9p", "qemu"),
        volume,
        constraint,
        near,
        packed,
    ] {
        assert!(admit(vec![evaluated("web", spec(&supported))]).is_ok(), "{supported}");
    }
}

#[test]
fn oversized_spec_is_rejected_by_largest_key() {
    let labels = |length| json!({ "vsockCid": 3, "labels": { "note": "x".repeat(length) } });
    insta::assert_snapshot!(refused("web", &labels(40_000)), @"microvms.web: blixard.labels: the spec is too large: 40086 bytes, of which 40011 are in this key; \
         the limit is 32768");
    assert!(admit(vec![evaluated("web", spec(&labels(30_000)))]).is_ok());
}

#[test]
fn conflicting_claims_in_one_flake_are_rejected() {
    let tap = |mac| spec(&json!({ "interfaces": [{ "kind": "tap", "id": "vm-a", "mac": mac }] }));
    let mut plain = evaluated("web", tap("02:00:00:00:00:02"));
    plain.output = FlakeOutput::Configurations;
    let vms = vec![evaluated("db", tap("02:00:00:00:00:01")), plain];
    insta::assert_snapshot!(problems(vms), @"nixosConfigurations.web: the interface vm-a is already used by microvms.db");
}

#[test]
fn all_problems_are_reported_together() {
    let text = problems(vec![
        evaluated("good", spec(&json!({}))),
        evaluated("Bad", Value::Null),
        evaluated("worse", spec(&json!({ "kind": "task", "hypervisor": "crosvm" }))),
        evaluated("A B", spec(&json!({ "kvm": "maybe" }))),
        evaluated("Big", spec(&json!({ "hypervisor": "crosvm" }))),
    ]);
    insta::assert_snapshot!(text, @r#"
    microvms.Bad: the VM name "Bad" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    microvms.Bad: the derivation has no `blixard` attribute, so it is not a Blixard VM
    microvms.worse: blixard.hypervisor: guests under crosvm are not supported by this version
    microvms."A B": the VM name "A B" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    microvms."A B": blixard.kvm: unknown variant `maybe`, expected one of `required`, `preferred`, `unused`
    microvms.Big: the VM name "Big" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    microvms.Big: blixard.hypervisor: guests under crosvm are not supported by this version
    "#);
}

#[test]
fn duplicate_vm_is_rejected() {
    let vms = vec![evaluated("web", spec(&json!({}))), evaluated("web", spec(&json!({})))];
    insta::assert_snapshot!(problems(vms), @"microvms.web: VM default/web is already defined by microvms.web");
    let other = spec(&json!({ "tenant": "shop" }));
    assert!(admit(vec![evaluated("web", spec(&json!({}))), evaluated("web", other)]).is_ok());
}

/// A guest as `evaluate.nix` converts it from its `microvm` options.
fn converted(attribute: &str, keys: &Value) -> EvaluatedVm {
    let mut spec = spec(&json!({ "microvmNix": { "refusals": [] } }));
    spec.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    EvaluatedVm { output: FlakeOutput::Configurations, ..evaluated(attribute, spec) }
}

#[test]
fn conversion_marker_is_not_part_of_the_admitted_spec() {
    let admitted = admit(vec![converted("web", &json!({}))]).unwrap();
    assert_eq!(admitted[0].spec, Definition::minimal(1, 128));
    let outside = refused("web", &json!({ "microvmNix": { "refusals": [] } }));
    assert!(outside.starts_with("microvms.web: blixard.microvmNix: unknown field"), "{outside}");
}

#[test]
fn converted_guest_is_refused_by_its_microvm_option() {
    let volume = |name, size| json!({ "volumes": [{ "name": name, "image": "a.img", "sizeMib": size }] });
    let share = |source, protocol, socket| json!({ "shares": [{ "tag": "s", "source": source, "protocol": protocol, "socket": socket }] });
    let cases = [
        json!({ "resources": { "vcpus": 0, "memoryMib": 128 } }),
        json!({ "resources": { "vcpus": 1, "memoryMib": 8 } }),
        json!({ "hypervisor": "crosvm" }),
        json!({ "vsockCid": 2 }),
        json!({ "interfaces": [{
            "kind": "macvtap", "id": "vm-a", "mac": "02:00:00:00:00:01",
            "macvtap": { "link": "bx0ad50002", "mode": "bridge" },
        }] }),
        json!({ "interfaces": [{ "kind": "tap", "id": "vm-a", "mac": "01:00:00:00:00:01" }] }),
        volume("a+b", 1),
        volume("a", 0),
        share("/home/films", "9p", "s.sock"),
        share("/srv", "virtiofs", "/run/s.sock"),
        json!({ "devices": ["01:00.0"] }),
        json!({ "credentials": { "key": "/run/secrets/key" } }),
        json!({ "microvmNix": { "refusals": ["microvm.socket: first", "microvm.shares[0].source: second"] } }),
    ];
    let text: Vec<_> = cases.iter().map(|keys| problems(vec![converted("web", keys)])).collect();
    insta::assert_snapshot!(text.join("\n"), @r#"
    nixosConfigurations.web: microvm.vcpu: 0 is out of range, expected 1 to 1024
    nixosConfigurations.web: microvm.mem: 8 is out of range, expected 16 to 16777216
    nixosConfigurations.web: microvm.hypervisor: guests under crosvm are not supported by this version; use another one, such as "qemu" or "cloud-hypervisor"
    nixosConfigurations.web: microvm.vsock.cid: 2 is out of range, expected 3 to 4294967294
    nixosConfigurations.web: microvm.interfaces: macvtap interfaces on `bx*` or `blixard-wg` are not supported by this version; set `macvtap.link` to a physical interface of the host
    nixosConfigurations.web: microvm.interfaces[0].mac: "01:00:00:00:00:01" is not allowed: expected a unicast address as in 02:00:00:00:00:01
    nixosConfigurations.web: microvm.volumes[0].image: "a+b" is not allowed: expected lower-case letters, digits and `-`; the volume is named after the file, so rename the file
    nixosConfigurations.web: microvm.volumes[0].size: 0 is out of range, expected 1 to 1073741824
    nixosConfigurations.web: microvm.shares: 9p shares under /home, /root, /run/user, /tmp or /var/tmp (virtiofs can share these) are not supported by this version; set `proto = "virtiofs"`
    nixosConfigurations.web: microvm.shares[0].socket: "/run/s.sock" is not allowed: virtiofs needs the name of a socket in the VM's directory, such as `store.sock`
    nixosConfigurations.web: microvm.devices[0].path: "01:00.0" is not allowed: expected a PCI address such as 0000:01:00.0 (for a USB device, pass through its controller)
    nixosConfigurations.web: microvm.credentialFiles: "/run/secrets/key" is not allowed: expected a path relative to the tenant's credentials directory, such as `web/key`, without `..` or the suffix `.cred`; import blixard.nixosModules.guest and use its `credentials` option
    nixosConfigurations.web: microvm.socket: first
    nixosConfigurations.web: microvm.shares[0].source: second
    "#);
}

#[test]
fn guest_of_a_host_is_named_once_by_its_place_in_microvm_vms() {
    let keys = json!({ "labels": { "blixard/declared-in": "server" }, "vsockCid": 3 });
    let guests = ["db", "wiki", "My.VM"].map(|name| converted(name, &keys));
    insta::assert_snapshot!(problems(guests.to_vec()), @r#"
    nixosConfigurations.server: microvm.vms.wiki: microvm.vsock.cid: the vsock context id 3 is already used by nixosConfigurations.server: microvm.vms.db
    nixosConfigurations.server: microvm.vms: the VM name "My.VM" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    "#);
}

#[test]
fn hint_for_a_converted_guest_names_the_migration_guide() {
    let keys = json!({ "vsockCid": 2 });
    let hints = [converted("web", &keys), evaluated("db", spec(&keys))];
    let hints: Vec<_> = admit(hints.to_vec()).unwrap_err().iter().map(ValidationError::hint).collect();
    assert!(hints[0].contains("plain-microvm-nix.md") && hints[1].contains("schema.json"), "{hints:?}");
}

fn group(attribute: &str, replicas: u32) -> EvaluatedVm {
    evaluated(attribute, spec(&json!({ "replicas": replicas })))
}

#[test]
fn replica_name_must_not_match_another_attribute() {
    let single = || evaluated("web-1", spec(&json!({})));
    assert_eq!(
        problems(vec![group("web", 2), single()]),
        "microvms.web-1: default/web-1 is also the name of a replica of microvms.web"
    );
    assert_eq!(
        problems(vec![single(), group("web", 2)]),
        "microvms.web: blixard.replicas: the replica default/web-1 has the same name as microvms.web-1"
    );
    assert!(problems(vec![group("web", 2), group("web-1", 2)]).contains("name of a replica"));
}

#[test]
fn name_that_only_resembles_a_replica_is_accepted() {
    let admitted = admit(vec![group("web", 2), group("web-01", 1), group("web-2", 1)]).unwrap();
    let replicas: Vec<_> = admitted.iter().map(|vm| vm.definition.replicas).collect();
    assert_eq!(replicas, [Some(2), Some(1), Some(1)]);
}

#[test]
fn name_of_last_replica_must_fit() {
    let name = "a".repeat(61);
    assert!(admit(vec![group(&name, 10)]).is_ok());
    let problem = problems(vec![group(&name, 11)]);
    assert!(problem.contains("last replica is invalid: the VM name has 64 bytes"), "{problem}");
}

#[test]
fn configuration_name_becomes_a_valid_vm_name() {
    let admitted = admit(vec![converted("Web-x86_64", &json!({}))]).unwrap();
    assert_eq!(admitted[0].vm.to_string(), "default/web-x86-64");
}

#[test]
fn configurations_with_the_same_vm_name_are_refused() {
    let errors = admit(vec![converted("a-b", &json!({})), converted("a_b", &json!({}))]).unwrap_err();
    let expected = "nixosConfigurations.a_b: VM default/a-b is already defined by nixosConfigurations.a-b";
    assert_eq!(errors[0].to_string(), expected);
}

#[test]
fn every_obstacle_of_a_converted_guest_is_listed_once() {
    let volume = |image: &str| json!({ "name": "a", "image": image, "sizeMib": 1 });
    let keys = json!({
        "microvmNix": { "refusals": ["microvm.devices[0].bus: USB"] },
        "devices": ["vendorid=1"],
        "volumes": [volume("../a"), volume("/tank/a"), volume("../b")],
        "hypervisor": "crosvm",
    });
    let found = problems(vec![converted("web", &keys)]);
    let options: Vec<_> = found
        .lines()
        .map(|line| line.split(": microvm.").nth(1).unwrap().split(':').next().unwrap())
        .collect();
    assert_eq!(options, ["devices[0].bus", "volumes[0].image", "volumes[2].image", "hypervisor"]);
}

#[test]
fn shares_and_lans_are_encoded() {
    let keys = json!({
        "autostart": false,
        "identity": {},
        "network": { "ipv6": true, "lans": { "iot": {} } },
        "shares": [{ "tag": "My_db", "source": "/srv", "protocol": "9p", "state": true, "mountPoint": "/db" }],
    });
    let vm = admit(vec![evaluated("web", spec(&keys))]).unwrap().remove(0);
    let settings = vm.definition.data_settings();
    assert!(vm.spec.has_ipv6() && vm.spec.is_on_lan() && settings.starts_stopped);
    assert_eq!(json!(settings.mount_points), json!({ "my-db": "/db" }));
}

#[test]
fn lan_must_not_bypass_a_sign_in_or_reach_a_command_line() {
    let guarded =
        json!({ "port": 80, "domains": ["a.example"], "auth": { "vm": "sso", "port": "http", "path": "/" } });
    for (key, value, words) in [
        ("ports", json!({ "http": guarded }), "bypass the sign-in"),
        ("network", json!({ "lans": { "a b": {} } }), "a LAN's name"),
        ("network", json!({ "lans": { "a": { "mac": "a; b" } } }), "unicast"),
    ] {
        let found =
            refused("web", &json!({ "identity": {}, "network": { "lans": { "iot": {} } }, key: value }));
        assert!(found.contains(words), "{found}");
    }
}

#[test]
fn adopted_item_is_refused_by_its_microvm_option() {
    let share = |source: &str| json!({ "tag": source.len().to_string(), "source": source, "protocol": "9p" });
    let with = |declared, adopted| json!({ "shares": [share(declared), share(adopted)], "adoptedIndexes": { "shares": [3] } });
    let found = refused("web", &with("/srv", "../state"));
    assert!(found.starts_with("microvms.web: microvm.shares[3].source: "), "{found}");
    let found = refused("web", &with("../state", "/srv"));
    assert!(found.starts_with("microvms.web: blixard.shares[0].source: "), "{found}");
}

#[test]
fn unknown_hypervisor_is_not_offered_a_refused_one() {
    let found = problems(vec![converted("web", &json!({ "hypervisor": "vfkit" }))]);
    assert!(found.contains("vfkit") && found.contains("qemu") && !found.contains("crosvm"), "{found}");
}

#[test]
fn guests_of_different_hosts_may_have_one_cid() {
    let of =
        |name, host| converted(name, &json!({ "vsockCid": 3, "labels": { "blixard/declared-in": host } }));
    assert_eq!(admit(vec![of("a", "alpha"), of("b", "beta")]).unwrap().len(), 2);
    let found = problems(vec![of("a", "alpha"), of("b", "beta"), of("c", "alpha")]);
    assert!(found.ends_with("already used by nixosConfigurations.alpha: microvm.vms.a"), "{found}");
}
