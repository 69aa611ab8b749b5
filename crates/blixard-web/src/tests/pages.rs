//! The contents of pages.

use blixard_api::v1::*;

use super::{Client, FakeApi, Status};

/// A protobuf message with some fields set.
macro_rules! message {
    ($name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $name { $($field: { $(let $field = $value;)? $field.into() },)* ..Default::default() }
    };
}

fn fill_with(api: &FakeApi, text: &str) {
    let spec = serde_json::json!({ "labels": { text: text } }).to_string();
    let response = message!(Vm { vm: "a/b", spec, generations: [message!(Generation { by: text })] });
    api.returns("VmService/Get", &response);
    api.returns("VmService/Logs", &message!(LogLine { text, at_ms: u64::MAX }));
    api.returns("GuestService/QueryJournal", &message!(GuestJournalEntry { text }));
    let verdict = message!(NodeVerdict { verdict: node_verdict::Verdict::Refusal(text.to_owned()) });
    api.returns("VmService/Explain", &message!(ExplainVmResponse { verdicts: [verdict] }));
    let closure = message!(ClosureDiff {
        packages: [message!(PackageChange { name: text })],
        units: [message!(UnitChange { name: text })]
    });
    let response = message!(DiffResponse { closure, spec_changes: [message!(SpecChange { after: text })] });
    api.returns("DeployService/Diff", &response);
    let response = message!(ClusterHealth { problems: vec![message!(Problem { summary: text }); 6] });
    api.returns("MonitoringService/Health", &response);
    let vms = [message!(VmSummary { vm: text, reason: text })];
    let node = message!(Node { name: "n1", facts: message!(NodeFacts { version: text }) });
    let nodes = vec![message!(NodeOverview { node, vms: vms.clone() })];
    api.returns("MonitoringService/Overview", &OverviewResponse { nodes, total: 1 });
    let groups = vec![message!(GroupSummary {
        group: text,
        urls: [format!("https://{text}")],
        vms: vms.clone(),
        deployment: 1_u64
    })];
    api.returns("MonitoringService/SearchGroups", &SearchGroupsResponse { groups, total: 1 });
    let response = ListTenantsResponse { tenants: vec![message!(TenantUse { name: text })] };
    api.returns("AccessService/ListTenants", &response);
    let users = vec![message!(User { tokens: [message!(ApiToken { note: text })] })];
    api.returns("AccessService/ListUsers", &ListUsersResponse { users });
    let response = ListSecretsResponse { secrets: vec![message!(SecretInfo { secret: text })] };
    api.returns("SecretService/List", &response);
    api.returns("MonitoringService/SearchVms", &SearchVmsResponse { vms: vms.into(), total: 1 });
    let response = RecentEventsResponse { events: vec![message!(Event { detail: text })], total: 1 };
    api.returns("MonitoringService/RecentEvents", &response);
    let response = message!(ListAuditResponse { calls: [message!(AuditedCall { detail: text })] });
    api.returns("AuditService/List", &response);
    let response = message!(ListVolumesResponse { volumes: [message!(Volume { image: text })] });
    api.returns("VolumeService/List", &response);
    let route = message!(IngressRoute { redirect_to: text, error: text });
    let domains = [
        message!(IngressDomain {
            url: format!("https://{text}"),
            vm: text,
            error: text,
            route: IngressRoute::default()
        }),
        message!(IngressDomain { route }),
    ];
    let response = message!(ListDomainsResponse { domains, problems: [text.to_owned()] });
    api.returns("NetworkService/ListDomains", &response);
    let repository =
        message!(GitopsRepository { name: text, url: text, subject: text, error: text, hint: text });
    api.returns("GitopsService/List", &ListGitopsResponse { repositories: vec![repository] });
    let build = message!(FailedBuild { source: text, by: text, reason: text });
    api.returns("BuildService/Log", &BuildLogResponse { build: Some(build.clone()), log: text.to_owned() });
    api.returns("BuildService/List", &ListFailedBuildsResponse { builds: vec![build] });
    let vms = [message!(BackupStatus { vm: "a/b", repository: text, reason: text })];
    api.returns("VolumeBackupService/Status", &message!(BackupStatusResponse { vms }));
    let response = ListOperationsResponse { operations: vec![message!(Operation { reason: text })] };
    api.returns("OperationService/List", &response);
    let response = ListSnapshotsResponse { snapshots: vec![message!(Snapshot { name: text })] };
    api.returns("SnapshotService/List", &response);
    let task = message!(TaskInfo { vm: "a/b", cron: text, runs: [message!(TaskRun { reason: text })] });
    api.returns("TaskService/List", &ListTasksResponse { tasks: vec![task] });
    let record =
        message!(DeploymentRecord { source: text, steps: [message!(DeploymentStep { reason: text })] });
    api.returns("DeploymentService/Get", &record);
    api.returns("DeploymentService/List", &ListDeploymentsResponse { deployments: vec![record] });
}

