//! Cluster membership: join tokens, joining, certificates and removal.
//!
//! ```text
//! token ─ AdmitNode ─▶ member ─ RemoveNode ─▶ leaving ─ ForgetNode ─▶ removed, certificates revoked
//! ```
//!
//! A machine that presents a join token is admitted as a new node, or as the node that it was before a recovery.

pub(crate) mod node;
pub(crate) mod rotation;

use std::collections::BTreeMap;

use blixard_model::{CertificateSerial, NodeAddress, NodeId, NodeName, Sha256Hash};

use super::rules::Admission;
use crate::apply::ApplyContext;
use crate::cluster::state::version::StateMachineVersion;
use crate::model::command::{AdmitNode, MembershipCommand, Outcome};
use crate::model::rejection::{MembershipRejection as Refused, Rejection};
use crate::model::{
    CERTIFICATES_KEPT, ClusterState, Departure, EventKind, Feature, Node, REMOVED_REMEMBERED, RemovedNode,
    Role, Roles, TOKEN_REMEMBERED_MS, TOKEN_TTL_MAX_MS, TOKENS_MAX, Token, TokenUse, Vm,
};
use crate::time::UnixMillis;

impl ClusterState {
    pub(crate) fn change_membership(
        &mut self,
        command: &MembershipCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let issues = matches!(
            command,
            MembershipCommand::CreateToken { .. }
                | MembershipCommand::AdmitNode(_)
                | MembershipCommand::CertifyNode { .. }
        );
        if issues && self.registry.rotation.as_ref().is_some_and(|rotation| rotation.switching) {
            return Err(Refused::RotationInProgress.into());
        }
        match command {
            MembershipCommand::AdoptAuthority { fingerprint } => self.adopt_authority(*fingerprint, context),
            MembershipCommand::SetAddress { node, address } => self.set_address(*node, address, context),
            MembershipCommand::CreateToken { token, roles, ttl_ms, name } => {
                self.create_token(*token, roles, *ttl_ms, name.as_ref(), context)
            }
            MembershipCommand::RevokeToken { token } => self.revoke_token(*token, context),
            MembershipCommand::AdmitNode(admit) => self.admit_node(admit, context),
            MembershipCommand::CertifyNode { node, shown } => self.certify_node(*node, *shown, context),
            MembershipCommand::RemoveNode { node } => self.remove_node(*node, context),
            MembershipCommand::ForgetNode { node } => self.forget_node(*node, context),
            MembershipCommand::BeginRotation { root, origin, restart } => {
                self.begin_rotation(root, *origin, *restart, context)
            }
            MembershipCommand::ReportRotation { node, fingerprint, report } => {
                self.report_rotation(*node, *fingerprint, *report, context)
            }
        }
    }

    fn adopt_authority(
        &mut self,
        fingerprint: Sha256Hash,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        match self.registry.authority {
            Some(present) if present == fingerprint => Ok(Outcome::Unchanged),
            Some(_) => Err(Refused::OtherAuthority.into()),
            None => {
                self.registry.authority = Some(fingerprint);
                Ok(context.changed())
            }
        }
    }

    fn set_address(
        &mut self,
        id: NodeId,
        address: &NodeAddress,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let node = self.known_node(id)?;
        if node.address.as_ref() == Some(address) {
            return Ok(Outcome::Unchanged);
        }
        node.address = Some(address.clone());
        let name = node.name.clone();
        self.note(context, EventKind::NodeRegistered { node: id, name });
        Ok(context.changed())
    }

    fn create_token(
        &mut self,
        token: Sha256Hash,
        roles: &Roles,
        ttl_ms: u64,
        name: Option<&NodeName>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if self.registry.authority.is_none() {
            return Err(Refused::NoAuthority.into());
        }
        if roles.is_empty() {
            return Err(Refused::TokenWithoutRoles.into());
        }
        if !(1..=TOKEN_TTL_MAX_MS).contains(&ttl_ms) {
            return Err(Refused::TokenLifetime { ttl_ms }.into());
        }
        if self.registry.tokens.contains_key(&token) {
            return Err(Refused::TokenKnown.into());
        }
        let kept = |token: &Token| is_kept(token, context.at);
        if self.registry.tokens.values().filter(|token| kept(token)).count() >= TOKENS_MAX {
            return Err(Refused::TooManyTokens.into());
        }
        self.registry.tokens.retain(|_, token| kept(token));
        let expires = context.at.plus(ttl_ms);
        let record = Token { roles: roles.clone(), expires, used: None, name: name.cloned() };
        self.registry.tokens.insert(token, record);
        self.note(context, EventKind::TokenCreated { roles: roles.clone(), expires });
        Ok(context.changed())
    }

