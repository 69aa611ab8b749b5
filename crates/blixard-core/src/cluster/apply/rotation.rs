//! Starts and advances a rotation of the certificate authority (CA).
//!
//! The holder of the old CA key can claim to be any node. So the first key that is registered for a node is the only
//! one that gets a certificate from the new CA, and a second key stops the rotation.

use std::collections::BTreeMap;

use blixard_model::{CertificateSerial, NodeId, Sha256Hash};

use crate::apply::ApplyContext;
use crate::model::command::{Outcome, RotationReport};
use crate::model::rejection::{MembershipRejection as Refused, Rejection};
use crate::model::{ClusterState, EventKind, Feature, Rotation, RotationPhase, RotationProgress};

impl ClusterState {
    pub(crate) fn begin_rotation(
        &mut self,
        root: &[u8],
        origin: NodeId,
        restart: bool,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.known_node(origin)?;
        if self.registry.authority.is_none() {
            return Err(Refused::NoAuthority.into());
        }
        let replaced = self.registry.rotation.as_ref();
        if replaced.is_some() && !restart {
            return Err(Refused::RotationInProgress.into());
        }
        self.registry.rotation = Some(Rotation {
            root: root.to_vec(),
            origin,
            phase: RotationPhase::Trust,
            switching: replaced.is_some_and(|rotation| rotation.switching),
            exposed: false,
            nodes: BTreeMap::new(),
        });
        self.note(context, EventKind::CaRotationBegun);
        Ok(context.changed())
    }

    pub(crate) fn report_rotation(
        &mut self,
        node: NodeId,
        fingerprint: Sha256Hash,
        report: RotationReport,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.known_node(node)?;
        let rotation =
            self.registry.rotation.as_ref().filter(|rotation| rotation.fingerprint() == fingerprint);
        let rotation = rotation.ok_or(Refused::RotationMismatch)?;
        let phase = rotation.phase;
        let known = rotation.nodes.get(&node).copied();
        let complete = |known: RotationProgress, phase| RotationProgress {
            completed: known.completed.max(phase),
            ..known
        };
        let progress = match (report, known) {
            (RotationReport::Trusts { key, .. }, None) if phase == RotationPhase::Trust => {
                RotationProgress { key, serial: None, completed: RotationPhase::Trust, disputed: false }
            }
            (RotationReport::Trusts { key, .. }, Some(known)) if key != known.key => {
                RotationProgress { disputed: true, ..known }
            }
            (RotationReport::Trusts { shown, .. }, Some(known))
                if phase == RotationPhase::Issue && known.serial.is_none() && !known.disputed =>
            {
                RotationProgress { serial: Some(self.allocate_serial(node, shown, context)?), ..known }
            }
            (RotationReport::Trusts { .. }, Some(known)) => known,
            (RotationReport::Switched, Some(known)) if known.serial.is_some() => {
                complete(known, RotationPhase::Issue)
            }
            (RotationReport::Retired, Some(known)) if phase == RotationPhase::Retire => {
                complete(known, RotationPhase::Retire)
            }
            _ => return Err(Refused::RotationMismatch.into()),
        };
        if let Some(rotation) = &mut self.registry.rotation {
            rotation.nodes.insert(node, progress);
        }
        let advanced = self.advance_rotation(context);
        Ok(if advanced || known != Some(progress) { context.changed() } else { Outcome::Unchanged })
    }

    fn allocate_serial(
        &mut self,
        node: NodeId,
        shown: CertificateSerial,
        context: ApplyContext,
    ) -> Result<CertificateSerial, Rejection> {
        self.certify_node(node, Some(shown), context)?;
        Ok(self.registry.highest_serial)
    }

    /// Records that a former server has the key of the certificate authority.
    pub(crate) fn expose_authority(&mut self) {
        self.registry.authority_exposed |=
            self.registry.authority.is_some() && self.has(Feature::KeyRotation);
    }

    /// Records that the holder of the authority's key has the other keys too. The leader then rotates them.
    fn expose_other_keys(&mut self) {
        if self.registry.authority_exposed && self.has(Feature::RotationOnRemoval) {
            self.registry.cluster_key_exposed = true;
            self.registry.api_key_exposed = true;
        }
    }

    /// Stops a rotation of the certificate authority from waiting for a node that was removed.
    pub(crate) fn leave_rotation(&mut self, node: NodeId, was_server: bool, context: ApplyContext) {
        if was_server {
            self.expose_authority();
            self.expose_other_keys();
        }
        let Some(rotation) = &mut self.registry.rotation else { return };
        let was_certified = rotation.nodes.remove(&node).is_some_and(|node| node.serial.is_some());
        rotation.exposed |= rotation.origin == node || (was_server && was_certified);
        self.advance_rotation(context);
    }

    /// Ends the current phase of the certificate authority (CA) rotation if every node has completed it. Returns
    /// whether it did.
    ///
    /// Certificates from the old CA keep their serial numbers. Revoking them would reject a handshake that is in
    /// flight, and the node would then pause its connections for longer than its lease.
    fn advance_rotation(&mut self, context: ApplyContext) -> bool {
        let is_complete = self.rotation_waits_for().is_empty();
        let registry = &mut self.registry;
        let Some(rotation) = registry.rotation.as_mut().filter(|rotation| is_complete && !rotation.exposed)
        else {
            return false;
        };
        match rotation.phase {
            RotationPhase::Trust => {
                (rotation.phase, rotation.switching) = (RotationPhase::Issue, true);
                registry.tokens.clear();
            }
            RotationPhase::Issue => rotation.phase = RotationPhase::Retire,
            RotationPhase::Retire => {
                registry.authority = Some(rotation.fingerprint());
                registry.rotation = None;
                // A recovery has exposed only the authority, so that no rotation begins while nodes rejoin.
                self.expose_other_keys();
                self.registry.authority_exposed = false;
                self.note(context, EventKind::CaRotated);
            }
        }
        true
    }
}
