//! An OTLP/gRPC collector for scenarios, which prints each span as one line of JSON.

use std::io::Write as _;
use std::net::SocketAddr;

use clap::Parser;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use serde_json::{Value, json};
use tonic::{Request, Response, Status};

/// Receive OpenTelemetry spans and print them
#[derive(Parser)]
struct Arguments {
    /// The address to listen on
    listen: SocketAddr,
}

struct Printer;

#[tonic::async_trait]
impl TraceService for Printer {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for batch in request.into_inner().resource_spans {
            let resource = batch.resource.unwrap_or_default().attributes;
            for span in batch.scope_spans.iter().flat_map(|scope| &scope.spans) {
                writeln!(std::io::stdout(), "{}", to_json(span, &resource))?;
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn to_json(span: &Span, resource: &[KeyValue]) -> Value {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    let attribute = |one: &KeyValue| match one.value.as_ref()?.value.as_ref()? {
        any_value::Value::StringValue(text) => Some((one.key.clone(), text.clone())),
        any_value::Value::IntValue(number) => Some((one.key.clone(), number.to_string())),
        _ => None,
    };
    let failure = span.status.as_ref().filter(|status| status.code() == StatusCode::Error);
    json!({
        "trace": hex(&span.trace_id),
        "id": hex(&span.span_id),
        "parent": hex(&span.parent_span_id),
        "name": span.name,
        "start_ms": span.start_time_unix_nano / 1_000_000,
        "end_ms": span.end_time_unix_nano / 1_000_000,
        "error": failure.map(|status| &status.message),
        "attributes": resource.iter().chain(&span.attributes).filter_map(attribute).collect::<Value>(),
    })
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let server = tonic::transport::Server::builder().add_service(TraceServiceServer::new(Printer));
    Ok(server.serve(Arguments::parse().listen).await?)
}