#[tokio::test]
async fn untrusted_text_stays_text_on_every_page() {
    let mut client = Client::signed_in().await;
    fill_with(&client.api, "\"><xss>\u{202e}");
    let sections = [
        "",
        "vms",
        "vms?q=%22%3E%3Cxss%3E",
        "nodes",
        "nodes/n1",
        "deployments",
        "deployments/1",
        "volumes",
        "backups",
        "domains",
        "gitops",
        "builds/1",
        "tasks",
        "events",
        "audit",
        "groups",
        "groups/a/b",
        "groups/a/b/logs",
        "groups/a/b/logs?unit=a",
        "tenants",
        "secrets",
        "tokens",
    ];
    let tabs = ["", "/logs", "/logs?unit=a", "/generations", "/diff", "/placement", "/runs"];
    for path in
        sections.map(|path| format!("/{path}")).into_iter().chain(tabs.map(|tab| format!("/vms/a/b{tab}")))
    {
        let page = client.get(&path).await.into_body();
        assert!(
            page.contains("&quot;&gt;&lt;xss&gt;") && !page.contains("<xss") && !page.contains('\u{202e}'),
            "{path}: {page}"
        );
    }
}

#[tokio::test]
async fn log_lines_lose_escape_sequences_and_excess_length() {
    let mut client = Client::signed_in().await;
    fill_with(&client.api, &format!("\x1b]0;title\x07\x1b[32m{}", "é".repeat(3000)));
    client.shows("/vms/a/b/logs", &format!("<span>{}…</span>", "é".repeat(2000))).await;
}

