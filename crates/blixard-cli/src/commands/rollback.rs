//! `blixard rollback`.

use std::io::Write as _;

use blixard_api::v1::{DeploymentStep, RollbackPreview, RollbackRequest};
use blixard_view::{flake_of, one_line, short_commit};
use clap::Args;
use serde_json::{Value, json};

use crate::args::deployment_number;
use crate::error::{Failure, Result};
use crate::flake::is_source_of;
use crate::output::repeats::{VmLine, condense_equal};
use crate::output::{Format, Out, json, or_nothing};
use crate::resources::deployment::summary_json;
use crate::rollout::rollback::{self, RollbackWait, Scope};
use crate::rollout::wait::Deadline;
use crate::session::{Session, call, unconfirmed};
use crate::terminal::keys;

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// Restore the generations of this successful deployment, for the VMs of its flake.
    #[arg(long, value_name = "N", value_parser = deployment_number)]
    pub(crate) to: Option<u64>,
    /// Show what would be undone and what cannot be restored, without changing anything.
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) dry_run: bool,
    /// Do not ask before undoing a deployment of another flake. The command asks only on a terminal.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
    /// The flake that `blixard deploy` would deploy. It only decides whether the command asks.
    #[arg(long, hide = true, env = "BLIXARD_FLAKE", default_value = ".")]
    pub(crate) own_flake: String,
    #[command(flatten)]
    pub(crate) wait: RollbackWait,
}

pub(super) async fn run(session: &mut Session<'_>, args: &RollbackArgs) -> Result {
    session.announce_target();
    let preview = preview(session, args).await?;
    if args.dry_run {
        return write_preview(session, &preview);
    }
    let is_own =
        preview.deployment.as_ref().is_some_and(|record| is_source_of(&args.own_flake, &record.source));
    if session.can_ask && !is_own && !args.confirm {
        confirm(session, args, &preview).await?;
    } else {
        session.reporter.line(undone(session.out, "undoing", &preview));
    }
    Box::pin(rollback::run(session, Scope::Flake { to: args.to }, args.wait)).await
}

async fn preview(session: &Session<'_>, args: &RollbackArgs) -> Result<RollbackPreview> {
    let deadline = Deadline::after(args.wait.timeout);
    let mut client = session.deployments();
    let request = call(RollbackRequest { to: args.to, ..RollbackRequest::default() });
    tokio::select! {
        biased;
        response = client.preview_rollback(request) => Ok(response?.into_inner()),
        () = deadline.reached() => Err(deadline.not_committed()),
    }
}

fn write_preview(session: &mut Session<'_>, preview: &RollbackPreview) -> Result {
    for warning in &preview.warnings {
        session.reporter.warning(one_line(warning));
    }
    if session.format == Format::Json {
        return json::write(session.out, &preview_json(preview));
    }
    Ok(writeln!(session.out, "{}", preview_lines(session.out, preview).join("\n"))?)
}

async fn confirm(session: &mut Session<'_>, args: &RollbackArgs, shown: &RollbackPreview) -> Result {
    let lines = preview_lines(session.out, shown).join("\n");
    session.reporter.ask(format_args!("{lines}\nIt was not deployed from this directory. Roll back?"));
    let keyboard = std::mem::replace(&mut session.input, Box::new(std::io::empty()));
    if !keys::is_confirmed(keyboard).await {
        return Err(unconfirmed());
    }
    if preview(session, args).await?.undone == shown.undone {
        return Ok(());
    }
    Err(Failure::refused("another deployment or rollback has started meanwhile; nothing was changed")
        .hint("run the command again"))
}

/// Names the deployments that a rollback undoes. `verb` is `undoing` or `would undo`.
fn undone(out: &Out<'_>, verb: &str, preview: &RollbackPreview) -> String {
    let Some(record) = &preview.deployment else { return format!("{verb} the latest deployment") };
    let flake = flake_of(record);
    let facts = [("commit", short_commit(&record.commit)), ("by", record.by.clone())];
    let facts =
        facts.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("{name} {value}, "));
    let facts: String = facts.collect();
    let number = record.number;
    let age = out.age(record.started_at_ms);
    let named = format!("deployment {number} of {flake} ({facts}{age} ago)");
    if preview.undone.contains(&number) {
        return one_line(&format!("{verb} {named}"));
    }
    let numbers: Vec<String> = preview.undone.iter().map(u64::to_string).collect();
    let plural = if numbers.len() == 1 { "" } else { "s" };
    one_line(&format!("{verb} deployment{plural} {}, to return to {named}", numbers.join(", ")))
}

/// The text output of `blixard rollback --dry-run`.
fn preview_lines(out: &Out<'_>, preview: &RollbackPreview) -> Vec<String> {
    let steps = preview.steps.iter().map(|step| {
        let renamed = if step.renamed_from.is_empty() {
            String::new()
        } else {
            format!(", renamed back from {}", one_line(&step.renamed_from))
        };
        let text = format!(
            "{}: generation {} -> {}{renamed}",
            one_line(&step.vm),
            or_nothing(step.generation_before),
            step.generation
        );
        VmLine { vm: &step.vm, node: "", text }
    });
    let left = preview.not_restored.iter().map(|change| format!("not restored: {}", one_line(change)));
    std::iter::once(undone(out, "would undo", preview))
        .chain(condense_equal(steps.collect(), out.wide))
        .chain(preview.changes.iter().map(|change| one_line(change)))
        .chain(left)
        .collect()
}

fn preview_json(preview: &RollbackPreview) -> Value {
    let step = |step: &DeploymentStep| {
        let mut entry = json!({ "vm": step.vm, "generationBefore": step.generation_before, "generation": step.generation });
        if let (Some(keys), Some(name)) = (entry.as_object_mut(), json::some(step.renamed_from.clone())) {
            keys.insert("renamedFrom".to_owned(), name.into());
        }
        entry
    };
    json!({
        "dryRun": true,
        "deployment": preview.deployment.as_ref().map(summary_json),
        "undone": preview.undone,
        "vms": preview.steps.iter().map(step).collect::<Vec<_>>(),
        "notRestored": preview.not_restored,
    })
}