    fn revoke_token(&mut self, token: Sha256Hash, context: ApplyContext) -> Result<Outcome, Rejection> {
        self.registry.tokens.remove(&token).ok_or(Refused::UnknownToken)?;
        self.note(context, EventKind::TokenRevoked);
        Ok(context.changed())
    }

    /// Issues a node's TLS certificate. The certificate that the node presented stays valid along with the newest ones,
    /// because newer certificates may never have reached the node.
    pub(crate) fn certify_node(
        &mut self,
        id: NodeId,
        shown: Option<CertificateSerial>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if self.registry.authority.is_none() {
            return Err(Refused::NoAuthority.into());
        }
        let serial = self.registry.highest_serial.next();
        let node = self.known_node(id)?;
        node.certificates.push_back(serial);
        if node.certificates.len() > CERTIFICATES_KEPT {
            let oldest = node.certificates.iter().position(|&kept| Some(kept) != shown);
            node.certificates.remove(oldest.unwrap_or_default());
        }
        self.registry.highest_serial = serial;
        Ok(Outcome::Certified { revision: context.revision, node: id, serial })
    }

    fn remove_node(&mut self, id: NodeId, context: ApplyContext) -> Result<Outcome, Rejection> {
        let stays = |(&other, node): (&NodeId, &Node)| {
            other != id && node.roles.contains(&Role::Server) && node.departure == Departure::NotRequested
        };
        let servers_left = self.nodes.iter().any(stays);
        let vms = self.vms.on(id).len();
        let stored =
            self.volumes.values().flat_map(BTreeMap::values).filter(|volume| volume.stored_on() == Some(id));
        let volumes = stored.count();
        let node = self.known_node(id)?;
        if node.departure == Departure::Requested {
            return Ok(Outcome::Unchanged);
        }
        if !servers_left {
            return Err(Refused::LastServer { name: node.name.clone() }.into());
        }
        if vms > 0 {
            return Err(Refused::HostsVms { name: node.name.clone(), vms }.into());
        }
        if volumes > 0 {
            return Err(Refused::HasVolumes { name: node.name.clone(), volumes }.into());
        }
        node.departure = Departure::Requested;
        let name = node.name.clone();
        self.note(context, EventKind::NodeLeaving { node: id, name });
        Ok(context.changed())
    }

    fn forget_node(&mut self, id: NodeId, context: ApplyContext) -> Result<Outcome, Rejection> {
        let node = self.known_node(id)?;
        if node.departure == Departure::NotRequested {
            return Err(Refused::NotLeaving { name: node.name.clone() }.into());
        }
        let name = node.name.clone();
        let was_server = node.roles.contains(&Role::Server);
        self.nodes.remove(&id);
        self.network.tunnels.remove(&id);
        self.network.reports.remove(&id);
        if was_server && self.has(Feature::RevocationOnRemoval) {
            // Drop the unused join tokens. They identify the removed server by its key, so a joining machine would
            // still send its token to that server.
            self.registry.tokens.retain(|_, token| token.used.is_some());
        }
        self.drop_abandoned(|_, _, image| image.stored_on() == Some(id));
        self.leave_files_of(id, context);
        self.forget_snapshots_on(id, context);
        self.review_fencing(context);
        self.review_version();
        self.registry.removed.push_back(RemovedNode { node: id, name: name.clone(), at: context.at });
        if self.registry.removed.len() > REMOVED_REMEMBERED {
            self.registry.removed.pop_front();
        }
        self.note(context, EventKind::NodeRemoved { node: id, name });
        self.leave_rotation(id, was_server, context);
        Ok(context.changed())
    }

