//! `ConsoleService`: serves the consoles of this host's VMs from the journal, and the paths of their files.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use blixard_api::v1::console_service_server::{ConsoleService, ConsoleServiceServer};
use blixard_api::v1::{LogLine, LogsRequest, StateDirRequest, StateDirResponse};
use blixard_convert::vm_id;
use blixard_core::host::unit::HostLayout;
use blixard_core::ports::journal::{Journal, LogQuery};
use blixard_core::time::UnixMillis;
use blixard_model::unit::RunUnitName;
use futures_util::{Stream, StreamExt};
use tonic::{Request, Response, Status};

/// Creates the gRPC service for the consoles of VMs. `state_dir` is the setting `host.state_dir`.
pub fn service(journal: Arc<dyn Journal>, state_dir: &Path) -> ConsoleServiceServer<ConsoleApi> {
    ConsoleServiceServer::new(ConsoleApi::new(journal, state_dir))
}

pub struct ConsoleApi {
    journal: Arc<dyn Journal>,
    layout: HostLayout,
}

impl ConsoleApi {
    fn new(journal: Arc<dyn Journal>, state_dir: &Path) -> Self {
        let layout = HostLayout { state_dir: state_dir.display().to_string(), ..HostLayout::default() };
        Self { journal, layout }
    }
}

#[tonic::async_trait]
impl ConsoleService for ConsoleApi {
    type LinesStream = Pin<Box<dyn Stream<Item = Result<LogLine, Status>> + Send>>;

    async fn lines(&self, request: Request<LogsRequest>) -> Result<Response<Self::LinesStream>, Status> {
        let request = request.into_inner();
        let unit = RunUnitName::of(&vm_id(&request.vm)?);
        let query =
            LogQuery { tail: request.tail, follow: request.follow, since: request.since_ms.map(UnixMillis) };
        let lines = self.journal.lines(unit, query).await;
        let lines = lines.map_err(|error| Status::unavailable(error.to_string()))?;
        let lines = lines.map(|line| {
            let line = line.map_err(|error| Status::unavailable(error.to_string()))?;
            let run_id = line.run_id.unwrap_or_default();
            Ok(LogLine { at_ms: line.at.0, text: line.text, run_id, ..LogLine::default() })
        });
        Ok(Response::new(Box::pin(lines)))
    }

    async fn state_dir(
        &self,
        request: Request<StateDirRequest>,
    ) -> Result<Response<StateDirResponse>, Status> {
        let vm = vm_id(&request.into_inner().vm)?;
        Ok(Response::new(StateDirResponse { path: self.layout.vm_state_dir(&vm) }))
    }
}

#[cfg(test)]
mod tests {
    use blixard_fakes::journal::FakeJournal;

    use super::*;

    #[tokio::test]
    async fn run_id_changes_at_restart() {
        let (journal, unit) = (FakeJournal::new(), RunUnitName::of(&"web".parse().unwrap()));
        journal.print(&unit, UnixMillis(1), "one");
        journal.restart(&unit);
        journal.print(&unit, UnixMillis(2), "two");
        let api = ConsoleApi::new(Arc::new(journal), Path::new("/srv"));
        let request = LogsRequest { vm: "web".to_owned(), ..LogsRequest::default() };
        let lines = api.lines(Request::new(request)).await.unwrap().into_inner();
        let ids: Vec<String> = lines.map(|line| line.unwrap().run_id).collect().await;
        assert_eq!(ids, ["run-0", "run-1"]);
    }

    #[tokio::test]
    async fn state_dir_follows_host_setting() {
        let api = ConsoleApi::new(Arc::new(FakeJournal::new()), Path::new("/srv"));
        let response = api.state_dir(Request::new(StateDirRequest { vm: "shop/db".to_owned() })).await;
        assert_eq!(response.unwrap().into_inner().path, "/srv/vms/shop/db");
    }
}
