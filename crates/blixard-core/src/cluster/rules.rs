//! Whether a machine that presents a join token is admitted, and as which node.

pub mod upgrade;

use blixard_model::NodeId;

use crate::model::command::AdmitNode;
use crate::model::rejection::{MembershipRejection as Refused, Rejection};
use crate::model::{ClusterState, Departure, Feature, Role, Token};
use crate::time::UnixMillis;

/// What a valid join request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// The same machine has used the token before, and gets a new certificate for this node.
    Repeated(NodeId),
    /// A node that a recovery has cut off becomes a member again, with its volumes.
    Returning(NodeId),
    New,
}

impl ClusterState {
    /// Decides a join request. A token admits only one node, and two machines that race with it are distinguished by
    /// their keys.
    pub fn admission(&self, admit: &AdmitNode, now: UnixMillis) -> Result<Admission, Rejection> {
        let token = self.registry.tokens.get(&admit.token).ok_or(Refused::UnknownToken)?;
        if let Some(used) = token.used {
            if used.key != admit.key || !self.nodes.contains_key(&used.node) {
                return Err(Refused::TokenUsed.into());
            }
            return Ok(Admission::Repeated(used.node));
        }
        if now > token.expires {
            return Err(Refused::TokenExpired.into());
        }
        if !admit.roles.is_subset(&token.roles) || admit.roles.is_empty() {
            return Err(
                Refused::TokenRoles { wanted: admit.roles.clone(), allowed: token.roles.clone() }.into()
            );
        }
        if admit.roles.contains(&Role::Server) && admit.address.is_none() {
            return Err(Refused::ServerWithoutAddress.into());
        }
        self.check_token_name(token, admit)?;
        let former = admit.rejoins.and_then(|id| Some((id, self.nodes.get(&id)?)));
        if let Some((id, node)) = former {
            if !self.is_cut_off(node) || node.departure == Departure::Requested {
                return Err(Refused::NotCutOff { name: node.name.clone() }.into());
            }
            if node.name != admit.name {
                return Err(Refused::FormerName { name: node.name.clone() }.into());
            }
            return Ok(Admission::Returning(id));
        }
        match self.node_by_name(&admit.name) {
            Some((other, _)) => Err(Rejection::NameTaken { name: admit.name.clone(), other }),
            None => Ok(Admission::New),
        }
    }

    /// A token for one name is an admin's approval of that name.
    fn check_token_name(&self, token: &Token, admit: &AdmitNode) -> Result<(), Refused> {
        let is_reserved = self.has(Feature::NamedJoinToken) && self.reserves(&admit.name);
        let name = admit.name.clone();
        match &token.name {
            Some(allowed) if *allowed != name => Err(Refused::TokenName { name, allowed: allowed.clone() }),
            None if admit.rejoins.is_some() => Err(Refused::RejoinNeedsName { name }),
            None if is_reserved => Err(Refused::NameReserved { name }),
            Some(_) | None => Ok(()),
        }
    }
}
