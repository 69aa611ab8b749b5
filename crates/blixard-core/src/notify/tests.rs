//! Batching, recoveries and retries, and the words of a message.

use super::message::render;
use super::state::MessageFormat;
use super::*;

fn topic(kind: TopicKind, subject: &str) -> Topic {
    Topic { kind, subject: subject.to_owned() }
}

fn found(kind: TopicKind, subject: &str, episode: &str, hold_ms: u64) -> (Topic, Option<Problem>) {
    let summary = format!("{subject} fails");
    let command = "blixard status".to_owned();
    (topic(kind, subject), Some(Problem { episode: episode.to_owned(), summary, command, hold_ms }))
}

/// A leader that observes every two seconds, and the state's record.
#[derive(Default)]
struct Leader {
    outbox: Outbox,
    reported: BTreeSet<Alert>,
    seconds: u64,
    is_receiver_down: bool,
}

impl Leader {
    /// Returns each attempted message as `SECOND +PROBLEM ~ENDED -RECOVERY`.
    fn run(&mut self, seconds: u64, findings: &[(Topic, Option<Problem>)]) -> Vec<String> {
        let findings = findings.iter().cloned().collect();
        let mut sent = Vec::new();
        for _ in 0..seconds / 2 {
            let now = BootMillis(self.seconds * 1000);
            if let Some(batch) = self.outbox.observe(&findings, &self.reported, now) {
                let sign = |notice: &Notice| if notice.has_ended { '~' } else { '+' };
                let problems =
                    batch.problems.iter().map(|notice| format!(" {}{}", sign(notice), notice.topic.subject));
                let recoveries = batch.recoveries.iter().map(|topic| format!(" -{}", topic.subject));
                let words: String = problems.chain(recoveries).collect();
                sent.push(format!("{}{words}", self.seconds));
                if self.is_receiver_down {
                    self.outbox.failed(now);
                } else {
                    self.outbox.delivered(&batch);
                    let (raised, cleared) = batch.effect();
                    self.reported.retain(|old| {
                        !cleared.contains(&old.topic) && raised.iter().all(|new| new.topic != old.topic)
                    });
                    self.reported.extend(raised);
                }
            }
            self.seconds += 2;
        }
        sent
    }
}

#[test]
fn problems_are_batched_and_sent_once() {
    let mut leader = Leader::default();
    let node = found(TopicKind::Node, "n2", "", 0);
    let task = found(TopicKind::Task, "job", "", 0);
    assert_eq!(leader.run(4, std::slice::from_ref(&node)), [""; 0]);
    assert_eq!(leader.run(96, &[node, task.clone()]), ["10 +n2 +job"]);
    assert_eq!(leader.run(100, &[task]), ["110 -n2"]);
}

#[test]
fn new_leader_sends_only_the_undelivered_changes() {
    let mut old = Leader::default();
    let first = found(TopicKind::Node, "n2", "", 0);
    let second = found(TopicKind::Node, "n3", "", 0);
    old.run(20, &[first.clone(), found(TopicKind::Task, "job", "", 0)]);
    let mut new = Leader { reported: old.reported, ..Leader::default() };
    assert_eq!(new.run(60, &[first, second]), ["10 +n3 -job"]);
}

#[test]
fn crash_loop_is_one_lasting_problem() {
    let mut leader = Leader::default();
    let failed = found(TopicKind::Vm, "web", "", 60_000);
    let starting = (topic(TopicKind::Vm, "web"), None);
    assert!(
        leader.run(58, std::slice::from_ref(&failed)).is_empty() && leader.run(42, &[]).is_empty(),
        "it recovered in time"
    );
    let cycle = |_| {
        [leader.run(10, std::slice::from_ref(&failed)), leader.run(20, std::slice::from_ref(&starting))]
            .concat()
    };
    assert_eq!((0..10).flat_map(cycle).collect::<Vec<_>>(), ["170 +web"]);
    assert_eq!(leader.run(20, &[]), ["410 -web"]);
}

#[test]
fn second_failed_commit_is_a_new_problem() {
    let mut leader = Leader::default();
    assert_eq!(leader.run(20, &[found(TopicKind::Commit, "infra", "a", 0)]), ["10 +infra"]);
    assert_eq!(leader.run(20, &[found(TopicKind::Commit, "infra", "b", 0)]), ["30 +infra"]);
    assert_eq!(leader.reported.len(), 1);
}

