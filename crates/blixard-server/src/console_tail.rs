//! Fetches the console lines that a failure's reason refers to. They are shown, and never stored.

use std::future::ready;
use std::time::Duration;

use blixard_api::v1::LogsRequest;
use blixard_core::host::console_tail::{Excerpt, with_lines, without_excerpt};
use blixard_core::ports::journal::LogLine;
use blixard_core::time::UnixMillis;
use blixard_model::TenantName;
use futures_util::{StreamExt as _, TryStreamExt as _};

use crate::Server;
use crate::hosts::ConsoleAccess;

const TIMEOUT: Duration = Duration::from_secs(3);
/// More lines than an excerpt can have the same time.
const LINES_MAX: usize = 4096;

impl Server {
    /// Replaces an excerpt of this tenant with its lines, or with nothing if the host does not have them.
    pub(crate) async fn with_console(
        &self,
        hosts: &dyn ConsoleAccess,
        tenant: &TenantName,
        reason: String,
    ) -> String {
        let Some(excerpt) = Excerpt::in_reason(&reason).filter(|excerpt| excerpt.vm.tenant() == tenant)
        else {
            return without_excerpt(&reason).to_owned();
        };
        let output = tokio::time::timeout(self.peers.timeout(TIMEOUT), fetch(hosts, &excerpt)).await;
        let with_lines = with_lines(&reason, &output.ok().flatten().unwrap_or_default());
        with_lines.unwrap_or_else(|| without_excerpt(&reason).to_owned())
    }
}

async fn fetch(hosts: &dyn ConsoleAccess, excerpt: &Excerpt) -> Option<Vec<LogLine>> {
    let request =
        LogsRequest { vm: excerpt.vm.to_string(), since_ms: Some(excerpt.first.0), ..LogsRequest::default() };
    let lines = hosts.of(excerpt.host).await.ok()?.lines(request).await.ok()?.into_inner();
    let lines = lines.map_ok(|line| LogLine { at: UnixMillis(line.at_ms), text: line.text, run_id: None });
    lines.try_take_while(|line| ready(Ok(line.at <= excerpt.last))).take(LINES_MAX).try_collect().await.ok()
}
