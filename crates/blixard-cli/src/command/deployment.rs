//! `blixard deployment list`, `show`, `promote`, `pause`, `resume` and `abort`.

use std::io::Write as _;

use blixard_core::model::Feature;
use blixard_proto::v1::{
    ControlDeploymentRequest, DeploymentRecord, DeploymentStatus, GetDeploymentRequest,
    ListDeploymentsRequest,
};
use blixard_view::Label as _;
use serde_json::json;
use tonic::Request;

use super::{Session, call, request_id};
use crate::args::deployment::{DeploymentCommand, NumberArg};
use crate::compatibility::Requires as _;
use crate::error::Failure;
use crate::output::{Format, deployment, json};

pub(super) async fn run(session: &mut Session<'_>, command: DeploymentCommand) -> Result<(), Failure> {
    let mut client = session.deployments();
    let response = match command {
        DeploymentCommand::List { tenant, stale } => {
            let tenant = tenant.map(|tenant| tenant.to_string()).unwrap_or_default();
            let response = client.list(call(ListDeploymentsRequest { tenant, stale: stale.stale })).await;
            return list(session, &response.requires(Feature::Rollouts)?.deployments);
        }
        DeploymentCommand::Show { number, stale } => {
            let request = GetDeploymentRequest { number: number.unwrap_or(0), stale: stale.stale };
            let response = client.get(call(request)).await;
            return show(session, &response.requires(Feature::Rollouts)?);
        }
        DeploymentCommand::Promote(number) => client.promote(control(number)?).await,
        DeploymentCommand::Pause(number) => client.pause(control(number)?).await,
        DeploymentCommand::Resume(number) => client.resume(control(number)?).await,
        DeploymentCommand::Abort(number) => client.abort(control(number)?).await,
    };
    let record = response.requires(Feature::Rollouts)?;
    session.print_line(
        &deployment::record_json(&record),
        format_args!("deployment {}: {}", record.number, record.status().label()),
    )
}

fn control(NumberArg { number }: NumberArg) -> Result<Request<ControlDeploymentRequest>, Failure> {
    Ok(call(ControlDeploymentRequest { request_id: request_id()?, number: number.unwrap_or(0) }))
}

fn list(session: &mut Session<'_>, records: &[DeploymentRecord]) -> Result<(), Failure> {
    let deployments: Vec<_> = records.iter().map(deployment::summary_json).collect();
    let numbers = records.iter().map(|record| record.number);
    session.print_list(&json!({ "deployments": deployments }), numbers, "no deployments", |out| {
        deployment::records(out, records)
    })
}

fn show(session: &mut Session<'_>, record: &DeploymentRecord) -> Result<(), Failure> {
    if session.format == Format::Json {
        return json::write(session.out, &deployment::record_json(record));
    }
    deployment::record(session.out, record)?;
    let verb = match record.status() {
        DeploymentStatus::AwaitingPromotion => "promote",
        DeploymentStatus::Paused => "resume",
        _ => return Ok(()),
    };
    session.out.flush()?;
    let number = record.number;
    session.reporter.line(format_args!(
        "hint: run `blixard deployment {verb} {number}` or `blixard deployment abort {number}`"
    ));
    Ok(())
}
