//! The generated messages are those of the release, and the wrappers convert to and from them.

use blixard_core::problems::{Problem, Severity};
use blixard_core::status::deployment::DeploymentStatus;
use blixard_core::status::gitops::GitopsStatus;
use blixard_core::status::vm::VmStatus;
use blixard_proto::v1;
use blixard_types::{ClosureRef, Sha256Hash, StorePath};

#[test]
fn descriptors_are_those_of_the_release() {
    assert_eq!(
        Sha256Hash::of(blixard_proto::DESCRIPTORS).to_string(),
        "sha256-yyMhULx2RHf8fj5T8tusoPA/fUjJq8CS7ecmt4O6N4c="
    );
}

#[test]
fn closure_round_trips_through_released_messages() {
    let nar_hash = Sha256Hash::of(b"nar");
    let closure = ClosureRef {
        root: StorePath::of_source(nar_hash).unwrap(),
        nar_hash,
        closure_digest: Sha256Hash::of(b"closure"),
        path_count: 3,
        nar_size: 4096,
    };
    let v1::ManifestRequest { closure: message } = blixard_proto::manifest_request(&closure);
    assert_eq!(blixard_proto::closure_from(message), Ok(closure));
    assert_eq!(blixard_proto::closure_from(None).unwrap_err().to_string(), "closure: is missing");
}

#[test]
fn statuses_convert_to_released_enums() {
    assert_eq!(v1::VmStatus::from(VmStatus::Paused), v1::VmStatus::Paused);
    assert_eq!(v1::GitopsStatus::from(GitopsStatus::Refused), v1::GitopsStatus::Refused);
    assert_eq!(v1::DeploymentStatus::from(DeploymentStatus::Reverted), v1::DeploymentStatus::Reverted);
    assert_eq!(v1::Severity::from(Severity::Critical), v1::Severity::Critical);
}

const _: fn(Problem) -> v1::Problem = v1::Problem::from;

// The generator's options choose these types; the descriptors do not.
const _: fn(v1::DeployRequest) -> prost::bytes::Bytes = |request| request.request_id;
const _: fn(v1::WhoAmIResponse) -> std::collections::BTreeMap<String, String> = |response| response.roles;
