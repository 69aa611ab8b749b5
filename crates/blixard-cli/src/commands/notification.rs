//! `blixard notification`.

use std::io::Write as _;

use blixard_api::v1::{ListReceiversRequest, NotificationReceiver, TestReceiverRequest};
use blixard_api::view::{cell, one_line};
use blixard_model::ReceiverName;
use clap::Subcommand;
use serde_json::{Value, json};

use crate::args::StaleArg;
use crate::error::{Failure, Result};
use crate::output::json::some;
use crate::output::table::Table;
use crate::session::{Session, call};

#[derive(Debug, Subcommand)]
pub(crate) enum NotificationCommand {
    /// List the receivers, with their open problems and their last error.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard notification list")]
    List {
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Send a test message to a receiver, and its heartbeat if it has one.
    ///
    /// The exit code is 8 if either is not accepted.
    #[command(after_help = "Example:\n  blixard notification test ops")]
    Test {
        /// A name in `blixard.cluster.notifications`.
        name: ReceiverName,
    },
}

pub(super) async fn run(session: &mut Session<'_>, command: NotificationCommand) -> Result {
    match command {
        NotificationCommand::List { stale } => list(session, stale.stale).await,
        NotificationCommand::Test { name } => test(session, &name).await,
    }
}

fn receiver_json(receiver: &NotificationReceiver) -> Value {
    json!({
        "name": receiver.name,
        "format": receiver.format,
        "heartbeat": receiver.has_heartbeat,
        "openProblems": receiver.open_problems,
        "error": some(&receiver.error),
        "heartbeatError": some(&receiver.heartbeat_error),
    })
}

async fn list(session: &mut Session<'_>, stale: bool) -> Result {
    let request = ListReceiversRequest { stale };
    let receivers = session.notifications().list(call(request)).await?.into_inner().receivers;
    let json = json!({ "receivers": receivers.iter().map(receiver_json).collect::<Vec<_>>() });
    let empty = "no receivers; declare one in `blixard.cluster.notifications`";
    session.print_list(&json, receivers.iter().map(|receiver| &receiver.name), empty, |out| {
        let mut table = Table::new(["NAME", "FORMAT", "STATUS", "HEARTBEAT", "OPEN PROBLEMS"]);
        for receiver in &receivers {
            let heartbeat = match (receiver.error.is_empty(), receiver.heartbeat_error.is_empty()) {
                _ if !receiver.has_heartbeat => "none",
                (false, _) => "withheld",
                (true, false) => "failed",
                (true, true) => "ok",
            };
            let status = if receiver.error.is_empty() { "ok" } else { "failed" };
            table.row([
                cell(&receiver.name),
                cell(&receiver.format),
                status.into(),
                heartbeat.into(),
                receiver.open_problems.to_string(),
            ]);
        }
        table.write(out)?;
        for receiver in &receivers {
            for (subject, error) in [("", &receiver.error), (", heartbeat", &receiver.heartbeat_error)] {
                if !error.is_empty() {
                    writeln!(out, "\n{}{subject}: {}", cell(&receiver.name), one_line(error))?;
                }
            }
        }
        Ok(())
    })
}

async fn test(session: &mut Session<'_>, name: &ReceiverName) -> Result {
    let request = TestReceiverRequest { name: name.to_string() };
    let sent = session.notifications().test(call(request)).await?.into_inner();
    let errors = [("a message to", &sent.error), ("the heartbeat of", &sent.heartbeat_error)];
    let failures = errors.into_iter().filter(|(_, error)| !error.is_empty());
    Failure::all(
        failures
            .map(|(subject, error)| Failure::unfinished(format!("cannot send {subject} {name}: {error}")))
            .collect(),
    )?;
    let heartbeat = if sent.has_heartbeat { " and a heartbeat" } else { "" };
    let json = json!({ "name": name, "heartbeat": sent.has_heartbeat });
    session.print_line(&json, format_args!("{name}: sent a test message{heartbeat}"))
}
