//! `blixard cluster apply`.

use std::io::Write as _;

use blixard_api::v1::ApplyPolicyRequest;
use blixard_api::v1::apply_policy_request::Commit;
use blixard_api::view::{count, lines, one_line};
use clap::Args;
use serde_json::json;

use crate::error::Result;
use crate::flake::LockOptions;
use crate::output::{Format, json};
use crate::session::{Session, call, request_id};

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// Flake reference, without `#`.
    #[arg(value_name = "FLAKEREF", default_value = ".", value_parser = whole_flake)]
    pub(crate) flake: String,
    /// Show the changes, without applying them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Apply a commit that is older than the deployed one.
    #[arg(long)]
    pub(crate) allow_older: bool,
}

fn whole_flake(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.starts_with('-') || text.contains('#') {
        return Err(
            "expected a flake reference without `#`; the policy is always its output `blixard.cluster`",
        );
    }
    Ok(text.to_owned())
}

/// `None` unless the flake has a name, and is in a repository.
fn commit_of(session: &Session<'_>, flake: &str) -> Option<Commit> {
    let flake_name = session.nix.flake_name(flake)?;
    let source = session.nix.lock(flake, LockOptions { overrides: &[], show_trace: false }).ok()?.source;
    let rev = source.rev.or_else(|| source.git?.dirty_rev)?;
    Some(Commit { flake_name, rev, time: source.last_modified?, rev_count: source.rev_count })
}

pub(super) async fn run(session: &mut Session<'_>, args: ApplyArgs) -> Result {
    session.announce_target();
    let ApplyArgs { flake, dry_run, allow_older } = args;
    session.reporter.line(format_args!("evaluating {flake}#blixard.cluster"));
    let (policy, messages) = session.nix.policy(&flake)?;
    lines(&messages).for_each(|line| session.reporter.line(line));
    let commit = if allow_older { None } else { commit_of(session, &flake) };
    let request = ApplyPolicyRequest { request_id: request_id()?, policy, dry_run, commit };
    let applied = session.access().apply_policy(call(request)).await?.into_inner();
    for warning in &applied.warnings {
        session.reporter.warning(one_line(warning));
    }
    if session.format == Format::Json {
        let result = json!({ "dryRun": dry_run, "changes": applied.changes, "warnings": applied.warnings });
        return json::write(session.out, &result);
    }
    for change in &applied.changes {
        writeln!(session.out, "{}", one_line(change))?;
    }
    session.out.flush()?;
    session.reporter.line(match applied.changes.len() {
        0 => "the policy is unchanged".to_owned(),
        changes if dry_run => format!("dry run: {} not applied", count(changes, "change")),
        changes => format!("applied {}", count(changes, "change")),
    });
    Ok(())
}
