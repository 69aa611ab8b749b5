//! Converts the commands that change cluster membership.

use blixard_core::model::command::{AdmitNode, MembershipCommand, RotationReport};
use blixard_model::{CertificateSerial, NodeId, Sha256Hash};

use super::too_new;
use crate::v1::{MembershipChange, RotationPhase, membership_change as change};
use crate::{ConvertError, hash, hash_bytes, node_address, node_name, roles_from, roles_to};

pub(super) fn membership_to(command: &MembershipCommand) -> Result<MembershipChange, ConvertError> {
    use change::Change as To;
    let change = match command {
        MembershipCommand::AdoptAuthority { fingerprint } => {
            To::AdoptAuthority(change::AdoptAuthority { fingerprint: hash_bytes(*fingerprint) })
        }
        MembershipCommand::SetAddress { node, address } => {
            To::SetAddress(change::SetAddress { node: node.0, address: address.to_string() })
        }
        MembershipCommand::CreateToken { token, roles, ttl_ms, name } => {
            To::CreateToken(change::CreateToken {
                token: hash_bytes(*token),
                roles: roles_to(roles),
                ttl_ms: *ttl_ms,
                name: name.as_ref().map(ToString::to_string),
            })
        }
        MembershipCommand::RevokeToken { token } => {
            To::RevokeToken(change::RevokeToken { token: hash_bytes(*token) })
        }
        MembershipCommand::AdmitNode(admit) => To::AdmitNode(change::AdmitNode {
            token: hash_bytes(admit.token),
            key: hash_bytes(admit.key),
            name: admit.name.to_string(),
            roles: roles_to(&admit.roles),
            address: admit.address.as_ref().map(ToString::to_string),
            rejoins: admit.rejoins.map(|node| node.0),
        }),
        MembershipCommand::CertifyNode { node, shown } => {
            To::CertifyNode(change::CertifyNode { node: node.0, shown: shown.map(|serial| serial.0) })
        }
        MembershipCommand::RemoveNode { node } => To::RemoveNode(change::RemoveNode { node: node.0 }),
        MembershipCommand::ForgetNode { node } => To::ForgetNode(change::ForgetNode { node: node.0 }),
        MembershipCommand::BeginRotation { root, origin, restart } => {
            To::BeginRotation(change::BeginRotation {
                root: root.clone().into(),
                origin: origin.0,
                restart: *restart,
            })
        }
        MembershipCommand::ReportRotation { node, fingerprint, report } => {
            To::ReportRotation(report_to(*node, *fingerprint, *report))
        }
        _ => return Err(too_new()),
    };
    Ok(MembershipChange { change: Some(change) })
}

pub(super) fn membership_from(message: MembershipChange) -> Result<MembershipCommand, ConvertError> {
    use change::Change as From;
    let change = message.change.ok_or_else(|| ConvertError::of("membership", "unknown to this server"))?;
    Ok(match change {
        From::AdoptAuthority(adopt) => {
            MembershipCommand::AdoptAuthority { fingerprint: hash("fingerprint", &adopt.fingerprint)? }
        }
        From::SetAddress(set) => {
            MembershipCommand::SetAddress { node: NodeId(set.node), address: node_address(&set.address)? }
        }
        From::CreateToken(create) => MembershipCommand::CreateToken {
            token: hash("token", &create.token)?,
            roles: roles_from(&create.roles)?,
            ttl_ms: create.ttl_ms,
            name: create.name.as_deref().map(node_name).transpose()?,
        },
        From::RevokeToken(revoke) => MembershipCommand::RevokeToken { token: hash("token", &revoke.token)? },
        From::AdmitNode(admit) => MembershipCommand::AdmitNode(AdmitNode {
            token: hash("token", &admit.token)?,
            key: hash("key", &admit.key)?,
            name: node_name(&admit.name)?,
            roles: roles_from(&admit.roles)?,
            address: admit.address.as_deref().map(node_address).transpose()?,
            rejoins: admit.rejoins.map(NodeId),
        }),
        From::CertifyNode(certify) => MembershipCommand::CertifyNode {
            node: NodeId(certify.node),
            shown: certify.shown.map(CertificateSerial),
        },
        From::RemoveNode(remove) => MembershipCommand::RemoveNode { node: NodeId(remove.node) },
        From::ForgetNode(forget) => MembershipCommand::ForgetNode { node: NodeId(forget.node) },
        From::BeginRotation(begin) => MembershipCommand::BeginRotation {
            root: begin.root.to_vec(),
            origin: NodeId(begin.origin),
            restart: begin.restart,
        },
        From::ReportRotation(report) => MembershipCommand::ReportRotation {
            node: NodeId(report.node),
            fingerprint: hash("fingerprint", &report.fingerprint)?,
            report: report_from(&report)?,
        },
    })
}

fn report_to(node: NodeId, fingerprint: Sha256Hash, report: RotationReport) -> change::ReportRotation {
    let completed = |phase: RotationPhase| change::ReportRotation {
        node: node.0,
        fingerprint: hash_bytes(fingerprint),
        completed: phase.into(),
        ..change::ReportRotation::default()
    };
    match report {
        RotationReport::Trusts { key, shown } => {
            change::ReportRotation { key: hash_bytes(key), shown: shown.0, ..completed(RotationPhase::Trust) }
        }
        RotationReport::Switched => completed(RotationPhase::Issue),
        RotationReport::Retired => completed(RotationPhase::Retire),
    }
}

fn report_from(report: &change::ReportRotation) -> Result<RotationReport, ConvertError> {
    match report.completed() {
        RotationPhase::Trust => Ok(RotationReport::Trusts {
            key: hash("key", &report.key)?,
            shown: CertificateSerial(report.shown),
        }),
        RotationPhase::Issue => Ok(RotationReport::Switched),
        RotationPhase::Retire => Ok(RotationReport::Retired),
        RotationPhase::Unspecified => Err(ConvertError::of("completed", "unknown to this server")),
    }
}
