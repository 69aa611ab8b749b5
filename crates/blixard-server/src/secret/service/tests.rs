//! Which node may receive secrets and the cluster key, and how secrets affect VMs.

use blixard_core::model::Restart;
use blixard_model::{Definition, Epoch, GenerationNumber, NodeId, Sha256Hash, VmId};
use tonic::{Code, Extensions};

use super::peer::{Release, release};
use super::*;
use crate::fencing::leader::tests::bench::{Bench, HERE, HOST, OPEN};
use crate::keyring::Encrypted;
use crate::{Caller, LocalUser};

fn set(bench: &Bench, id: &str, ciphertext: &str) {
    let command = SecretCommand::Set { id: id.parse().unwrap(), ciphertext: ciphertext.to_owned() };
    bench.log.append(Command::Secret(command));
}

fn using(secret: &str) -> Definition {
    Definition { secrets: vec![secret.to_owned()], ..Definition::minimal(1, 64) }
}

/// A cluster with three secrets, in which `web` uses one and is placed on `OPEN`.
fn placed() -> (Bench, VmId) {
    let bench = Bench::elected(None);
    bench.log.append(Command::Secret(SecretCommand::AdoptKey { fingerprint: Sha256Hash([1; 32]) }));
    for id in ["key", "unused", "shop/key"] {
        set(&bench, id, id);
    }
    let vm = bench.deployed_with("web", using("key"));
    bench.log.append(Command::Place { vm: vm.clone(), node: NodeId(OPEN), epoch: Epoch(1) });
    assert_eq!(bench.server.state.read(|state| state.vms[&vm].run.host()), Some(NodeId(OPEN)));
    (bench, vm)
}

fn fetch(bench: &Bench, node: u64, vm: &VmId) -> Result<Release, Code> {
    let released = bench.server.state.read(|state| release(state, NodeId(node), vm, GenerationNumber(1)));
    released.map_err(|status| status.code())
}

#[tokio::test(start_paused = true)]
async fn host_receives_only_secrets_in_spec() {
    let (bench, vm) = placed();
    let ciphertexts = vec![Encrypted {
        id: "key".parse().unwrap(),
        ciphertext: "key".to_owned(),
        key: Sha256Hash([1; 32]),
    }];
    assert_eq!(fetch(&bench, OPEN, &vm), Ok(Release { ciphertexts, host_key: false }));
}

#[tokio::test(start_paused = true)]
async fn host_cannot_fetch_for_vm_placed_elsewhere() {
    let (bench, vm) = placed();
    for node in [HOST, HERE.0] {
        assert_eq!(fetch(&bench, node, &vm), Err(Code::PermissionDenied));
    }
}

#[tokio::test(start_paused = true)]
async fn host_cannot_fetch_for_unplaced_or_unknown_vm() {
    let (bench, _) = placed();
    for vm in [bench.deployed_with("waiting", using("unused")), "unknown".parse().unwrap()] {
        assert_eq!(fetch(&bench, OPEN, &vm), Err(Code::PermissionDenied));
    }
}

#[tokio::test(start_paused = true)]
async fn host_cannot_fetch_for_replaced_generation() {
    let (bench, vm) = placed();
    bench.deployed("web", 64);
    assert_eq!(fetch(&bench, OPEN, &vm), Err(Code::PermissionDenied));
}

#[tokio::test(start_paused = true)]
async fn users_cannot_call_peer_service() {
    let (bench, _) = placed();
    let api = SecretApi { server: bench.server.clone() };
    let mut extensions = Extensions::default();
    assert_eq!(api.server.calling_member(&extensions).unwrap_err().code(), Code::PermissionDenied);
    extensions.insert(LocalUser(1000));
    assert_eq!(api.server.calling_member(&extensions).unwrap_err().code(), Code::PermissionDenied);
    extensions.insert(LocalUser(0));
    assert_eq!(api.server.calling_member(&extensions).unwrap(), HERE);
}

#[tokio::test(start_paused = true)]
async fn host_cannot_read_cluster_key() {
    let (bench, _) = placed();
    let api = SecretApi { server: bench.server.clone() };
    assert_eq!(api.require_server(NodeId(OPEN)).unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn only_changed_secret_in_spec_restarts_vm() {
    let (bench, vm) = placed();
    let restart = || bench.server.state.read(|state| state.vms[&vm].restart);
    for (id, ciphertext) in [("key", "key"), ("unused", "new"), ("shop/key", "new")] {
        set(&bench, id, ciphertext);
        assert_eq!(restart(), Restart::No, "{id}");
    }
    set(&bench, "key", "new");
    assert_eq!(restart(), Restart::Requested);
}

#[tokio::test(start_paused = true)]
async fn used_secret_is_not_deleted() {
    let (bench, _) = placed();
    for id in ["key", "unused", "shop/key"] {
        bench.log.append(Command::Secret(SecretCommand::Delete { id: id.parse().unwrap() }));
    }
    let left = bench.server.state.read(|state| views(state, &Caller::unrestricted(), ""));
    assert_eq!(left.iter().map(|info| info.secret.as_str()).collect::<Vec<_>>(), ["default/key"]);
    assert_eq!(left[0].used_by, ["default/web"]);
}

#[tokio::test(start_paused = true)]
async fn secret_of_another_tenant_counts_as_missing() {
    let (bench, _) = placed();
    let vm = bench.deployed_with("blog/web", Definition { tenant: "blog".parse().unwrap(), ..using("key") });
    assert!(bench.server.state.read(|state| !state.vms.contains_key(&vm)));
}

#[tokio::test(start_paused = true)]
async fn total_size_of_secrets_is_bounded() {
    let (bench, _) = placed();
    let ciphertext = "A".repeat(512 << 10);
    for number in 0..20 {
        set(&bench, &format!("large/{number}"), &ciphertext);
    }
    assert_eq!(bench.server.state.read(|state| views(state, &Caller::unrestricted(), "large")).len(), 15);
}

#[tokio::test(start_paused = true)]
async fn same_value_restarts_no_vm_during_a_rotation() {
    let bench = Bench::elected(None);
    let api = SecretApi { server: Server { consensus: bench.log.clone(), ..bench.server.clone() } };
    let [old, new] = [(), ()].map(|()| blixard_pki::ClusterKey::generate().unwrap());
    for key in [&old, &new] {
        api.server.keyring.files().save_cluster_key(key).unwrap();
    }
    let id = "key".parse().unwrap();
    let set = async |value: &[u8]| {
        api.store(api.server.proposer().fresh_request(), None, &id, value).await.unwrap()
            != Outcome::Unchanged
    };
    bench.log.append(Command::Secret(SecretCommand::AdoptKey { fingerprint: old.fingerprint() }));
    assert!(set(b"value").await);
    bench.log.append(Command::Secret(SecretCommand::RotateKey { fingerprint: new.fingerprint() }));
    assert_eq!([set(b"value").await, set(b"other").await], [false, true]);
}
