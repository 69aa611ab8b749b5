//! A client that was written against release 0.2.0, with a mock for its tests. **Never edit this file:** if it stops
//! compiling, so do users' programs.
//!
//! `client_0_2 list | watch | restart VM | spec FILE`

#![allow(
    warnings,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "no lint may require an edit"
)]

use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_proto::v1::vm_service_server::VmService;
use blixard_proto::v1::watch_response::Answer;
use blixard_proto::v1::{self, ListVmsRequest, RestartVmRequest, VmStatus, WatchRequest};
use blixard_types::spec::{Check, VolumeKind};
use blixard_types::{Spec, VmId};
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};

const SOCKET: &str = "unix:///run/blixard/blixardd.sock";

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["list"] => list().await,
        ["watch"] => watch().await,
        ["restart", vm] => restart(vm.parse()?).await,
        ["spec", file] => describe(&std::fs::read_to_string(file)?),
        _ => Err("usage: list | watch | restart VM | spec FILE".into()),
    }
}

async fn list() -> Outcome {
    let request = ListVmsRequest { tenant: String::new(), stale: false };
    for vm in VmServiceClient::new(Endpoint::from_static(SOCKET).connect().await?)
        .list(request)
        .await?
        .into_inner()
        .vms
    {
        match vm.status() {
            VmStatus::Healthy => println!("{} runs on {}", vm.vm, vm.node),
            other => println!("{} is {}: {}", vm.vm, other.as_str_name(), vm.reason),
        }
    }
    Ok(())
}

async fn watch() -> Outcome {
    let request = WatchRequest { after_revision: Some(0), ..Default::default() };
    let mut responses = ClusterServiceClient::new(Endpoint::from_static(SOCKET).connect().await?)
        .watch(request)
        .await?
        .into_inner();
    while let Some(response) = responses.message().await? {
        match response.answer {
            Some(Answer::Event(event)) => println!("{} {} {}", event.revision, event.kind, event.vm),
            Some(Answer::CaughtUp(revision)) => println!("current at {revision}"),
            Some(Answer::Compacted(_)) | None => break,
        }
    }
    Ok(())
}

async fn restart(vm: VmId) -> Outcome {
    let request = RestartVmRequest { request_id: Default::default(), vm: vm.to_string(), wait_ms: 60_000 };
    let restarted = VmServiceClient::new(Endpoint::from_static(SOCKET).connect().await?)
        .restart(request)
        .await?
        .into_inner();
    println!("{} of {} is {:?}", vm.name(), vm.tenant(), restarted.status());
    Ok(())
}

fn describe(json: &str) -> Outcome {
    let spec = Spec::from_json(&serde_json::from_str(json)?)?;
    println!("{} vCPUs, {} MiB", spec.resources.vcpus, spec.resources.memory_mib);
    for volume in &spec.volumes {
        match volume.kind {
            VolumeKind::Local | VolumeKind::Rbd | VolumeKind::Shared => println!("keeps {}", volume.name),
            VolumeKind::Ephemeral => println!("discards {}", volume.name),
        }
    }
    for check in &spec.health.checks {
        match check {
            Check::Tcp { address } | Check::Http { address, .. } => println!("connects to {address}"),
            Check::Command { argv } => println!("runs {argv:?}"),
        }
    }
    Ok(())
}

struct EmptyCluster;

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl VmService for EmptyCluster {
    type LogsStream = tonic::codegen::tokio_stream::Empty<Result<v1::LogLine, Status>>;

    async fn list(&self, _: Request<ListVmsRequest>) -> Reply<v1::ListVmsResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn get(&self, request: Request<v1::GetVmRequest>) -> Reply<v1::Vm> {
        Err(Status::not_found(request.into_inner().vm))
    }

    async fn set_desired(&self, request: Request<v1::SetDesiredRequest>) -> Reply<v1::Vm> {
        Err(Status::not_found(request.into_inner().vm))
    }

    async fn restart(&self, request: Request<v1::RestartVmRequest>) -> Reply<v1::Vm> {
        Err(Status::not_found(request.into_inner().vm))
    }

    async fn delete(&self, request: Request<v1::DeleteVmRequest>) -> Reply<v1::DeleteVmResponse> {
        Err(Status::not_found(request.into_inner().vm))
    }

    async fn explain(&self, request: Request<v1::ExplainVmRequest>) -> Reply<v1::ExplainVmResponse> {
        Err(Status::not_found(request.into_inner().vm))
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Reply<Self::LogsStream> {
        Err(Status::not_found(request.into_inner().vm))
    }
}
