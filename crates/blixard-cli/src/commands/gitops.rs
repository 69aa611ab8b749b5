//! `blixard gitops`.

mod sync;

use std::io::{self, Write as _};

use blixard_api::v1::{ControlGitopsRequest, GitopsRepository, ListGitopsRequest};
use blixard_api::view::{Label as _, cell, one_line, short_commit};
use blixard_model::GitopsName;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::args::StaleArg;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, or_nothing};
use crate::session::{Session, call, request_id};

#[derive(Debug, Subcommand)]
pub(crate) enum GitopsCommand {
    /// List the repositories, with the last accepted commit, its outcome and any error.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard gitops list -o wide")]
    List {
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Poll a repository now, and wait until its newest commit is deployed.
    ///
    /// A commit whose build has failed is built again, but a rollout is repeated only with `--force`. The exit code is 6 if
    /// the commit is refused, 7 if it cannot be fetched or built, and 8 if its rollout fails. The work continues if this
    /// command is interrupted.
    #[command(after_help = "Example:\n  blixard gitops sync infra --timeout 30m")]
    Sync(sync::SyncArgs),
    /// Stop polling a repository, and cancel its build. A rollout in progress continues.
    #[command(after_help = "Example:\n  blixard gitops pause infra")]
    Pause(NameArg),
    /// Poll a paused repository again. A commit that was deployed before is not deployed again.
    #[command(after_help = "Example:\n  blixard gitops resume infra")]
    Resume(NameArg),
}

#[derive(Debug, Args)]
pub(crate) struct NameArg {
    /// A name in `blixard.cluster.gitops`. Optional if you can see only one repository.
    name: Option<GitopsName>,
}

const NONE_DECLARED: &str =
    "no repositories that your roles can see; an admin declares them in `blixard.cluster.gitops`";

async fn read_all(session: &Session<'_>, stale: bool) -> Result<Vec<GitopsRepository>> {
    Ok(session.gitops().list(call(ListGitopsRequest { stale })).await?.into_inner().repositories)
}

impl NameArg {
    async fn resolve(&self, session: &Session<'_>) -> Result<String> {
        if let Some(name) = &self.name {
            return Ok(name.to_string());
        }
        let names: Vec<String> = read_all(session, false).await?.into_iter().map(|repo| repo.name).collect();
        match names.as_slice() {
            [name] => Ok(name.clone()),
            [] => Err(Failure::new(ErrorKind::NotFound, NONE_DECLARED)),
            _ => Err(Failure::usage(format!("there are several repositories: {}", names.join(", ")))
                .hint("add the repository's name to the command")),
        }
    }
}

pub(super) async fn run(session: &mut Session<'_>, command: GitopsCommand) -> Result {
    let (target, is_pause) = match command {
        GitopsCommand::List { stale } => {
            let all = read_all(session, stale.stale).await?;
            let json = json!({ "repositories": all.iter().map(repository_json).collect::<Vec<_>>() });
            return session.print_list(&json, all.iter().map(|repo| &repo.name), NONE_DECLARED, |out| {
                write_table(out, &all)
            });
        }
        GitopsCommand::Sync(args) => return sync::run(session, &args).await,
        GitopsCommand::Pause(target) => (target, true),
        GitopsCommand::Resume(target) => (target, false),
    };
    let request =
        call(ControlGitopsRequest { request_id: request_id()?, name: target.resolve(session).await? });
    let response =
        if is_pause { session.gitops().pause(request).await } else { session.gitops().resume(request).await };
    let repository = response?.into_inner();
    let done = if is_pause { "paused" } else { "resumed" };
    session.print_line(&repository_json(&repository), format_args!("{}: {done}", cell(&repository.name)))
}

fn repository_json(repo: &GitopsRepository) -> Value {
    let number = |number: u64| (number > 0).then_some(number);
    json!({
        "name": repo.name,
        "url": repo.url,
        "branch": repo.branch,
        "directory": some(&repo.directory),
        "user": repo.user,
        "status": repo.status().label(),
        "commit": some(&repo.commit),
        "subject": some(&repo.subject),
        "outcome": repo.outcome().label(),
        "builder": some(&repo.builder),
        "startedAtMs": number(repo.started_at_ms),
        "deployment": number(repo.deployment),
        "build": number(repo.build),
        "error": some(&repo.error),
        "hint": some(&repo.hint),
    })
}

/// An error follows the table, which would cut off its fix.
fn write_table(out: &mut Out<'_>, all: &[GitopsRepository]) -> io::Result<()> {
    let mut table =
        Table::new(["NAME", "BRANCH", "STATUS", "COMMIT", "DEPLOYMENT", "STARTED", "USER", "URL", "SUBJECT"]);
    for repo in all {
        table.row([
            cell(&repo.name),
            cell(&repo.branch),
            repo.status().label().to_owned(),
            or_nothing(some(cell(&short_commit(&repo.commit)))),
            or_nothing((repo.deployment > 0).then(|| repo.deployment.to_string())),
            or_nothing((repo.started_at_ms > 0).then(|| out.time(repo.started_at_ms))),
            cell(&repo.user),
            cell(&repo.url),
            or_nothing(some(cell(&repo.subject))),
        ]);
    }
    table.wide_only(&["USER", "URL"]);
    table.write(out)?;
    for repo in all.iter().filter(|repo| !(repo.error.is_empty() && repo.hint.is_empty())) {
        let problem = if repo.error.is_empty() { repo.status().label() } else { &repo.error };
        writeln!(out, "\n{}: {}", cell(&repo.name), one_line(problem))?;
        if !repo.hint.is_empty() {
            writeln!(out, "  {}", one_line(&repo.hint))?;
        }
    }
    Ok(())
}
