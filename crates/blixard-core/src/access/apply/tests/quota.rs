//! Quotas and `allow`: what counts, and that only additions are refused.

use std::assert_matches;

use blixard_model::definition::{ShareProtocol, VolumeKind};
use blixard_model::{Definition, GenerationNumber};
use proptest::prelude::*;
use serde_json::json;

use crate::access::state::{QuotaResource, TenantUse};
use crate::fixture::{
    Cluster, definition, delete, deploy, desired, failed, place, policy, report, running, share, spec, vm,
    volume,
};
use crate::model::command::Command;
use crate::model::rejection::{AccessRejection, Rejection};
use crate::model::{Desired, HealthStatus, VmReport};

fn shop(limits: &str) -> Command {
    policy(&format!(r#"{{ "tenants": {{ "shop": {limits} }} }}"#))
}

fn limited(limits: &str) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 100_000)]);
    cluster.ok(shop(limits));
    cluster
}

fn used(cluster: &Cluster) -> TenantUse {
    cluster.state.tenant_use()[&"shop".parse().unwrap()]
}

fn refusal(cluster: &mut Cluster, name: &str, spec: Definition) -> Option<AccessRejection> {
    match cluster.apply(deploy(vec![definition(name, "new", spec)])) {
        Err(Rejection::Access(rejection)) => Some(rejection),
        _ => None,
    }
}

fn with_disks(local_mib: u64) -> Definition {
    let volumes =
        vec![volume("data", local_mib, VolumeKind::Local), volume("tmp", 10, VolumeKind::Ephemeral)];
    Definition { disks: volumes, ..spec(100) }
}

