//! The pages of groups.

use axum::http::StatusCode;
use blixard_api::v1::*;

use super::{Client, Status};

async fn with_group(replicas: u64, healthy: u64, stopped: u64) -> Client {
    let client = Client::signed_in().await;
    let vms =
        (0..replicas).map(|index| VmSummary { vm: format!("a/b-{index}"), ..Default::default() }).collect();
    let group =
        GroupSummary { group: "a/b".to_owned(), replicas, healthy, stopped, vms, ..Default::default() };
    let response = SearchGroupsResponse { groups: vec![group], total: 1 };
    client.api.returns("MonitoringService/SearchGroups", &response);
    client
}

#[tokio::test]
async fn colour_of_a_group_follows_its_healthy_replicas() {
    for (replicas, healthy, stopped, tone) in
        [(3, 3, 0, "good"), (3, 2, 1, "warning"), (3, 0, 1, "bad"), (3, 0, 3, "idle"), (0, 0, 0, "idle")]
    {
        let mut client = with_group(replicas, healthy, stopped).await;
        client.shows("/groups/a/b", &format!(r#"badge {tone}">{healthy} of {replicas} healthy"#)).await;
    }
}

#[tokio::test]
async fn vm_address_of_a_group_leads_to_its_page() {
    let mut client = with_group(1, 1, 0).await;
    client.api.fails("VmService/Get", Status::not_found("no such VM"));
    assert_eq!(client.get("/vms/a/b").await.headers()["location"], "/groups/a/b");
    client.api.returns("MonitoringService/SearchGroups", &SearchGroupsResponse::default());
    assert_eq!(client.get("/vms/a/b").await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn merged_log_is_bounded_and_names_missing_replicas() {
    let mut client = with_group(20, 20, 0).await;
    let page = client.get("/groups/a/b/logs").await.into_body();
    assert!(page.contains("first 16 of 20") && page.contains(">b-15<") && !page.contains("b-16"), "{page}");
    client.api.fails("VmService/Logs", Status::unavailable("n2 is down"));
    client.shows("/groups/a/b/logs", "a/b-3</a> is missing: n2 is down").await;
}

#[tokio::test]
async fn empty_unit_merges_the_whole_journals() {
    let mut client = with_group(2, 2, 0).await;
    let entry =
        GuestJournalEntry { identifier: "kernel".to_owned(), text: "<oom>".to_owned(), ..Default::default() };
    client.api.returns("GuestService/QueryJournal", &entry);
    let page = client.get("/groups/a/b/logs?unit=").await.into_body();
    assert_eq!(page.matches("kernel: &lt;oom&gt;").count(), 2, "{page}");
}

#[tokio::test]
async fn viewer_causes_no_refused_log_calls() {
    let mut client = with_group(3, 3, 0).await;
    let roles = [("a".to_owned(), "viewer".to_owned())].into();
    client.api.returns("AccessService/WhoAmI", &WhoAmIResponse { roles, ..Default::default() });
    client.shows("/groups/a/b/logs", "needs the role operator in tenant a").await;
    assert_eq!(client.api.received::<LogsRequest>("VmService/Logs"), None);
}
