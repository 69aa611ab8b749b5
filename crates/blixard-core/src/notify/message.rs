//! Renders a batch as text, in Slack's format or as JSON.
//!
//! Summaries quote guests, commits and users. Chat services differ in what they take for a mention or markup, so each
//! character that could begin a mention or end a code block is replaced with a similar one.

use blixard_model::alike;
use blixard_model::text::{count, one_line};
use serde_json::json;

use super::state::{MessageFormat, Topic, TopicKind};
use super::{Batch, Notice};

const SUMMARY_MAX_CHARS: usize = 400;
/// Discord takes 2,000 characters, and ntfy 4,096 bytes.
const TEXT_MAX_BYTES: usize = 1800;
const JSON_MAX_ENTRIES: usize = 200;

/// The body of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub content_type: &'static str,
    pub body: String,
}

fn recovery(Topic { kind, subject }: &Topic) -> String {
    match kind {
        TopicKind::Node => format!("node {subject} is no longer down"),
        TopicKind::StrandedVms => format!("no VM of node {subject} waits for a host any more"),
        TopicKind::Disk => format!("node {subject} is no longer short of disk space"),
        TopicKind::Repository => format!("fetching repository {subject} no longer fails"),
        TopicKind::Commit => format!("repository {subject} no longer has a failed or refused commit"),
        TopicKind::Deployment => format!("{subject} no longer has a failed deployment"),
        TopicKind::Promotion => format!("deployment {subject} no longer awaits promotion"),
        TopicKind::Certificate => format!("the certificate for {subject} no longer has a problem"),
        TopicKind::ClusterBackup => "the cluster's own backup no longer fails".to_owned(),
        TopicKind::Backup => format!("the backups of VM {subject} no longer fail"),
        TopicKind::Task => format!("task {subject} no longer fails"),
        TopicKind::Volume => format!("VM {subject} no longer has a full volume"),
        TopicKind::Vm => format!("VM {subject} no longer has a problem"),
        TopicKind::Quorum => "the cluster has a quorum again".to_owned(),
        TopicKind::Failover => "failover is no longer paused".to_owned(),
        TopicKind::Replication => format!("server {subject} is no longer cut off from the log"),
        TopicKind::PortConflict => format!("node {subject} no longer has a port conflict"),
        TopicKind::Ingress => "the ingress no longer has a problem".to_owned(),
        TopicKind::RepositoryPaused => format!("repository {subject} is no longer paused"),
        TopicKind::Receiver => format!("receiver {subject} no longer fails"),
        TopicKind::Rollout => format!("deployment {subject} is no longer paused or being reverted"),
        TopicKind::Evaluation => format!("{subject} no longer has an outdated evaluation"),
        TopicKind::Retention => format!("removing old backups of {subject} no longer fails"),
        TopicKind::BackupCheck => format!("the check of the backups of {subject} no longer fails"),
        TopicKind::Verification => format!("verifying the backups of VM {subject} no longer fails"),
        TopicKind::Operation => format!("VM {subject} no longer has an operation that cannot finish"),
        TopicKind::Data => format!("the data of VM {subject} no longer needs a decision"),
        TopicKind::CrashLoop => format!("VM {subject} no longer keeps crashing"),
        TopicKind::Clock => format!("the clock of node {subject} agrees with the others again"),
        TopicKind::Duty => format!("the leader's duty {subject} no longer fails"),
        TopicKind::Network => format!("{subject} no longer has a network problem"),
    }
}

/// One line of limited length, without controls for the writing direction.
fn plain(text: &str) -> String {
    let is_shown = |char: &char| !matches!(char, '\u{61c}' | '\u{200e}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let line = one_line(text);
    let mut shown = line.chars().filter(is_shown);
    let kept: String = shown.by_ref().take(SUMMARY_MAX_CHARS).collect();
    if shown.next().is_some() { kept + "…" } else { kept }
}

fn inert(text: &str) -> String {
    let replace = |char| match char {
        '@' => '＠',
        '<' => '‹',
        '>' => '›',
        '`' => '\'',
        other => other,
    };
    plain(text).chars().map(replace).collect()
}

fn title(batch: &Batch) -> String {
    let problems = (!batch.problems.is_empty()).then(|| count(batch.problems.len(), "problem"));
    let recoveries = (!batch.recoveries.is_empty()).then(|| format!("{} resolved", batch.recoveries.len()));
    format!("Blixard: {}", problems.into_iter().chain(recoveries).collect::<Vec<_>>().join(", "))
}

/// An entry of a text message.
struct Entry<'a> {
    subject: &'a str,
    line: String,
    command: Option<&'a str>,
}

