//! Excerpts of the guests' journals, under the report of a failed deployment.

use std::time::Duration;

use blixard_api::v1::JournalQuery;
use blixard_api::view::indent_below;
use blixard_model::definition::failed_units;
use tonic::Status;

use super::outcome::DeployedVm;
use crate::resources::log::journal_prefix;
use crate::session::Session;

/// Entries of each failed unit that `deploy` prints.
const EXCERPT_ENTRIES: u32 = 10;
/// Timeout for all excerpts of a deployment together.
const EXCERPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Appends the last entries of each failed unit to the report of its VM. Errors are ignored, because the failure of the
/// deployment matters more.
pub(super) async fn append(session: &Session<'_>, vms: &[DeployedVm], reports: &mut [String]) {
    let append = async {
        for vm in vms {
            let start = format!("{}: ", vm.vm);
            let Some(report) = reports.iter_mut().find(|report| report.starts_with(&start)) else { continue };
            for unit in failed_units::named_in(vm.detail.as_deref().unwrap_or_default()) {
                let lines = excerpt(session, vm, &unit).await.unwrap_or_default();
                if !lines.is_empty() {
                    report.push_str(&format!("\n    journal of {unit}:{lines}"));
                }
            }
        }
    };
    let _ = tokio::time::timeout(EXCERPT_TIMEOUT, append).await;
}

async fn excerpt(session: &Session<'_>, vm: &DeployedVm, unit: &str) -> Result<String, Status> {
    let request = JournalQuery {
        vm: vm.vm.clone(),
        units: vec![unit.to_owned()],
        tail: Some(EXCERPT_ENTRIES),
        generation: Some(vm.generation),
        ..JournalQuery::default()
    };
    let mut entries = session.guests().query_journal(request).await?.into_inner();
    let mut lines = String::new();
    while let Some(entry) = entries.message().await? {
        lines.push_str(&format!("\n      {}{}", journal_prefix(&entry), indent_below(&entry.text, 8)));
    }
    Ok(lines)
}
