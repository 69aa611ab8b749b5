//! A server needs to implement only the methods that it serves.

use blixard_proto::v1::vm_service_server::VmService;
use blixard_proto::v1::{ListVmsRequest, LogLine};
use tonic::{Code, Request, Status};

struct NoMethods;

impl VmService for NoMethods {
    type LogsStream = tonic::codegen::tokio_stream::Empty<Result<LogLine, Status>>;
}

#[tokio::test]
async fn missing_method_is_unimplemented() {
    let status = NoMethods.list(Request::new(ListVmsRequest::default())).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
}
