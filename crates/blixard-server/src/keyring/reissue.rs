//! Answers nodes during a rotation of the certificate authority (CA).
//!
//! A certificate from the old CA proves little, because its key may be stolen. It is enough only to register a key and
//! to receive a certificate for that key. Everything else, including the new CA key, needs the new certificate.

use blixard_api::v1::{RotationPhase, RotationRequest, RotationResponse};
use blixard_core::model::command::{Command, MembershipCommand, RotationReport};
use blixard_core::model::{self, PeerStatus, Principal, Rotation};
use blixard_model::Sha256Hash;
use blixard_pki::{Authority, PeerIdentity, Root, SigningRequest, Subject};
use tonic::Status;

use super::issue::no_key;
use crate::Server;
use crate::status::internal;

/// Records the caller's progress, and returns the state of the rotation.
pub(crate) async fn answer_rotation(
    server: &Server,
    caller: PeerIdentity,
    request: &RotationRequest,
) -> Result<RotationResponse, Status> {
    server.linearize().await?;
    let current = || server.state.read(|state| state.registry.rotation.clone());
    if let Some(rotation) = current()
        && let Some(report) = report(caller, request, &rotation)?
    {
        require_member(server, caller)?;
        record(server, caller, &rotation, report).await?;
    }
    let Some(rotation) = current() else { return Ok(RotationResponse::default()) };
    let wants_certificate = request.completed() == RotationPhase::Trust && is_about(request, &rotation);
    let certificate = if wants_certificate { issue(server, caller, request, &rotation)? } else { Vec::new() };
    let phase = phase_to(rotation.phase).into();
    Ok(RotationResponse { phase, root: rotation.root.into(), certificate: certificate.into() })
}

pub(crate) fn phase_to(phase: model::RotationPhase) -> RotationPhase {
    match phase {
        model::RotationPhase::Trust => RotationPhase::Trust,
        model::RotationPhase::Issue => RotationPhase::Issue,
        model::RotationPhase::Retire => RotationPhase::Retire,
    }
}

/// The CA that issued the caller's certificate. A server receives no other CA key.
pub(crate) fn issuer_of(server: &Server, caller: PeerIdentity) -> Result<Authority, Status> {
    require_member(server, caller)?;
    let files = server.keyring.files();
    let roots = files.trusted_roots().map_err(internal)?;
    let root = roots.iter().find(|root| root.has_issued(&caller)).ok_or_else(no_key)?;
    files.authority_of(root).map_err(internal)?.ok_or_else(no_key)
}

/// Rejects a serial number that the cluster has not issued. Call this after a linearizable read.
fn require_member(server: &Server, caller: PeerIdentity) -> Result<(), Status> {
    if server.state.read(|state| state.peer_status(caller.node, caller.serial)) == PeerStatus::Member {
        return Ok(());
    }
    let PeerIdentity { node, serial, .. } = caller;
    Err(Status::permission_denied(format!("certificate {} of node {node} is not valid", serial.0)))
}

fn is_about(request: &RotationRequest, rotation: &Rotation) -> bool {
    request.fingerprint == rotation.fingerprint().0.as_slice()
}

fn root(rotation: &Rotation) -> Result<Root, Status> {
    Root::new(rotation.root.clone()).map_err(internal)
}

/// The progress that a request reports. `None` if it only reads, or belongs to a rotation that was replaced.
fn report(
    caller: PeerIdentity,
    request: &RotationRequest,
    rotation: &Rotation,
) -> Result<Option<RotationReport>, Status> {
    if !is_about(request, rotation) {
        return Ok(None);
    }
    Ok(Some(match request.completed() {
        RotationPhase::Unspecified => return Ok(None),
        RotationPhase::Trust => {
            RotationReport::Trusts { key: Sha256Hash::of(&request.signing_request), shown: caller.serial }
        }
        _ if !root(rotation)?.has_issued(&caller) => {
            return Err(Status::permission_denied("this report requires a certificate from the new CA"));
        }
        RotationPhase::Issue => RotationReport::Switched,
        RotationPhase::Retire => RotationReport::Retired,
    }))
}

/// Proposes a report unless it is a repetition. Nodes repeat their reports while they wait for others.
async fn record(
    server: &Server,
    caller: PeerIdentity,
    rotation: &Rotation,
    report: RotationReport,
) -> Result<(), Status> {
    let node = caller.node;
    let is_known = rotation.nodes.get(&node).is_some_and(|known| match report {
        RotationReport::Trusts { key, .. } => {
            let needs_serial = rotation.phase == model::RotationPhase::Issue && known.serial.is_none();
            known.disputed || (key == known.key && !needs_serial)
        }
        RotationReport::Switched => known.completed >= model::RotationPhase::Issue,
        RotationReport::Retired => known.completed >= model::RotationPhase::Retire,
    });
    // After a recovery, a phase may be complete although no report has ended it.
    let is_due = !rotation.exposed && server.state.read(|state| state.rotation_waits_for().is_empty());
    if is_known && !is_due {
        return Ok(());
    }
    let command = MembershipCommand::ReportRotation { node, fingerprint: rotation.fingerprint(), report };
    server.proposer().by(Some(Principal::Node { node })).submit(Command::Membership(command)).await?;
    Ok(())
}

