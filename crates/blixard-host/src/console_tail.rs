//! Adds to the reason for a guest's exit where the last lines of its console are.

use std::time::Duration;

use blixard_core::host::console_tail::Excerpt;
use blixard_core::ports::journal::{Journal, JournalError, LogLine, LogQuery};
use blixard_core::time::UnixMillis;
use blixard_model::unit::RunUnitName;
use blixard_model::{FailureReason, VmId, chain};
use futures_util::TryStreamExt;

use crate::Host;

/// Number of console lines read from the journal. Some are empty or from an earlier run.
const LINES_READ: u32 = 64;
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Appends the excerpt of the console's last lines since `since`, if there are any.
pub(crate) async fn append_to(reason: &mut FailureReason, host: &Host, vm: &VmId, since: UnixMillis) {
    let mut output = match tokio::time::timeout(JOURNAL_TIMEOUT, output(host.journal.as_ref(), vm)).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) => {
            return tracing::warn!(%vm, error = chain(&error), "cannot read the VM's console output");
        }
        Err(_) => return tracing::warn!(%vm, "timed out reading the VM's console output"),
    };
    output.retain(|line| line.at >= since);
    if let Some(excerpt) = Excerpt::of(vm.clone(), host.hello.node, &output) {
        reason.push_str(&excerpt.to_string());
    }
}

async fn output(journal: &dyn Journal, vm: &VmId) -> Result<Vec<LogLine>, JournalError> {
    let query = LogQuery { tail: Some(LINES_READ), follow: false, since: None };
    journal.lines(RunUnitName::of(vm), query).await?.try_collect().await
}
