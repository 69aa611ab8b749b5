//! `blixard rollback`.

mod flake;

use blixard_api::v1::{DeploymentStep, RollbackPreview, RollbackRequest};
use blixard_api::view::{flake_of, one_line, rollback_heading, rollback_preview};
use clap::Args;
use serde_json::{Value, json};

use self::flake::Chosen;
use crate::args::deployment_number;
use crate::error::{Result, too_old};
use crate::flake::is_source_of;
use crate::output::json;
use crate::resources::deployment::summary_json;
use crate::rollout::rollback::{self, RollbackWait, Scope};
use crate::rollout::wait::Deadline;
use crate::session::{Session, call, unconfirmed};
use crate::terminal::keys;

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// The flake's `blixard.name`, directory or URL. Defaults to the flake in the current directory.
    #[arg(value_name = "FLAKE", conflicts_with = "to")]
    pub(crate) flake: Option<String>,
    /// Restore the generations of this successful deployment, for the VMs of its flake.
    #[arg(long, value_name = "N", value_parser = deployment_number)]
    pub(crate) to: Option<u64>,
    /// Show what would be undone and what cannot be restored, without changing anything.
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) dry_run: bool,
    /// Do not ask before undoing a deployment of another flake. The command asks only on a terminal.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
    /// The flake that `blixard deploy` would deploy.
    #[arg(long, hide = true, env = "BLIXARD_FLAKE", default_value = ".")]
    pub(crate) own_flake: String,
    #[command(flatten)]
    pub(crate) wait: RollbackWait,
}

pub(super) async fn run(session: &mut Session<'_>, args: &RollbackArgs) -> Result {
    session.announce_target();
    let deadline = Deadline::after(args.wait.timeout);
    let (chosen, preview) = tokio::select! {
        biased;
        previewed = preview(session, args) => previewed?,
        () = deadline.reached() => return Err(deadline.not_committed()),
    };
    if args.dry_run {
        return write_preview(session, &preview);
    }
    let is_meant = chosen.as_ref().is_some_and(|chosen| chosen.is_meant)
        || preview.deployment.as_ref().is_some_and(|record| is_source_of(&args.own_flake, &record.source));
    if session.can_ask && !is_meant && !args.confirm {
        confirm(session, &preview).await?;
    } else {
        session.reporter.line(rollback_heading("undoing", &preview, (session.out.now_ms)()));
    }
    let request = RollbackRequest { shown: preview.shown, ..request(args, chosen.as_ref()) };
    Box::pin(rollback::run(session, Scope::Flake(&request), args.wait)).await
}

fn request(args: &RollbackArgs, chosen: Option<&Chosen>) -> RollbackRequest {
    RollbackRequest {
        to: args.to,
        of: chosen.map(|chosen| chosen.latest.number),
        ..RollbackRequest::default()
    }
}

async fn preview(session: &Session<'_>, args: &RollbackArgs) -> Result<(Option<Chosen>, RollbackPreview)> {
    let chosen = match args.to {
        Some(_) => None,
        None => flake::choose(session, args).await?,
    };
    let preview =
        session.deployments().preview_rollback(call(request(args, chosen.as_ref()))).await?.into_inner();
    let flakes =
        chosen.as_ref().map(|chosen| flake_of(&chosen.latest)).zip(preview.deployment.as_ref().map(flake_of));
    // A server that returns no `shown` has also ignored `of`.
    if preview.shown.is_none() && flakes.is_some_and(|(wanted, found)| wanted != found) {
        return Err(too_old().into());
    }
    Ok((chosen, preview))
}

fn preview_text(session: &Session<'_>, preview: &RollbackPreview) -> String {
    rollback_preview(preview, (session.out.now_ms)(), session.out.wide).join("\n")
}

fn write_preview(session: &mut Session<'_>, preview: &RollbackPreview) -> Result {
    for warning in &preview.warnings {
        session.reporter.warning(one_line(warning));
    }
    session.print_line(&preview_json(preview), preview_text(session, preview))
}

async fn confirm(session: &mut Session<'_>, preview: &RollbackPreview) -> Result {
    let text = preview_text(session, preview);
    session.reporter.ask(format_args!("{text}\nIt was not deployed from this directory. Roll back?"));
    let keyboard = std::mem::replace(&mut session.input, Box::new(std::io::empty()));
    if keys::is_confirmed(keyboard).await { Ok(()) } else { Err(unconfirmed()) }
}

fn preview_json(preview: &RollbackPreview) -> Value {
    let step = |step: &DeploymentStep| {
        let mut entry = json!({ "vm": step.vm, "generationBefore": step.generation_before, "generation": step.generation });
        if let (Some(keys), Some(name)) = (entry.as_object_mut(), json::some(step.renamed_from.as_str())) {
            keys.insert("renamedFrom".to_owned(), name.into());
        }
        entry
    };
    json!({
        "dryRun": true,
        "deployment": preview.deployment.as_ref().map(summary_json),
        "undone": preview.undone,
        "vms": preview.steps.iter().map(step).collect::<Vec<_>>(),
        "changes": preview.changes,
        "notRestored": preview.not_restored,
    })
}
