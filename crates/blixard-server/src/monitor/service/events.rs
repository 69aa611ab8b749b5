//! Searches the retained events.

use blixard_api::v1::{Event, RecentEventsRequest, RecentEventsResponse};
use blixard_convert::vm_id;
use blixard_core::model::ClusterState;
use tonic::Status;

use super::{Search, page};
use crate::Caller;
use crate::cluster::service::visible_event;

/// The VM or node does not have to exist, because its events outlive it.
pub(super) fn recent(
    state: &ClusterState,
    caller: &Caller,
    request: &RecentEventsRequest,
) -> Result<RecentEventsResponse, Status> {
    let search = Search::new(&request.search)?;
    let vm = (!request.vm.is_empty()).then(|| vm_id(&request.vm)).transpose()?.map(|vm| vm.to_string());
    let is_selected = |event: &Event| {
        vm.as_ref().is_none_or(|vm| *vm == event.vm)
            && (request.node.is_empty() || request.node == event.node_name)
    };
    let matches = |event: &Event| {
        [&event.kind, &event.vm, &event.node_name, &event.detail, &event.by]
            .iter()
            .any(|text| search.occurs_in(text))
    };

    // Redaction comes first. Otherwise the number of matches would reveal other tenants' names.
    let visible = state.history().rev().filter_map(|event| visible_event(state, caller, event));
    let events: Vec<_> = visible.filter(is_selected).filter(matches).collect();
    Ok(RecentEventsResponse {
        total: events.len() as u64,
        events: page(events, request.offset, request.limit).collect(),
    })
}