/// Issues the caller's certificate from the new CA (DER). Empty while no serial number is allocated for it.
fn issue(
    server: &Server,
    caller: PeerIdentity,
    request: &RotationRequest,
    rotation: &Rotation,
) -> Result<Vec<u8>, Status> {
    let PeerIdentity { node, cluster, .. } = caller;
    let Some(progress) = rotation.nodes.get(&node) else { return Ok(Vec::new()) };
    if progress.disputed || progress.key != Sha256Hash::of(&request.signing_request) {
        let text =
            format!("two machines claim to be node {node}; run `blixard cluster rotate-ca` on a server");
        return Err(Status::permission_denied(text));
    }
    let Some(serial) = progress.serial else { return Ok(Vec::new()) };
    let authority = server.keyring.files().authority_of(&root(rotation)?).map_err(internal)?;
    let subject = Subject { node, cluster, serial, server: server.is_server(node) };
    let signing = SigningRequest(request.signing_request.to_vec());
    let issued = authority.ok_or_else(no_key)?.issue(&signing, subject, server.clock.wall());
    issued.map_err(|error| Status::invalid_argument(blixard_model::chain(&error)))
}

#[cfg(test)]
mod tests {
    use blixard_core::time::UnixMillis;
    use blixard_model::{CertificateSerial, ClusterId};
    use blixard_pki::{Credentials, NodeKey};
    use tonic::Code;

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HERE};

    const CLUSTER: ClusterId = ClusterId([1; 16]);

    fn certified(authority: &Authority, serial: u64) -> PeerIdentity {
        let key = NodeKey::generate().unwrap();
        let subject =
            Subject { node: HERE, cluster: CLUSTER, serial: CertificateSerial(serial), server: true };
        let certificate = authority.issue(&key.signing_request().unwrap(), subject, UnixMillis(0)).unwrap();
        Credentials::new(&key, &certificate, authority.root()).unwrap().identity()
    }

    fn request(completed: RotationPhase, new: &Authority, signing_request: &[u8]) -> RotationRequest {
        RotationRequest {
            completed: completed.into(),
            fingerprint: new.root().fingerprint().0.to_vec().into(),
            signing_request: signing_request.to_vec().into(),
        }
    }

    /// A rotation in which this server has registered `key`, and was allocated serial number 2.
    fn issuing(key: &SigningRequest) -> (Bench, [Authority; 2], Rotation) {
        let bench = Bench::elected(None);
        let [old, new] = [(), ()].map(|()| Authority::create(CLUSTER, UnixMillis(0)).unwrap());
        let files = bench.server.keyring.files();
        files.save_authority(&old).unwrap();
        files.save_next_authority(&new).unwrap();
        files.trust(new.root()).unwrap();
        let report = RotationReport::Trusts { key: Sha256Hash::of(&key.0), shown: CertificateSerial(1) };
        let report =
            MembershipCommand::ReportRotation { node: HERE, fingerprint: new.root().fingerprint(), report };
        for command in [
            MembershipCommand::AdoptAuthority { fingerprint: old.root().fingerprint() },
            MembershipCommand::CertifyNode { node: HERE, shown: None },
            MembershipCommand::BeginRotation {
                root: new.root().der().to_vec(),
                origin: HERE,
                restart: false,
            },
            report.clone(),
            report,
        ] {
            bench.log.append(Command::Membership(command));
        }
        let rotation = bench.server.state.read(|state| state.registry.rotation.clone()).unwrap();
        (bench, [old, new], rotation)
    }

    fn signing_request() -> SigningRequest {
        NodeKey::generate().unwrap().signing_request().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn new_ca_key_requires_certificate_from_new_ca() {
        let (bench, [old, new], _) = issuing(&signing_request());
        let received = |caller| issuer_of(&bench.server, caller).map(|sent| sent.root().clone());
        assert_eq!(&received(certified(&new, 2)).unwrap(), new.root());
        assert_eq!(&received(certified(&old, 2)).unwrap(), old.root());
        assert_eq!(received(certified(&old, u64::MAX)).unwrap_err().code(), Code::PermissionDenied);
    }

    #[tokio::test(start_paused = true)]
    async fn only_registered_key_is_certified() {
        let key = signing_request();
        let (bench, [old, new], rotation) = issuing(&key);
        let ask = |key: &SigningRequest| {
            issue(&bench.server, certified(&old, 1), &request(RotationPhase::Trust, &new, &key.0), &rotation)
        };
        assert_ne!(ask(&key).unwrap(), b"");
        assert_eq!(ask(&signing_request()).unwrap_err().code(), Code::PermissionDenied);
    }

    #[tokio::test(start_paused = true)]
    async fn later_phases_require_certificate_from_new_ca() {
        let (_bench, [old, new], rotation) = issuing(&signing_request());
        for phase in [RotationPhase::Issue, RotationPhase::Retire] {
            let request = request(phase, &new, &[]);
            assert!(report(certified(&new, 2), &request, &rotation).unwrap().is_some());
            let refused = report(certified(&old, 2), &request, &rotation).unwrap_err();
            assert_eq!(refused.code(), Code::PermissionDenied);
        }
    }
}