#[tokio::test]
async fn paging_keeps_the_search() {
    let mut client = Client::signed_in().await;
    client.api.returns("MonitoringService/SearchVms", &message!(SearchVmsResponse { total: 100_u64 }));
    client.shows("/vms?q=a%26b&page=2", r#"href="./vms?q=a%26b&amp;page=3">Next"#).await;
    let request: SearchVmsRequest = client.api.received("MonitoringService/SearchVms").unwrap();
    assert_eq!((request.search.as_str(), request.offset, request.limit), ("a&b", 48, 48));
    client.shows("/vms?page=3", "97–100 of 100").await;
    client.shows("/vms?page=-1", "1–48 of 100").await;
    client.shows("/vms?page=4294967295", "Go to the last page").await;
}

#[tokio::test]
async fn page_is_polled_after_an_outage_but_not_after_a_refusal() {
    let mut client = Client::signed_in().await;
    for (method, path) in [("VmService/Logs", "/vms/a/b/logs"), ("MonitoringService/Health", "/")] {
        for (error, is_live) in
            [(Status::unavailable("the cause"), true), (Status::permission_denied("the cause"), false)]
        {
            client.api.fails(method, error);
            let page = client.get(path).await.into_body();
            assert!(page.contains("the cause") && page.contains("data-live") == is_live, "{page}");
        }
    }
}

#[tokio::test]
async fn vm_on_a_dead_host_is_not_shown_as_healthy() {
    let mut client = Client::signed_in().await;
    let nodes = [("n10", false), ("n1", true)]
        .map(|(name, down)| message!(NodeOverview { node: message!(Node { name }), down }));
    client.api.returns("MonitoringService/Overview", &OverviewResponse { nodes: nodes.into(), total: 2 });
    client.api.returns("MonitoringService/Health", &message!(ClusterHealth { nodes_down: 1_u64 }));
    let response = message!(Vm { node: "n1", status: VmStatus::Healthy, running_generation: 1_u64 });
    client.api.returns("VmService/Get", &response);
    client.shows("/vms/a/b", "host down").await;
}

#[tokio::test]
async fn deployment_offers_only_the_rollback_that_the_server_accepts() {
    let mut client = Client::admin().await;
    let shown = blixard_api::v1::ShownRollback { from: 4, newest: 4 };
    let latest = message!(DeploymentRecord { flake_name: "shop" });
    let preview = message!(RollbackPreview { shown, deployment: latest });
    for (number, is_accepted, offered) in
        [(4_u64, true, Some("undo/4")), (1, true, Some("rollback/1")), (4, false, None)]
    {
        let record =
            message!(DeploymentRecord { number, status: DeploymentStatus::Succeeded, ended_at_ms: 1_u64 });
        client.api.returns("DeploymentService/Get", &record);
        client.api.returns("DeploymentService/PreviewRollback", &preview);
        if is_accepted {
            client.shows("/actions/undo/4", "blixard rollback shop").await;
        } else {
            client.api.fails("DeploymentService/PreviewRollback", Status::failed_precondition("no"));
        }
        let page = client.get("/deployments/9").await.into_body();
        assert_eq!(
            page.split_once("actions/").and_then(|(_, rest)| rest.split('"').next()),
            offered,
            "{number}"
        );
    }
}

#[tokio::test]
async fn outage_shows_stopped_vms_and_no_actions() {
    let mut client = Client::admin().await;
    let health = message!(ClusterHealth { stale: "no quorum", stopped_vms: ["a/b".to_owned()] });
    client.api.returns("MonitoringService/Health", &health);
    client.api.returns("VmService/Get", &message!(Vm { vm: "a/b", status: VmStatus::Healthy }));
    let page = client.get("/vms/a/b").await.into_body();
    assert!(page.contains(">stopped<") && !page.contains("data-action"), "{page}");
    assert!(!client.get("/actions/stop/a/b").await.into_body().contains("button primary"));
}

#[tokio::test]
async fn console_lines_are_a_block_without_formatting() {
    let mut client = Client::signed_in().await;
    let reason = "exited; run `x`; last console output:\nrun `rm`\n<b>";
    client.api.returns("VmService/Get", &message!(Vm { vm: "a/b", reason }));
    client.shows("/vms/a/b", "exited; run <code>x</code><figure").await;
    client.shows("/vms/a/b", "<pre>run `rm`\n&lt;b&gt;</pre>").await;
}

#[tokio::test]
async fn failed_generation_is_marked_and_warned_of() {
    let mut client = Client::admin().await;
    let failed =
        message!(Generation { number: 2_u64, outcome: GenerationOutcome::Failed, deployment_number: 9_u64 });
    let response = message!(Vm { vm: "a/b", generation: 3_u64, generations: [failed] });
    client.api.returns("VmService/Get", &response);
    client.shows("/vms/a/b/generations", ">failed</span>").await;
    client.shows("/vms/a/b/generations", "deployments/9").await;
    client.shows("/actions/rollback-vm/a/b/2", "Generation 2 has failed before.").await;
}

#[tokio::test]
async fn rollback_dialog_names_what_is_not_restored() {
    let mut client = Client::admin().await;
    let preview = message!(RollbackPreview { not_restored: ["a/b was deleted".to_owned()] });
    client.api.returns("DeploymentService/PreviewRollback", &preview);
    client.shows("/actions/rollback/7", "not restored: a/b was deleted").await;
}

#[tokio::test]
async fn finished_drain_is_shown_as_drained() {
    let mut client = Client::signed_in().await;
    for (vms, state) in [(1_u64, ">draining<"), (0, ">drained<")] {
        let nodes = vec![message!(NodeOverview { node: message!(Node { state: NodeState::Draining, vms }) })];
        client.api.returns("MonitoringService/Overview", &OverviewResponse { nodes, total: 1 });
        client.shows("/nodes", state).await;
    }
}

#[tokio::test]
async fn values_have_the_words_and_formats_of_the_cli() {
    let mut client = Client::signed_in().await;
    let record = message!(DeploymentRecord {
        status: DeploymentStatus::AwaitingPromotion,
        ended_at_ms: 273_600_000_u64
    });
    client.api.returns("DeploymentService/Get", &record);
    client.shows("/deployments/1", ">awaiting-promotion<").await;
    client.shows("/deployments/1", ">3d4h<").await;
    let volume = message!(Volume { size_mib: 2048_u64, wanted: true, image: "a\u{200f}b" });
    client.api.returns("VolumeService/List", &message!(ListVolumesResponse { volumes: [volume] }));
    for expected in [">2048 MiB<", ">wanted<", r">a\u200fb<"] {
        client.shows("/volumes", expected).await;
    }
    let memory_mib = Allocation { allocated: 1024, capacity: 4096 };
    client.api.returns("MonitoringService/Health", &message!(ClusterHealth { memory_mib }));
    client.shows("/", ">1.0 GiB<").await;
}

#[tokio::test]
async fn site_without_its_sign_in_is_red() {
    let url = "https://wiki.test";
    let route = message!(IngressRoute { sign_in: "a/sso", error: "no user can sign in" });
    let mut client = Client::signed_in().await;
    let site = message!(IngressDomain { url, replicas: 1_u64, healthy_replicas: 1_u64, route });
    client.api.returns("NetworkService/ListDomains", &message!(ListDomainsResponse { domains: [site] }));
    for text in [r#"badge bad">1 of 1"#, "signed-in", "no user can sign in"] {
        client.shows("/domains", text).await;
    }
}

#[tokio::test]
async fn redirect_shows_its_target() {
    let mut client = Client::signed_in().await;
    let site = message!(IngressDomain { route: message!(IngressRoute { redirect_to: "wiki.test" }) });
    client.api.returns("NetworkService/ListDomains", &message!(ListDomainsResponse { domains: [site] }));
    client.shows("/domains", "to wiki.test").await;
}

#[tokio::test]
async fn problem_of_a_domain_has_no_prefix() {
    let mut client = Client::signed_in().await;
    let problems = [message!(Problem { summary: "wiki.test: no user can sign in" })];
    client.api.returns("MonitoringService/Health", &message!(ClusterHealth { problems }));
    client.shows("/", "<p> wiki.test: no user can sign in").await;
}

#[tokio::test]
async fn equal_problems_are_one_entry() {
    let mut client = Client::signed_in().await;
    let problem = |index| Problem {
        subject: Some(blixard_api::v1::problem::Subject::Vm(format!("a/web-{index}"))),
        ..message!(Problem { summary: "cannot be placed" })
    };
    let problems: Vec<_> = (0..210).map(problem).collect();
    client.api.returns("MonitoringService/Health", &message!(ClusterHealth { problems }));
    client.shows("/", r#"<summary class="muted">and 209 more like it: a/web-1, "#).await;
    client.shows("/", r#"href="vms/a/web-200""#).await;
    client.shows("/", "have the other 9.").await;
}

/// The user has `role` in the tenant `a`, which has a VM, a task, a group and a deployment.
async fn with_role(role: &str) -> Client {
    let client = Client::signed_in().await;
    let api = &client.api;
    let roles = [("a".to_owned(), role.to_owned())];
    let granted = serde_json::from_value(serde_json::json!({ "a": role })).unwrap_or_default();
    let grants = blixard_core::access::state::Grants { admin: false, roles: granted };
    let permissions: Vec<_> = blixard_core::access::methods::permitted(&grants)
        .map(|(method, tenants)| Permission { method: method.to_owned(), tenants })
        .collect();
    let response = message!(WhoAmIResponse { admin: role == "admin", roles, permissions });
    api.returns("AccessService/WhoAmI", &response);
    let generations = [message!(Generation { number: 1_u64 })];
    api.returns("VmService/Get", &message!(Vm { vm: "a/b", generations }));
    let snapshots = vec![message!(Snapshot { vm: "a/b", name: "c" })];
    api.returns("SnapshotService/List", &ListSnapshotsResponse { snapshots });
    let tasks = vec![message!(TaskInfo { vm: "a/b", runs: [TaskRun::default()] })];
    api.returns("TaskService/List", &ListTasksResponse { tasks });
    let groups = vec![message!(GroupSummary { group: "a/b" })];
    api.returns("MonitoringService/SearchGroups", &SearchGroupsResponse { groups, total: 1 });
    let node = message!(Node { name: "n1", roles: [i32::from(Role::Host)] });
    let nodes = vec![message!(NodeOverview { node })];
    api.returns("MonitoringService/Overview", &OverviewResponse { nodes, total: 1 });
    set_denied(api, false);
    client
}

fn set_denied(api: &FakeApi, control_denied: bool) {
    let record = message!(DeploymentRecord { number: 1_u64, tenants: ["a".to_owned()], control_denied });
    api.returns("DeploymentService/Get", &record);
    let repositories = vec![message!(GitopsRepository { name: "infra", control_denied })];
    api.returns("GitopsService/List", &ListGitopsResponse { repositories });
    let builds = vec![message!(FailedBuild { number: 1_u64, log_denied: control_denied })];
    api.returns("BuildService/List", &ListFailedBuildsResponse { builds });
}

#[tokio::test]
async fn links_need_the_role_of_their_call() {
    let roles = ["viewer", "operator", "deployer", "admin"];
    for (rank, role) in roles.into_iter().enumerate() {
        let mut client = with_role(role).await;
        for (path, link, needed) in [
            ("/vms/a/b", "actions/stop/", "operator"),
            ("/vms/a/b", "a/b/logs", "operator"),
            ("/vms/a/b", "a/b/terminal", "deployer"),
            ("/vms/a/b/data", "actions/snapshot/", "operator"),
            ("/vms/a/b/data", "actions/restore-snapshot/", "deployer"),
            ("/vms/a/b/generations", "actions/rollback-vm/", "deployer"),
            ("/vms/a/b/runs", "logs?run=", "operator"),
            ("/groups/a/b", "a/b/logs", "operator"),
            ("/tasks", "actions/cancel/", "operator"),
            ("/deployments/1", "actions/abort/", "deployer"),
            ("/gitops", "actions/sync/", "deployer"),
            ("/gitops", "builds/1", "operator"),
            ("/nodes", "actions/drain/", "admin"),
        ] {
            let page = client.get(path).await.into_body();
            assert_eq!(page.contains(link), roles[..=rank].contains(&needed), "{link} for {role}: {page}");
        }
    }
}

#[tokio::test]
async fn obstacle_replaces_its_action() {
    let mut client = with_role("operator").await;
    client.api.returns("VmService/Get", &message!(Vm { vm: "a/b", snapshot_obstacle: "no control socket" }));
    let page = client.get("/vms/a/b/data").await.into_body();
    assert!(page.contains("no control socket") && !page.contains("actions/snapshot/"), "{page}");
    assert!(page.contains("actions/backup/"), "{page}");
}

#[tokio::test]
async fn forbidden_action_has_no_confirmation() {
    for (role, is_denied, action) in
        [("viewer", false, "stop/a/b"), ("deployer", true, "abort/1"), ("deployer", true, "sync/infra")]
    {
        let path = format!("/actions/{action}");
        assert_eq!(with_role("deployer").await.get(&path).await.status(), 200, "{action}");
        let mut client = with_role(role).await;
        set_denied(&client.api, is_denied);
        let page = client.get(&path).await;
        assert_eq!(page.status(), 403, "{action}");
        assert!(
            page.body().contains("your roles do not allow") && !page.body().contains("primary"),
            "{page:?}"
        );
    }
}

#[tokio::test]
async fn hidden_repository_has_no_confirmation() {
    assert_eq!(with_role("deployer").await.get("/actions/sync/hidden").await.status(), 403);
}

#[tokio::test]
async fn domains_name_the_limits_of_their_guards() {
    let mut client = Client::signed_in().await;
    let route = message!(IngressRoute { guard_notes: ["its other paths lack this guard".to_owned()] });
    let domains = vec![message!(IngressDomain { domain: "a.test", route })];
    client.api.returns("NetworkService/ListDomains", &message!(ListDomainsResponse { domains }));
    client.shows("/domains", "its other paths lack this guard").await;
}

#[tokio::test]
async fn role_in_another_tenant_offers_nothing() {
    let mut client = with_role("deployer").await;
    client.api.returns("VmService/Get", &message!(Vm { vm: "other/b" }));
    set_denied(&client.api, true);
    for path in ["/vms/other/b", "/deployments/1", "/gitops"] {
        let page = client.get(path).await.into_body();
        for link in ["actions/", "/terminal", "builds/"] {
            assert!(!page.contains(link), "{path} has {link}: {page}");
        }
    }
}

#[tokio::test]
async fn health_check_shows_its_options() {
    let mut client = Client::signed_in().await;
    let spec = r#"{"health": {"checks": [{"kind": "tcp"}, {"kind": "http", "port": 80}]}}"#;
    let check_options = r#"{"1": {"status": 401}}"#;
    client.api.returns("VmService/Get", &message!(Vm { vm: "a/b", spec, check_options }));
    client.shows("/vms/a/b", "http 80 (expects status 401)").await;
}
