//! `blixard build`.

use std::io::Write as _;

use blixard_api::v1::{BuildLogRequest, FailedBuild, ListFailedBuildsRequest};
use blixard_api::view::{cell, lines, short_commit};
use clap::Subcommand;
use serde_json::{Value, json};

use crate::args::StaleArg;
use crate::error::Result;
use crate::output::json::some;
use crate::output::or_nothing;
use crate::output::table::Table;
use crate::session::{Session, call};

#[derive(Debug, Subcommand)]
pub(crate) enum BuildCommand {
    /// List the failed evaluations and builds of `deploy` and of Git repositories, newest first. Up to 100 are kept.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard build list -o wide")]
    List {
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Print the log of a failed evaluation or build. Its builder must be running.
    #[command(after_help = "Example:\n  blixard build log 3")]
    Log {
        /// A number from `blixard build list`. Defaults to the latest.
        #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        number: Option<u64>,
    },
}

fn build_json(build: &FailedBuild) -> Value {
    json!({
        "number": build.number,
        "atMs": build.at_ms,
        "source": build.source,
        "commit": some(&build.commit),
        "by": some(&build.by),
        "builder": build.builder,
        "reason": build.reason,
    })
}

pub(super) async fn run(session: &mut Session<'_>, command: BuildCommand) -> Result {
    match command {
        BuildCommand::List { stale } => list(session, stale.stale).await,
        BuildCommand::Log { number } => {
            let request = BuildLogRequest { number: number.unwrap_or(0) };
            let response = session.builds().log(call(request)).await?.into_inner();
            let json = json!({ "build": response.build.as_ref().map(build_json), "log": response.log });
            session.print(&json, |out| lines(&response.log).try_for_each(|line| writeln!(out, "{line}")))
        }
    }
}

async fn list(session: &mut Session<'_>, stale: bool) -> Result {
    let request = ListFailedBuildsRequest { stale };
    let builds = session.builds().list(call(request)).await?.into_inner().builds;
    let json = json!({ "builds": builds.iter().map(build_json).collect::<Vec<_>>() });
    session.print_list(&json, builds.iter().map(|build| build.number), "no failed builds", |out| {
        let mut table = Table::new(["NUMBER", "FAILED", "BY", "COMMIT", "SOURCE", "BUILDER", "REASON"]);
        for build in &builds {
            table.row([
                build.number.to_string(),
                out.time(build.at_ms),
                or_nothing(some(cell(&build.by))),
                or_nothing(some(cell(&short_commit(&build.commit)))),
                cell(&build.source),
                cell(&build.builder),
                cell(&build.reason),
            ]);
        }
        table.wide_only(&["SOURCE", "BUILDER"]);
        table.write(out)
    })
}
