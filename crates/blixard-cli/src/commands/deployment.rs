//! `blixard deployment list`, `show`, `wait`, `promote`, `pause`, `resume` and `abort`.

mod follow;

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use blixard_api::v1::{
    ControlDeploymentRequest, DeploymentRecord, DeploymentStatus, DeploymentStep, ListDeploymentsRequest,
};
use blixard_api::view::{Label as _, cell, one_line, short_commit, time_taken};
use blixard_model::TenantName;
use blixard_model::alike::{self, Alike, LISTED_MAX};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tonic::Request;

use crate::args::{StaleArg, deployment_number};
use crate::error::Result;
use crate::output::json::{self, some};
use crate::output::table::Table;
use crate::output::{Format, Out, list, or_nothing};
use crate::resources::deployment::{on_failure, report_notes, summary_json};
use crate::rollout::promotion;
use crate::session::{Session, call, request_id};

#[derive(Debug, Subcommand)]
pub(crate) enum DeploymentCommand {
    /// List deployments and rollbacks, newest first. Up to 100 are kept.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard deployment list -o wide")]
    List {
        /// Only list deployments with a VM of this tenant.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Show a deployment's source, revision, user and result, and the progress of each VM.
    #[command(after_help = "Example:\n  blixard deployment show 7")]
    Show {
        /// Deployment number. Defaults to the deployment in progress, or else the latest one.
        #[arg(value_name = "N", value_parser = deployment_number)]
        number: Option<u64>,
        /// Keep running, and print each change until the deployment ends.
        #[arg(short, long)]
        watch: bool,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Wait until a deployment ends.
    ///
    /// The exit code is 0 if it succeeded, and 8 if it failed or was reverted, aborted or superseded.
    #[command(
        after_help = "Example:\n  blixard deployment promote 7 && blixard deployment wait 7 --timeout 10m"
    )]
    Wait(follow::WaitArgs),
    /// Approve the canaries, so that the other replicas are updated.
    #[command(after_help = "Example:\n  blixard deployment promote")]
    Promote(NumberArg),
    /// Update no further VM until the deployment is resumed.
    #[command(after_help = "Example:\n  blixard deployment pause 7")]
    Pause(NumberArg),
    /// Continue a paused deployment.
    #[command(after_help = "Example:\n  blixard deployment resume 7")]
    Resume(NumberArg),
    /// End a deployment, and return its updated VMs to their previous generations.
    ///
    /// The VMs that the deployment added are stopped. A second abort ends the revert and leaves the VMs as they are.
    #[command(after_help = "Example:\n  blixard deployment abort 7")]
    Abort(NumberArg),
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct NumberArg {
    /// Deployment number. Optional if only one deployment is in progress.
    #[arg(value_name = "N", value_parser = deployment_number)]
    pub(crate) number: Option<u64>,
}

pub(super) async fn run(session: &mut Session<'_>, command: DeploymentCommand) -> Result {
    let mut client = session.deployments();
    let response = match command {
        DeploymentCommand::List { tenant, stale } => {
            let tenant = tenant.map_or_default(|tenant| tenant.to_string());
            let response = client.list(call(ListDeploymentsRequest { tenant, stale: stale.stale })).await;
            return print_list(session, &response?.into_inner().deployments);
        }
        DeploymentCommand::Show { number, watch, stale } => {
            let record = follow::get(session, number, stale.stale).await?;
            report_notes(session, &record);
            return if watch {
                follow::watch(session, record, stale.stale).await
            } else {
                show(session, &record)
            };
        }
        DeploymentCommand::Wait(args) => return follow::wait(session, &args).await,
        DeploymentCommand::Promote(number) => client.promote(control(number)?).await,
        DeploymentCommand::Pause(number) => client.pause(control(number)?).await,
        DeploymentCommand::Resume(number) => client.resume(control(number)?).await,
        DeploymentCommand::Abort(number) => client.abort(control(number)?).await,
    };
    let record = response?.into_inner();
    report_notes(session, &record);
    session.print_line(
        &record_json(&record),
        format_args!("deployment {}: {}", record.number, record.status().label()),
    )
}

fn control(NumberArg { number }: NumberArg) -> Result<Request<ControlDeploymentRequest>> {
    Ok(call(ControlDeploymentRequest {
        request_id: request_id()?,
        number: number.unwrap_or(0),
        only_first_abort: false,
    }))
}

fn print_list(session: &mut Session<'_>, records: &[DeploymentRecord]) -> Result {
    let deployments: Vec<_> = records.iter().map(summary_json).collect();
    let numbers = records.iter().map(|record| record.number);
    session.print_list(&json!({ "deployments": deployments }), numbers, "no deployments", |out| {
        write_table(out, records)
    })
}

fn show(session: &mut Session<'_>, record: &DeploymentRecord) -> Result {
    if session.format == Format::Json {
        return json::write(session.out, &record_json(record));
    }
    write_record(session.out, record)?;
    if let Some(hint) = next_command(record) {
        session.out.flush()?;
        session.reporter.line(format_args!("hint: {hint}"));
    }
    Ok(())
}

/// The commands that a deployment waits for, if it waits for an operator.
fn next_command(record: &DeploymentRecord) -> Option<String> {
    let number = record.number;
    match record.status() {
        DeploymentStatus::AwaitingPromotion => Some(promotion::hint(number)),
        DeploymentStatus::Paused => {
            Some(format!("run `blixard deployment resume {number}` or `blixard deployment abort {number}`"))
        }
        _ => None,
    }
}

/// The summary, and each VM.
fn record_json(record: &DeploymentRecord) -> Value {
    let step = |step: &DeploymentStep| {
        json!({
            "vm": step.vm,
            "generationBefore": step.generation_before,
            "generation": step.generation,
            "status": step.status().label(),
            "reason": some(&step.reason),
        })
    };
    let mut value = summary_json(record);
    if let Some(object) = value.as_object_mut() {
        object.insert("vms".to_owned(), record.steps.iter().map(step).collect());
        object.insert("removed".to_owned(), json!(record.removed));
    }
    value
}

fn write_table(out: &mut Out<'_>, records: &[DeploymentRecord]) -> io::Result<()> {
    let mut table = Table::new([
        "NUMBER", "KIND", "STATUS", "VMS", "STARTED", "DURATION", "BY", "COMMIT", "SOURCE", "REASON",
    ]);
    for record in records {
        table.row([
            record.number.to_string(),
            record.kind().label().to_owned(),
            record.status().label().to_owned(),
            format!("{}/{}", record.vms_done, record.vms),
            out.time(record.started_at_ms),
            or_nothing(duration(record)),
            or_nothing(some(cell(&record.by))),
            or_nothing(some(cell(&short_commit(&record.commit)))),
            cell(blixard_api::view::flake_of(record)),
            cell(&record.reason),
        ]);
    }
    table.wide_only(&["DURATION", "REASON"]);
    table.write(out)
}

fn duration(record: &DeploymentRecord) -> Option<String> {
    time_taken(record.started_at_ms, record.ended_at_ms)
}

fn write_record(out: &mut Out<'_>, record: &DeploymentRecord) -> io::Result<()> {
    let kind = match (record.restores, record.undoes_from) {
        (Some(to), _) => format!("rollback to deployment {to}"),
        (None, Some(from)) => format!("rollback of deployment {from}"),
        (None, None) => record.kind().label().to_owned(),
    };
    let fields = [
        ("Number", record.number.to_string()),
        ("Kind", kind),
        ("Status", out.status(record.status().label())),
        ("Reason", one_line(&record.reason)),
        ("Source", one_line(&record.source)),
        ("Flake", one_line(&record.flake_name)),
        ("Commit", one_line(&record.commit)),
        ("By", one_line(&record.by)),
        ("Started", out.time_ago(record.started_at_ms)),
        ("Duration", duration(record).unwrap_or_default()),
        ("On failure", on_failure(record).to_owned()),
    ];
    for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
        out.field(name, value)?;
    }
    match record.removed.as_slice() {
        [] => {}
        [first, others @ ..] if !out.wide && record.removed.len() > LISTED_MAX => {
            out.field("Removed", format!("{} and {} more", one_line(first), others.len()))?;
        }
        removed => out.field("Removed", list(removed, ", "))?,
    }
    if record.steps.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    let mut table = Table::new(["NAME", "GENERATION", "STATUS", "REASON"]);
    // Different VMs keep their own rows, unless there are too many of them.
    let workloads: BTreeSet<_> = record.steps.iter().map(|step| alike::without_replica(&step.vm)).collect();
    let key = |step: &&DeploymentStep| {
        let workload = (workloads.len() <= LISTED_MAX).then(|| alike::without_replica(&step.vm));
        let reason = alike::pattern(&step.reason, &[&step.vm]);
        format!("{:?}", (workload, step.generation_before, step.generation, step.status, reason))
    };
    for Alike { first: step, others } in alike::group(record.steps.iter().collect(), out.wide, key) {
        let name = match others.len() {
            0 => step.vm.clone(),
            more => format!("{} and {more} more", step.vm),
        };
        let generation = match step.generation_before {
            Some(before) => format!("{before} -> {}", step.generation),
            None => format!("{} (new)", step.generation),
        };
        table.row([name, generation, step.status().label().to_owned(), cell(&step.reason)]);
    }
    table.write(out)
}
