//! Starts a rotation of the certificate authority (CA), and reports its progress. The nodes advance it by themselves.

use blixard_api::hint::with_hint;
use blixard_api::v1::{RotateCaRequest, RotateCaResponse};
use blixard_core::model::rejection::MembershipRejection;
use blixard_core::model::{ClusterState, Feature, Node, Principal};
use tonic::{Extensions, Status};

use super::ClusterApi;
use crate::keyring::reissue::phase_to;
use crate::{is_root_or_declared_admin, keyring, status};

impl ClusterApi {
    pub(super) async fn rotate(
        &self,
        request: RotateCaRequest,
        by: Option<Principal>,
    ) -> Result<RotateCaResponse, Status> {
        let server = &self.server;
        server.linearize().await?;
        let exposed = server.state.read(|state| Some(state.registry.rotation.as_ref()?.exposed));
        let restart = request.restart || exposed == Some(true);
        if !request.status_only && (exposed.is_none() || restart) {
            let id = self.server.request_id(&request.request_id)?;
            server.state.read(check_nodes)?;
            keyring::begin_rotation(server, id, by, restart).await?;
        }
        Ok(server.state.read(progress))
    }
}

/// Rejects every caller but root on this server's socket and declared admins. A forwarded request has no local user.
pub(crate) fn require_root_or_admin(
    extensions: &Extensions,
    object: &str,
    command: &str,
) -> Result<(), Status> {
    if is_root_or_declared_admin(extensions) {
        return Ok(());
    }
    let hint = format!(
        "run `sudo blixard cluster {command}` on a server, or run it as a user who is an admin in `blixard.cluster`"
    );
    Err(with_hint(Status::permission_denied(format!("only root on a server may rotate {object}")), &hint))
}

/// Fails unless there is a CA, and every node that has connected can follow a rotation.
fn check_nodes(state: &ClusterState) -> Result<(), Status> {
    if state.registry.authority.is_none() {
        return Err(status::refused(MembershipRejection::NoAuthority));
    }
    state.require_everywhere(Feature::Changes).map_err(|error| status::upgrade(&error))
}

fn certified(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.nodes.values().filter(|node| !node.certificates.is_empty())
}

fn progress(state: &ClusterState) -> RotateCaResponse {
    let idle = RotateCaResponse {
        authority: state.registry.authority.map_or_default(|hash| hash.0.to_vec().into()),
        nodes: certified(state).map(|node| node.name.to_string()).collect(),
        ..RotateCaResponse::default()
    };
    let Some(rotation) = &state.registry.rotation else { return idle };
    let disputed = rotation.nodes.iter().filter(|(_, node)| node.disputed);
    RotateCaResponse {
        authority: rotation.fingerprint().0.to_vec().into(),
        phase: phase_to(rotation.phase).into(),
        waiting_for: state.rotation_waits_for().into_iter().map(|node| state.name_of(node)).collect(),
        disputed: disputed.map(|(&node, _)| state.name_of(node)).collect(),
        exposed: rotation.exposed,
        ..idle
    }
}

#[cfg(test)]
mod tests {
    use blixard_api::hint::hint_of;
    use blixard_core::cluster::state::version::StateMachineVersion;
    use blixard_model::{CertificateSerial, NodeId, Sha256Hash};

    use super::*;
    use crate::LocalUser;
    use crate::fencing::leader::tests::bench::{Bench, HOST};

    #[test]
    fn only_local_root_may_rotate() {
        let mut extensions = Extensions::default();
        require_root_or_admin(&extensions, "a key", "rotate").unwrap_err();
        extensions.insert(LocalUser(1000));
        require_root_or_admin(&extensions, "a key", "rotate").unwrap_err();
        extensions.insert(LocalUser(0));
        require_root_or_admin(&extensions, "a key", "rotate").unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_names_hosts_that_need_upgrade() {
        let mut state = Bench::elected(None).server.state.read(ClusterState::clone);
        state.registry.authority = Some(Sha256Hash([7; 32]));
        for node in state.nodes.values_mut() {
            node.certificates.push_back(CertificateSerial(1));
            node.session.as_mut().unwrap().facts.machine_version = StateMachineVersion::V12;
        }
        check_nodes(&state).unwrap();
        let host = state.nodes.get_mut(&NodeId(HOST)).unwrap();
        host.session.as_mut().unwrap().facts.machine_version = StateMachineVersion::UNNUMBERED;
        assert!(hint_of(&check_nodes(&state).unwrap_err()).unwrap().starts_with("Blixard is too old on n3:"));
    }
}
