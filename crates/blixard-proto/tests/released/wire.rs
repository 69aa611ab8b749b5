//! Requests and the messages between nodes keep their values in the released messages.

use std::net::Ipv4Addr;

use blixard_core::cluster::directory::{Directory, Listed};
use blixard_core::fencing::grant::{Grant, Heartbeat};
use blixard_core::model::{NodeReport, Role};
use blixard_core::network::map::MapChange;
use blixard_core::ports::copies::RepositoryAccess;
use blixard_proto::{Hello, HostReport, ManifestReader, v1};
use blixard_types::{CertificateSerial, Epoch, Manifest, NodeId, PathRecord, Sha256Hash, StorePath};
use serde_json::json;

use crate::fixture::{closure, daemon, facts, failed, store_path, vm};

fn hello() -> Hello {
    Hello { node: NodeId(2), daemon: daemon(2, 1), boot: "boot".to_owned(), facts: facts(1000) }
}

fn manifest() -> Manifest {
    let record = |name: &str, reference: &str| PathRecord {
        path: store_path(name),
        nar_hash: Sha256Hash::of(name.as_bytes()),
        nar_size: 7,
        references: [store_path(reference)].into(),
    };
    Manifest::new(store_path("app"), vec![record("app", "libc"), record("libc", "libc")]).unwrap()
}

#[test]
fn hello_round_trips() {
    let message = blixard_proto::encode_hello(&hello());
    assert_eq!((message.node, message.boot_id.as_str()), (2, "boot"));
    assert_eq!(blixard_proto::decode_hello(message), Ok(hello()));
}

#[test]
fn heartbeat_takes_its_sender_from_the_hello() {
    let message = v1::Heartbeat { n: 5, fenced_by: Some(9), stopping: true, ..Default::default() };
    let heartbeat: Heartbeat = blixard_proto::decode_heartbeat(&hello(), message.clone()).unwrap();
    assert_eq!((heartbeat.node, heartbeat.n, heartbeat.stopping), (NodeId(2), 5, true));
    assert_eq!(blixard_proto::encode_heartbeat(&heartbeat), message);
}

#[test]
fn grant_distinguishes_an_absent_lease_from_zero() {
    for lease_ms in [None, Some(0), Some(6000)] {
        let content = Some(v1::grant::Content::Whole(v1::AssignmentSet::default()));
        let message = v1::Grant { n: 5, term: 3, lease_ms, content, ..Default::default() };
        let grant: Grant = blixard_proto::decode_grant(message).unwrap();
        assert_eq!((grant.n, grant.term, grant.lease_ms), (5, 3, lease_ms));
        assert_eq!(blixard_proto::encode_grant(&grant).unwrap().lease_ms, lease_ms);
    }
}

#[test]
fn host_report_round_trips() {
    let report = HostReport { sequence: 3, vm: vm("shop/web"), epoch: Epoch(4), report: failed(7, "boom") };
    let message = blixard_proto::encode_host_report(&report);
    assert_eq!((message.vm.as_str(), message.epoch, message.sequence), ("shop/web", 4, 3));
    assert_eq!(blixard_proto::decode_host_report(message), Ok(report));
}

#[test]
fn map_change_keeps_its_removals() {
    let change = MapChange {
        nodes: [(NodeId(3), None)].into(),
        vms: [(vm("shop/old"), None)].into(),
        ..MapChange::default()
    };
    let message = blixard_proto::encode_map_change(&change);
    assert_eq!(message.removed_nodes, [3]);
    assert_eq!(message.removed_vms, ["shop/old"]);
    assert_eq!(blixard_proto::decode_map_change(message), Ok(change));
}

#[test]
fn network_report_round_trips() {
    let report = NodeReport { addresses: [Ipv4Addr::new(192, 0, 2, 1)].into(), ..NodeReport::default() };
    let message = blixard_proto::encode_network_report(&report);
    assert_eq!(message.addresses, [0xc000_0201]);
    assert_eq!(blixard_proto::decode_network_report(message), Ok(report));
}

#[test]
fn directory_has_the_digest_of_its_released_message() {
    let server = Listed {
        name: "alpha".parse().unwrap(),
        roles: [Role::Server].into(),
        address: Some("alpha:7440".parse().unwrap()),
        certificates: [CertificateSerial(3)].into(),
    };
    let nodes = [(NodeId(1), server)].into();
    let directory = Directory { nodes, highest_node: NodeId(8), highest_serial: CertificateSerial(11) };
    let encoded = blixard_proto::directory_to(&directory);
    assert_eq!(encoded.1, Sha256Hash::of(&prost::Message::encode_to_vec(&encoded.0)));
    assert_eq!(blixard_proto::directory_from(encoded.0), Ok(directory));
}

#[test]
fn repository_round_trips_with_its_secrets() {
    let repository = serde_json::from_value(json!({ "url": "/srv/backups", "secret": "key" })).unwrap();
    let access = RepositoryAccess { repository, password: b"password".to_vec(), login: b"login".to_vec() };
    let message = blixard_proto::encode_repository(access.clone()).unwrap();
    assert_eq!(message.password, "password");
    assert_eq!(blixard_proto::decode_repository(Some(message)), Ok(access));
}

#[test]
fn fetch_request_names_its_closure() {
    let request = blixard_proto::fetch_closure(&closure("app")).request;
    let Some(v1::fetch_request::Request::Closure(message)) = request else { panic!("{request:?}") };
    assert_eq!(blixard_proto::closure_from(Some(message)), Ok(closure("app")));
}

#[test]
fn manifest_round_trips_through_its_parts() {
    let closure = manifest().closure_ref().unwrap();
    let mut reader = ManifestReader::new(&closure);
    for part in blixard_proto::manifest_parts(&manifest()) {
        reader.push(part).unwrap();
    }
    assert_eq!(reader.finish(), Ok(manifest()));
}

#[test]
fn locked_source_must_stay_inside_its_tree() {
    let source = |subdir: &str| v1::FlakeSource {
        path: store_path("source").to_string(),
        nar_hash: Sha256Hash::of(b"source").to_string(),
        subdir: subdir.to_owned(),
        ..Default::default()
    };
    assert_eq!(blixard_proto::locked_source(&source("infra")).unwrap().subdir, "infra");
    assert_eq!(blixard_proto::locked_source(&source("..")).unwrap_err().field, "source.subdir");
}

#[test]
fn offered_path_must_follow_from_its_hash() {
    let hash = Sha256Hash::of(b"source");
    let offer = |path: StorePath| {
        blixard_proto::offered_source(&v1::OfferedSource {
            path: path.to_string(),
            nar_hash: hash.to_string(),
        })
    };
    assert_eq!(offer(StorePath::of_source(hash).unwrap()).unwrap().nar_hash(), hash);
    assert_eq!(offer(store_path("source")).unwrap_err().field, "offer.path");
}
