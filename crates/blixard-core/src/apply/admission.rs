//! Admits a machine that presents a join token: as a new node, or as the node that it was before a recovery.

use blixard_types::NodeId;

use super::ApplyContext;
use crate::model::command::{AdmitNode, Outcome};
use crate::model::rejection::{MembershipRejection as Refused, Rejection};
use crate::model::{ClusterState, Departure, EventKind, Feature, Node, Role, Token, TokenUse};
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
    ///
    /// # Errors
    /// Returns why the machine is refused.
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
        let is_reserved = self.has(Feature::NamedJoinToken)
            && self.access.policy.as_ref().is_some_and(|policy| policy.reserves(&admit.name));
        let name = admit.name.clone();
        match &token.name {
            Some(allowed) if *allowed != name => Err(Refused::TokenName { name, allowed: allowed.clone() }),
            None if admit.rejoins.is_some() => Err(Refused::RejoinNeedsName { name }),
            None if is_reserved => Err(Refused::NameReserved { name }),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn admit_node(
        &mut self,
        admit: &AdmitNode,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let id = match self.admission(admit, context.at)? {
            Admission::Repeated(id) => return self.certify_node(id, None, context),
            Admission::Returning(id) => {
                // The machine has stopped its guests, so no placement from before the recovery lasts.
                self.end_placements(Some(id), |_, _| true, context);
                id
            }
            Admission::New => self.registry.highest_node.next(),
        };
        let fence = self.fence_of(id, admit.roles.contains(&Role::Host));
        let node = self
            .nodes
            .remove(&id)
            .unwrap_or_else(|| Node::new(admit.name.clone(), admit.roles.clone(), fence));
        self.nodes
            .insert(id, Node { roles: admit.roles.clone(), fence, address: admit.address.clone(), ..node });
        self.registry.highest_node = self.registry.highest_node.max(id);
        self.fix_labels(id);
        self.review_fencing(context);
        if let Some(token) = self.registry.tokens.get_mut(&admit.token) {
            token.used = Some(TokenUse { node: id, key: admit.key });
        }
        self.note(context, EventKind::NodeRegistered { node: id, name: admit.name.clone() });
        self.certify_node(id, None, context)
    }
}