    /// A removed node cannot delete files, so VM deletions that wait for it complete now.
    fn leave_files_of(&mut self, gone: NodeId, context: ApplyContext) {
        let waits = |vm: &Vm| vm.discards() == Some(gone);
        let waiting: Vec<_> = self.vms.iter().filter(|(_, vm)| waits(vm)).map(|(id, _)| id.clone()).collect();
        for vm in &waiting {
            self.forget(vm, context);
        }
        for vm in self.vms.values_mut() {
            vm.last_host = vm.last_host.filter(|&host| host != gone);
            vm.came_from = vm.came_from.filter(|&host| host != gone);
        }
    }

    fn admit_node(&mut self, admit: &AdmitNode, context: ApplyContext) -> Result<Outcome, Rejection> {
        let id = match self.admission(admit, context.at)? {
            Admission::Repeated(id) => return self.certify_node(id, None, context),
            Admission::Returning(id) => {
                // The machine has stopped its guests, so no placement from before the recovery lasts.
                self.end_placements(Some(id), |_, _| true, context);
                self.stop_awaiting(id);
                id
            }
            Admission::New => self.registry.highest_node.next(),
        };
        let fence = self.fence_of(id, admit.roles.contains(&Role::Host));
        let known = self.nodes.remove(&id);
        let node = known.unwrap_or_else(|| Node::new(admit.name.clone(), admit.roles.clone(), fence));
        let node = Node { roles: admit.roles.clone(), fence, address: admit.address.clone(), ..node };
        self.nodes.insert(id, node);
        self.registry.highest_node = self.registry.highest_node.max(id);
        self.fix_labels(id);
        self.review_fencing(context);
        if let Some(token) = self.registry.tokens.get_mut(&admit.token) {
            token.used = Some(TokenUse { node: id, key: admit.key });
        }
        self.note(context, EventKind::NodeRegistered { node: id, name: admit.name.clone() });
        self.certify_node(id, None, context)
    }

    /// Records the newest state machine version that a server supports. It may decrease after a downgrade.
    pub(crate) fn announce_version(
        &mut self,
        server: NodeId,
        newest: StateMachineVersion,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let node = self.known_node(server)?;
        if std::mem::replace(&mut node.machine_version, newest) == newest {
            return Ok(Outcome::Unchanged);
        }
        self.review_version();
        Ok(context.changed())
    }

    /// Converts the state for each feature that has become active since `before`.
    pub(crate) fn migrate_from(&mut self, before: StateMachineVersion, context: ApplyContext) {
        let active = self.machine_version;
        let is_new = |feature| active.has(feature) && !before.has(feature);
        if is_new(Feature::DataIdentity) {
            self.identify_original_data();
        }
        if is_new(Feature::SettingsHistory) {
            self.inherit_settings(context);
        }
        if is_new(Feature::PrivateEgress) && !self.vms.is_empty() {
            self.private_egress_since = context.revision;
        }
        if is_new(Feature::NoReplicatedCache) {
            self.evaluations.evict_all();
            self.drop_unused_specs();
        }
        if is_new(Feature::TypedSpecs) {
            let digests = self.specs.convert();
            for generation in self.vms.values_mut().flat_map(|vm| vm.generations.values_mut()) {
                generation.spec = digests.get(&generation.spec).copied().unwrap_or(generation.spec);
            }
        }
    }

    /// Activates the newest state machine version that all servers support, from the next entry on. The active version
    /// never decreases, because an older one cannot continue from a state that a newer one produced.
    pub(crate) fn review_version(&mut self) {
        let servers = self.nodes.values().filter(|node| node.roles.contains(&Role::Server));
        let known_to_all = servers.map(|node| node.machine_version).min();
        self.machine_version = self.machine_version.max(known_to_all.unwrap_or_default());
    }
}

fn is_kept(token: &Token, now: UnixMillis) -> bool {
    let grace = if token.used.is_some() { TOKEN_REMEMBERED_MS } else { 0 };
    now <= token.expires.plus(grace)
}

#[cfg(test)]
mod tests;