#[test]
fn each_quota_refuses_with_both_values() {
    let quotas = [r#""vms": 1"#, r#""vcpus": 1"#, r#""memoryMib": 199"#, r#""diskMib": "1GiB""#];
    let messages = quotas.map(|quota| {
        let mut cluster = limited(&format!(r#"{{ "quota": {{ {quota} }} }}"#));
        cluster.deploy("shop/web", "a", with_disks(1014));
        cluster.deploy("other/web", "a", with_disks(1014));
        cluster.ok(desired("shop/web", Desired::Stopped));
        refusal(&mut cluster, "shop/db", with_disks(1014)).unwrap().to_string()
    });
    let expected = [
        "tenant shop would use 2 VMs, and its quota is 1 VM",
        "tenant shop would use 2 vCPUs, and its quota is 1 vCPU",
        "tenant shop would use 200 MiB of memory, and its quota is 199 MiB",
        "tenant shop would use 2 GiB of disk, and its quota is 1 GiB",
    ];
    assert_eq!(messages, expected);
}

#[test]
fn overhead_counts_only_above_its_default() {
    let mut cluster = limited("{}");
    let mut spec = Definition::minimal(1, 512);
    cluster.deploy("shop/web", "a", spec.clone());
    assert_eq!(used(&cluster).memory_mib, 512);
    spec.resources.overhead_mib += 100;
    cluster.deploy("shop/web", "a", spec);
    assert_eq!(used(&cluster).memory_mib, 612);
}

#[test]
fn volume_counts_once_and_outlives_its_vm() {
    let mut cluster = limited("{}");
    cluster.deploy("shop/db", "a", with_disks(100));
    assert_eq!(used(&cluster).disk_mib, 110);
    cluster.start_on("shop/db", 1, 1);
    cluster.deploy("shop/db", "a", with_disks(50));
    assert_eq!(used(&cluster).disk_mib, 110, "volumes do not shrink");
    cluster.ok(delete("shop/db"));
    cluster.ok(report(1, "shop/db", 1, VmReport::Stopped));
    assert_eq!(used(&cluster), TenantUse { disk_mib: 100, ..TenantUse::default() });
}

#[test]
fn tenant_above_lowered_quota_can_redeploy_and_shrink() {
    let mut cluster = limited("{}");
    cluster.deploy("shop/web", "a", spec(900));
    cluster.ok(shop(r#"{ "quota": { "memoryMib": 100 } }"#));
    cluster.deploy("shop/web", "b", spec(900));
    cluster.deploy("shop/web", "b", spec(800));
    assert!(refusal(&mut cluster, "shop/web", spec(801)).is_some());
}

#[test]
fn rollback_never_exceeds_quota() {
    for (other_mib, generation) in [(100, 1), (500, 2)] {
        let mut cluster = limited(r#"{ "quota": { "memoryMib": 1000 } }"#);
        cluster.deploy_running("shop/web", 1, spec(900));
        cluster.deploy("shop/web", "b", spec(100));
        cluster.deploy("shop/db", "a", spec(other_mib));
        cluster.ok(report(1, "shop/web", 1, failed(2, "panic")));
        assert_eq!(cluster.vm("shop/web").target, GenerationNumber(generation));
    }
}

#[test]
fn host_resource_needs_entry_in_allow() {
    let mac = "02:00:00:00:00:01";
    let link = json!({ "link": "eno1", "mode": "bridge" });
    let cases = [
        ("ports", json!({ "http": { "port": 80, "publish": 8080 } }), r#""ports": [8080]"#),
        (
            "shares",
            json!([{ "tag": "s", "source": "/nix/store", "protocol": "9p" }]),
            r#""directories": ["/nix/store"]"#,
        ),
        ("devices", json!(["0000:01:00.0"]), r#""devices": ["0000:01:00.0"]"#),
        (
            "interfaces",
            json!([{ "kind": "tap", "id": "t", "mac": mac, "bridge": "br0" }]),
            r#""bridges": ["br0"]"#,
        ),
        ("interfaces", json!([{ "kind": "tap", "id": "t", "mac": mac }]), r#""lan": true"#),
        (
            "interfaces",
            json!([{ "kind": "macvtap", "id": "t", "mac": mac, "macvtap": link }]),
            r#""lan": true"#,
        ),
        ("network", json!({ "mode": "lan" }), r#""lan": true"#),
        ("account", json!({ "user": "web", "group": "kvm" }), r#""accounts": ["web", "kvm"]"#),
        (
            "volumes",
            json!([{ "name": "m", "image": "m", "sizeMib": 1, "kind": "shared" }]),
            r#""sharedVolumes": ["m"]"#,
        ),
        ("placement", json!({ "preempts": true }), r#""preemption": true"#),
    ];
    for (key, value, allow) in cases {
        let mut json = serde_json::to_value(spec(100)).unwrap();
        json[key] = value;
        let spec: Definition = serde_json::from_value(json).unwrap();
        let mut cluster = limited("{}");
        let refused = refusal(&mut cluster, "shop/web", spec.clone());
        assert_matches!(refused, Some(AccessRejection::NotAllowed { .. }), "{allow}: {refused:?}");
        assert_eq!(refusal(&mut cluster, "undeclared/web", spec.clone()), None, "{allow}");
        cluster.ok(shop(&format!(r#"{{ "allow": {{ {allow} }} }}"#)));
        assert_eq!(refusal(&mut cluster, "shop/web", spec), None, "{allow}");
    }
}

#[test]
fn affinity_cannot_name_other_tenants_vm() {
    let mut cluster = limited("{}");
    for (peer, is_refused) in [("blog/web", true), ("web", true), ("shop/db", false)] {
        let mut spec = spec(100);
        spec.placement.anti_affinity.insert("blixard/vm".to_owned(), peer.to_owned());
        assert_eq!(refusal(&mut cluster, "shop/web", spec).is_some(), is_refused, "{peer}");
    }
}

#[test]
fn vm_keeps_but_cannot_extend_withdrawn_resource() {
    let writable = Definition { shares: vec![share("/srv/media", ShareProtocol::NineP)], ..spec(100) };
    let mut read_only = writable.clone();
    read_only.shares[0].read_only = true;
    let mut cluster = limited(r#"{ "allow": { "directories": ["/srv/media"] } }"#);
    cluster.deploy("shop/web", "a", read_only.clone());
    cluster.ok(shop("{}"));
    cluster.deploy("shop/web", "b", read_only.clone());
    assert!(refusal(&mut cluster, "shop/web", writable).is_some());
    assert!(refusal(&mut cluster, "shop/db", read_only).is_some());
}

proptest! {
    /// Deployments, starts, failures with rollbacks, and deletions in any order.
    #[test]
    fn use_never_exceeds_quota(steps in prop::collection::vec((0..5_u8, 0..4_u8, 1..9_u64), 1..60)) {
        let mut cluster = limited(r#"{ "quota": { "vms": 3, "vcpus": 6, "memoryMib": 1200, "diskMib": 900 } }"#);
        for (step, number, size) in steps {
            let name = format!("shop/vm{number}");
            let (epoch, target) =
                cluster.state.vms.get(&vm(&name)).map_or((0, 0), |vm| (vm.last_epoch.0, vm.target.0));
            let mut spec = if number < 2 { spec(100) } else { with_disks(size * 100) };
            (spec.resources.memory_mib, spec.resources.vcpus) = (size * 100, u32::try_from(size % 3 + 1).unwrap());
            let commands = match step {
                0 | 1 => vec![deploy(vec![definition(&name, "a", spec)])],
                2 => vec![place(&name, 1, epoch + 1), report(1, &name, epoch + 1, running(target, HealthStatus::Healthy))],
                3 => vec![report(1, &name, epoch, failed(target, "panic"))],
                _ => vec![delete(&name), report(1, &name, epoch, VmReport::Stopped)],
            };
            for command in commands {
                let _ = cluster.apply(command);
                for (resource, quota) in QuotaResource::ALL.into_iter().zip([3, 6, 1200, 900]) {
                    prop_assert!(used(&cluster).of(resource) <= quota, "{:?}", used(&cluster));
                }
            }
        }
    }
}
