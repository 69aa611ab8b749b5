//! Tests of the audit log on real files.

use std::fs;
use std::io::Write as _;

use blixard_core::access::state::{Grants, TenantRole};
use tempfile::TempDir;

use super::query::Query;
use super::*;

fn entry(call: u8, who: &str, object: &str, result: AuditResult) -> AuditEntry {
    AuditEntry {
        call: [call; 16],
        at: UnixMillis(1000 + u64::from(call)),
        who: who.to_owned(),
        action: "deploy".to_owned(),
        object: object.to_owned(),
        result,
        detail: String::new(),
    }
}

fn open(node: u64) -> (TempDir, AuditLog) {
    let dir = tempfile::tempdir().unwrap();
    let log = AuditLog::open(dir.path(), NodeId(node)).unwrap();
    (dir, log)
}

fn everything() -> Query {
    Query {
        since_ms: 0,
        user: None,
        tenant: None,
        limit: 1000,
        reader: String::new(),
        grants: Grants::admin(),
    }
}

async fn listed(log: &AuditLog, query: Query) -> Vec<String> {
    log.flush().await;
    let calls = query.run(&log.shared().unwrap().dir).unwrap().calls.into_values();
    calls
        .map(|call| format!("{} {} {} {:?}{}", call.at, call.who, call.object, call.result, call.detail))
        .collect()
}

/// Copies the first `batches` batches that `from` feeds to the follower `node`.
async fn copy(from: &AuditLog, to: &AuditLog, node: NodeId, batches: usize) {
    let (sender, mut received) = mpsc::channel(1);
    let receive = async {
        for _ in 0..batches {
            let batch = Box::new(received.recv().await.unwrap());
            to.shared().unwrap().send(Message::Copy(batch)).await.unwrap();
        }
    };
    tokio::select! {
        ended = from.shared().unwrap().feed(node, BTreeMap::new(), sender) => panic!("{ended:?}"),
        () = receive => {}
    }
}

#[tokio::test]
async fn end_of_call_replaces_its_start() {
    let (_dir, log) = open(1);
    log.record(entry(1, "ci", "shop/web", AuditResult::Begun));
    log.record(entry(2, "ci", "shop/db", AuditResult::Begun));
    log.record(AuditEntry { at: UnixMillis(5000), ..entry(1, "ci", "shop/web", AuditResult::Ok) });
    assert_eq!(listed(&log, everything()).await, ["1001 ci shop/web Ok", "1002 ci shop/db Begun"]);
}

#[tokio::test]
async fn filters_select_the_newest_matches() {
    let (_dir, log) = open(1);
    for (call, who, object) in [(1, "ci", "shop/web"), (2, "bob", "blog/web"), (3, "ci", "blog/db")] {
        log.record(entry(call, who, object, AuditResult::Ok));
    }
    for (query, expected) in [
        (Query { since_ms: 1003, ..everything() }, "1003 ci blog/db Ok"),
        (Query { user: Some("bob".to_owned()), ..everything() }, "1002 bob blog/web Ok"),
        (Query { tenant: Some("shop".parse().unwrap()), ..everything() }, "1001 ci shop/web Ok"),
        (Query { limit: 1, ..everything() }, "1003 ci blog/db Ok"),
    ] {
        assert_eq!(listed(&log, query).await, [expected]);
    }
}

#[tokio::test]
async fn viewer_reads_own_calls_and_own_tenants() {
    let (_dir, log) = open(1);
    let detail = "blog/db failed".to_owned();
    log.record(AuditEntry { detail, ..entry(1, "admin", "blog/db, shop/web", AuditResult::Failed) });
    log.record(entry(2, "bob", "blog/db", AuditResult::Ok));
    log.record(entry(3, "admin", "beta", AuditResult::Ok));
    log.record(entry(4, "alice", "blog/db", AuditResult::Refused));
    let grants = Grants { admin: false, roles: [("shop".parse().unwrap(), TenantRole::Viewer)].into() };
    assert_eq!(
        listed(&log, Query { reader: "alice".to_owned(), grants, ..everything() }).await,
        ["1001 admin shop/web Failed", "1004 alice blog/db Refused"]
    );
}

#[tokio::test]
async fn torn_line_loses_no_other_record() {
    let (dir, log) = open(1);
    log.record(entry(2, "ci", "shop/web", AuditResult::Ok));
    log.flush().await;
    let mut file = fs::File::options().append(true).open(dir.path().join("1.jsonl")).unwrap();
    file.write_all(b"\xff\0\n{\"v\":1,\"seq\":9").unwrap();
    let reopened = AuditLog::open(dir.path(), NodeId(1)).unwrap();
    // The clock has also gone back.
    reopened.record(entry(1, "ci", "shop/db", AuditResult::Ok));
    assert_eq!(listed(&reopened, everything()).await, ["1001 ci shop/db Ok", "1002 ci shop/web Ok"]);
}

#[tokio::test]
async fn rotation_discards_the_oldest_records() {
    let dir = tempfile::tempdir().unwrap();
    let log = AuditLog::with_file_limit(dir.path(), NodeId(1), 1).unwrap();
    for call in 1..=3 {
        log.record(entry(call, "ci", "shop/web", AuditResult::Ok));
        log.flush().await;
    }
    assert_eq!(listed(&log, everything()).await, ["1002 ci shop/web Ok", "1003 ci shop/web Ok"]);
}

#[tokio::test]
async fn huge_entry_is_shortened_but_keeps_its_tenants() {
    let (dir, log) = open(1);
    let huge = entry(1, "ci", &("shop/web, ".repeat(10_000) + "blog/db"), AuditResult::Failed);
    log.record(AuditEntry { detail: "€\n".repeat(100_000), ..huge });
    assert_eq!(listed(&log, Query { tenant: Some("blog".parse().unwrap()), ..everything() }).await.len(), 1);
    assert!(fs::metadata(dir.path().join("1.jsonl")).unwrap().len() < 4096);
}

#[tokio::test]
async fn dropped_entries_are_counted() {
    let (_dir, log) = open(1);
    log.shared().unwrap().dropped.store(3, Ordering::Relaxed);
    log.record(entry(1, "ci", "shop/web", AuditResult::Ok));
    assert!(listed(&log, everything()).await[0].contains("dropped 3 entries"));
}

#[tokio::test]
async fn records_reach_third_server_once() {
    let [(_first_dir, first), (_second_dir, second), (third_dir, third)] = [1, 2, 3].map(open);
    first.record(entry(1, "ci", "shop/web", AuditResult::Ok));
    second.record(entry(2, "bob", "blog/db", AuditResult::Ok));
    copy(&first, &second, NodeId(2), 1).await;
    for _ in 0..2 {
        copy(&second, &third, NodeId(3), 2).await;
    }
    assert_eq!(listed(&third, everything()).await, ["1001 ci shop/web Ok", "1002 bob blog/db Ok"]);
    assert_eq!(fs::read_to_string(third_dir.path().join("1.jsonl")).unwrap().lines().count(), 1);
}

#[test]
fn records_of_second_release_are_readable() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../blixardd/testdata/release-2/server/audit/1.jsonl");
    let text = std::fs::read_to_string(path).unwrap();
    let records: Vec<_> = text.lines().map(|line| super::record::Record::parse(line).expect(line)).collect();
    assert!(records.iter().any(|record| record.object == "default/db-password"), "{text}");
}
