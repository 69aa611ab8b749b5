//! `blixard deployment list`, `show`, `promote`, `pause`, `resume` and `abort`.

use std::io::Write as _;

use blixard_proto::hint::with_hint;
use blixard_proto::v1::{
    ControlDeploymentRequest, DeploymentRecord, DeploymentStatus, GetDeploymentRequest,
    ListDeploymentsRequest,
};
use blixard_view::Label as _;
use serde_json::json;
use tonic::{Code, Request, Status};

use super::{Session, call, request_id};
use crate::args::deployment::{DeploymentCommand, NumberArg};
use crate::error::Failure;
use crate::output::{Format, deployment, json};

pub(super) async fn run(session: &mut Session<'_, '_>, command: DeploymentCommand) -> Result<(), Failure> {
    let mut client = session.history();
    let response = match command {
        DeploymentCommand::List { tenant, stale } => {
            let tenant = tenant.map(|tenant| tenant.to_string()).unwrap_or_default();
            let response = client.list(call(ListDeploymentsRequest { tenant, stale: stale.stale })).await;
            return list(session, &response.map_err(explain_unimplemented)?.into_inner().deployments);
        }
        DeploymentCommand::Show { number, stale } => {
            let request = GetDeploymentRequest { number: number.unwrap_or(0), stale: stale.stale };
            let response = client.get(call(request)).await;
            return show(session, response.map_err(explain_unimplemented)?.get_ref());
        }
        DeploymentCommand::Promote(number) => client.promote(control(number)?).await,
        DeploymentCommand::Pause(number) => client.pause(control(number)?).await,
        DeploymentCommand::Resume(number) => client.resume(control(number)?).await,
        DeploymentCommand::Abort(number) => client.abort(control(number)?).await,
    };
    let record = response.map_err(explain_unimplemented)?.into_inner();
    match session.format {
        Format::Json => json::write(session.out, &deployment::record_json(&record)),
        Format::Table => {
            Ok(writeln!(session.out, "deployment {}: {}", record.number, record.status().label())?)
        }
    }
}

fn control(NumberArg { number }: NumberArg) -> Result<Request<ControlDeploymentRequest>, Failure> {
    Ok(call(ControlDeploymentRequest {
        request_id: request_id()?.to_vec().into(),
        number: number.unwrap_or(0),
    }))
}

fn list(session: &mut Session<'_, '_>, records: &[DeploymentRecord]) -> Result<(), Failure> {
    match session.format {
        Format::Json => {
            let deployments: Vec<_> = records.iter().map(deployment::summary_json).collect();
            json::write(session.out, &json!({ "deployments": deployments }))
        }
        Format::Table if session.quiet => {
            Ok(records.iter().try_for_each(|record| writeln!(session.out, "{}", record.number))?)
        }
        Format::Table if records.is_empty() => {
            session.reporter.line("no deployments");
            Ok(())
        }
        Format::Table => Ok(deployment::records(session.out, records)?),
    }
}

fn show(session: &mut Session<'_, '_>, record: &DeploymentRecord) -> Result<(), Failure> {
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

/// Replaces the error of a daemon that predates `DeploymentService`.
pub(super) fn explain_unimplemented(status: Status) -> Status {
    if status.code() != Code::Unimplemented {
        return status;
    }
    let status = Status::failed_precondition("this daemon does not support deployment history and rollbacks");
    with_hint(status, "upgrade blixardd on this node and on every server")
}
