//! Pages of replica groups, with their health. Groups with a problem come first, and names order the rest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use blixard_api::v1::{GroupSummary, SearchGroupsRequest, SearchGroupsResponse};
use blixard_convert::vm_id;
use blixard_core::problems::{ClusterView, VmRow};
use blixard_core::status::vm::VmStatus;
use blixard_model::VmId;
use tonic::Status;

use super::overview::vm_matches;
use super::{Search, page};

pub(super) fn search(
    view: &ClusterView<'_>,
    request: &SearchGroupsRequest,
) -> Result<SearchGroupsResponse, Status> {
    let search = Search::new(&request.search)?;
    let only = (!request.group.is_empty()).then(|| vm_id(&request.group)).transpose()?;
    let declared = view.state.rollouts.settings.iter().filter(|(_, settings)| settings.replicas.is_some());
    let mut groups: BTreeMap<&VmId, Vec<VmRow<'_>>> =
        declared.map(|(group, _)| (group, Vec::new())).collect();
    for row in view.vms() {
        if let Some(group) = &row.vm.rollout.group {
            groups.entry(group).or_default().push(row);
        }
    }
    groups.retain(|group, replicas| {
        view.is_visible(group.tenant())
            && only.as_ref().is_none_or(|only| only == *group)
            && (search.occurs_in(group) || replicas.iter().any(|row| vm_matches(view, &search, row)))
    });
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_cached_key(|(_, replicas)| Reverse(replicas.iter().filter_map(VmRow::urgency).max()));
    let total = groups.len() as u64;
    let summaries = page(groups, request.offset, request.limit)
        .map(|(group, replicas)| summary(view, group, replicas, only.is_some()));
    Ok(SearchGroupsResponse { groups: summaries.collect(), total })
}

fn summary(
    view: &ClusterView<'_>,
    group: &VmId,
    mut replicas: Vec<VmRow<'_>>,
    with_vms: bool,
) -> GroupSummary {
    let state = view.state;
    // The names differ only in their index.
    replicas.sort_by_key(|row| (row.id.name().as_str().len(), row.id));
    let count =
        |is_counted: fn(&VmRow<'_>) -> bool| replicas.iter().filter(|row| is_counted(row)).count() as u64;
    let listed = if with_vms { replicas.as_slice() } else { &[] };
    let steps = replicas.iter().filter_map(|row| state.latest_step(row.id));
    GroupSummary {
        group: group.to_string(),
        replicas: count(|row| row.status != VmStatus::Deleting),
        healthy: count(|row| row.status == VmStatus::Healthy && !row.host_down),
        stopped: count(|row| row.status == VmStatus::Stopped),
        urls: (state.ingress.claims_of(group))
            .filter(|site| site.redirect.is_none())
            .map(|site| state.ingress.url_of(site.domain) + site.path)
            .collect(),
        deployment: steps.map(|(number, ..)| number).max().unwrap_or_default(),
        vms: listed.iter().map(|row| super::summary(view, row)).collect(),
    }
}
