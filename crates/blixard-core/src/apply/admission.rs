//! Admits a machine that presents a join token: as a new node, or as the node that it was before a recovery.

use super::ApplyContext;
use crate::model::command::{AdmitNode, Outcome};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, EventKind, Node, Role, TokenUse};
use crate::rules::admission::Admission;

impl ClusterState {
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
                self.stop_awaiting(id);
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