#[test]
fn problem_that_ends_during_an_outage_is_still_sent() {
    let mut leader = Leader { is_receiver_down: true, ..Leader::default() };
    let findings = [found(TopicKind::Node, "n2", "", 0), found(TopicKind::Promotion, "7", "", 0)];
    assert_eq!(leader.run(100, &findings), ["10 +n2 +7", "20 +n2 +7", "40 +n2 +7", "80 +n2 +7"]);
    leader.is_receiver_down = false;
    assert_eq!(leader.run(200, &[]), ["140 ~n2"]);
    assert!(leader.reported.is_empty() && leader.outbox.is_empty());
}

fn as_json(batch: &Batch) -> serde_json::Value {
    serde_json::from_str(&render(MessageFormat::Json, "c1", batch).body).unwrap()
}

fn batch(summaries: impl IntoIterator<Item = String>) -> Batch {
    let notice = |summary| {
        let (topic, problem) = found(TopicKind::Vm, "web", "", 0);
        Notice { topic, problem: Problem { summary, ..problem.unwrap() }, has_ended: false }
    };
    Batch {
        problems: summaries.into_iter().map(notice).collect(),
        recoveries: vec![topic(TopicKind::Node, "n2")],
    }
}

#[test]
fn quoted_text_mentions_no_one_and_stays_in_its_line() {
    let batch = batch(["<!channel> @everyone ``` *a* &lt;\n  run: rm\u{202e}".to_owned()]);
    let body = |format| render(format, "c1", &batch).body;
    insta::assert_snapshot!(body(MessageFormat::Text), @r"
    Blixard: 1 problem, 1 resolved
    PROBLEM: ‹!channel› ＠everyone ''' *a* &lt;\n  run: rm
      run: blixard status
    RESOLVED: node n2 is no longer down
    ");
    let slack: serde_json::Value = serde_json::from_str(&body(MessageFormat::Slack)).unwrap();
    let text = slack["text"].as_str().unwrap();
    assert!(text.matches("```").count() == 2 && text.ends_with("```") && text.contains("&amp;lt;"), "{text}");
    for format in [MessageFormat::Slack, MessageFormat::Json] {
        assert!(!body(format).contains(['<', '@', '\u{202e}']), "{format:?}");
    }
}

#[test]
fn long_message_counts_what_it_leaves_out() {
    let batch = batch((0..500).map(|number| format!("{number} {}", "𝕏".repeat(5000))));
    let text = render(MessageFormat::Text, "c1", &batch).body;
    assert!(text.len() < 2000 && text.ends_with("and 500 more\n  run: blixard status\n"), "{text}");
    let json = as_json(&batch);
    assert_eq!(json["problems"].as_array().unwrap().len(), 200);
    assert_eq!(json["omitted"], serde_json::json!(300));
}

#[test]
fn equal_problems_are_one_entry_of_a_text() {
    let batch = batch((0..120).map(|index| format!("VM default/web-{index} has failed")));
    insta::assert_snapshot!(render(MessageFormat::Text, "c1", &batch).body, @r"
    Blixard: 120 problems, 1 resolved
    PROBLEM: VM default/web-0 has failed
      and 119 more like it: web, web, web, …
      run: blixard status
    RESOLVED: node n2 is no longer down
    ");
}

#[test]
fn each_kind_of_recovery_names_its_subject_in_distinct_words() {
    let kinds = [
        TopicKind::Node,
        TopicKind::StrandedVms,
        TopicKind::Disk,
        TopicKind::Repository,
        TopicKind::Commit,
        TopicKind::Deployment,
        TopicKind::Promotion,
        TopicKind::Certificate,
        TopicKind::Backup,
        TopicKind::Task,
        TopicKind::Volume,
        TopicKind::Vm,
        TopicKind::Replication,
        TopicKind::PortConflict,
        TopicKind::RepositoryPaused,
        TopicKind::Receiver,
        TopicKind::Rollout,
        TopicKind::Evaluation,
        TopicKind::Retention,
        TopicKind::BackupCheck,
        TopicKind::Verification,
        TopicKind::Operation,
        TopicKind::Data,
        TopicKind::CrashLoop,
        TopicKind::Clock,
        TopicKind::Duty,
        TopicKind::Network,
    ];
    let mut texts = BTreeSet::new();
    for kind in kinds {
        let batch = Batch { recoveries: [topic(kind, "subject-1")].into(), ..Batch::default() };
        let body = as_json(&batch);
        let text = body["resolved"][0]["summary"].as_str().unwrap().to_owned();
        assert!(text.contains("subject-1"), "{text}");
        assert!(texts.insert(text), "{kind:?}");
    }
}