fn entries(batch: &Batch) -> String {
    let problems = batch.problems.iter().map(|Notice { topic, problem, has_ended }| {
        let label = if *has_ended { "PROBLEM, since resolved" } else { "PROBLEM" };
        let line = format!("{label}: {}", inert(&problem.summary));
        Entry { subject: &topic.subject, line, command: Some(&problem.command) }
    });
    let recoveries = batch.recoveries.iter().map(|topic| Entry {
        subject: &topic.subject,
        line: format!("RESOLVED: {}", inert(&recovery(topic))),
        command: None,
    });
    let all: Vec<_> = problems.chain(recoveries).collect();
    let mut left = all.len();
    let mut text = String::new();
    for group in alike::group(all, false, |entry| alike::pattern(&entry.line, &[entry.subject])) {
        let others = group.others_text(|entry| entry.subject).map(|others| format!("  {}\n", inert(&others)));
        let command = group.first.command.map(|command| format!("  run: {command}\n"));
        let entry =
            format!("{}\n{}{}", group.first.line, others.unwrap_or_default(), command.unwrap_or_default());
        if text.len() + entry.len() > TEXT_MAX_BYTES {
            return format!("{text}and {left} more\n  run: blixard status\n");
        }
        text += &entry;
        left -= 1 + group.others.len();
    }
    text
}

fn render_text(format: MessageFormat, title: &str, entries: &str) -> Message {
    if format == MessageFormat::Slack {
        let text = format!("{title}\n```\n{}```", entries.replace('&', "&amp;"));
        let body = json!({ "text": text, "parse": "none", "unfurl_links": false, "unfurl_media": false });
        return Message { content_type: "application/json", body: body.to_string() };
    }
    Message { content_type: "text/plain; charset=utf-8", body: format!("{title}\n{entries}") }
}

fn render_json(cluster: &str, title: &str, batch: &Batch) -> Message {
    let problems = batch.problems.iter().map(|Notice { topic, problem, has_ended }| {
        json!({
            "kind": topic.kind, "subject": plain(&topic.subject), "summary": inert(&problem.summary),
            "command": problem.command, "ended": has_ended,
        })
    });
    let resolved = batch.recoveries.iter().map(|topic| {
        json!({ "kind": topic.kind, "subject": plain(&topic.subject), "summary": inert(&recovery(topic)) })
    });
    let omitted = |all: usize| all.saturating_sub(JSON_MAX_ENTRIES);
    let body = json!({
        "cluster": cluster,
        "title": title,
        "problems": problems.take(JSON_MAX_ENTRIES).collect::<Vec<_>>(),
        "resolved": resolved.take(JSON_MAX_ENTRIES).collect::<Vec<_>>(),
        "omitted": omitted(batch.problems.len()) + omitted(batch.recoveries.len()),
    });
    Message { content_type: "application/json", body: body.to_string() }
}

/// `cluster` is the cluster's ID.
pub fn render(format: MessageFormat, cluster: &str, batch: &Batch) -> Message {
    match format {
        MessageFormat::Json => render_json(cluster, &title(batch), batch),
        _ => render_text(format, &title(batch), &entries(batch)),
    }
}

/// The message of `blixard notification test`.
pub fn render_test(format: MessageFormat, cluster: &str) -> Message {
    let title = "Blixard: test";
    match format {
        MessageFormat::Json => render_json(cluster, title, &Batch::default()),
        _ => render_text(format, title, "This receiver gets the cluster's problems and their recoveries.\n"),
    }
}
