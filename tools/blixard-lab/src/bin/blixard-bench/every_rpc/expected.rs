//! Who may call each RPC. This is written independently of the daemon's permission table, so that a mistake in either
//! fails the test. Every request that names an object names one of the tenant `shop`.

mod data;

use blixard_api::v1::{self, guest_input, guest_open, upload_request};
use prost::Message;
use tonic::Code;

pub(super) const TENANT: &str = "shop";
pub(super) const VM: &str = "shop/checkout";
pub(super) const SECRET: &str = "shop/payment-key";
const VOLUME: &str = "shop/checkout:data";
/// How long a deletion waits until its object is gone.
const WAIT_MS: u64 = 20_000;

/// The least that a caller needs, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    NoToken,
    AnyToken,
    Viewer,
    Operator,
    Deployer,
    Admin,
    /// No token is enough.
    Daemon,
}

/// What a call has to do with the tenant `shop`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// A role in any tenant is enough, and the response names no tenant.
    Cluster,
    /// A role in any tenant is enough. The response names `shop` only to its members.
    List,
    /// Like `List`, but the request filters for `shop`, so other tenants may also be refused.
    FilteredList,
    /// The request names an object, so the role must be in `shop`.
    Object,
    /// The request names a token of a member of `shop`. It is unknown to other users.
    Token,
    /// The request names an object of no tenant, so a role in any tenant is enough to learn that it does not exist.
    Unknown,
    /// The method does not exist.
    Missing,
}

pub(super) struct Case {
    pub(super) path: String,
    pub(super) level: Level,
    pub(super) scope: Scope,
    pub(super) request: Vec<u8>,
    /// The result for a sufficient role. It is an error where a valid request would disturb the cluster.
    pub(super) allowed: Code,
}

/// `method` is `Service/Method` in the package `blixard.v1`, or a whole path.
fn case(method: &str, level: Level, scope: Scope, request: &impl Message) -> Case {
    let path = if method.starts_with('/') { method.to_owned() } else { format!("/blixard.v1.{method}") };
    Case { path, level, scope, request: request.encode_to_vec(), allowed: Code::Ok }
}

impl Case {
    fn failing(self, allowed: Code) -> Self {
        Self { allowed, ..self }
    }
}

/// Objects that are only known at run time.
#[derive(Default)]
pub(super) struct Objects {
    /// The flake that defines [`VM`].
    pub(super) flake: v1::FlakeSource,
    /// The ID of a spare token of the user `shop-viewer`.
    pub(super) token: String,
    /// The current policy.
    pub(super) policy: String,
}

/// Returns the cases in the order of their calls. Deletions come last.
pub(super) fn cases(objects: &Objects) -> Vec<Case> {
    let groups = [
        standard(),
        reads(),
        monitoring(),
        tasks(),
        data::cases(objects),
        automation(),
        deployments(),
        admin(objects),
        daemon(),
        plans(objects),
        secrets(),
        changes(objects),
    ];
    groups.into_iter().flatten().collect()
}

fn automation() -> Vec<Case> {
    let name = || "infra".to_owned();
    let unknown = |method, level, request: Vec<u8>| Case {
        request,
        ..case(method, level, Scope::Unknown, &()).failing(Code::NotFound)
    };
    let control = v1::ControlGitopsRequest { name: name(), ..Default::default() }.encode_to_vec();
    let get_gitops = v1::GetGitopsRequest { name: name(), ..Default::default() };
    let sync_gitops = v1::SyncGitopsRequest { name: name(), ..Default::default() };
    let test_receiver = v1::TestReceiverRequest { name: name() };
    vec![
        case("GitopsService/List", Level::Viewer, Scope::Cluster, &()),
        unknown("GitopsService/Get", Level::Viewer, get_gitops.encode_to_vec()),
        unknown("GitopsService/Sync", Level::Deployer, sync_gitops.encode_to_vec()),
        unknown("GitopsService/Pause", Level::Deployer, control.clone()),
        unknown("GitopsService/Resume", Level::Deployer, control),
        case("BuildService/List", Level::Viewer, Scope::Cluster, &()),
        unknown("BuildService/Log", Level::Operator, v1::BuildLogRequest { number: 999 }.encode_to_vec()),
        case("NotificationService/List", Level::Admin, Scope::Cluster, &()),
        case("NotificationService/Test", Level::Admin, Scope::Cluster, &test_receiver)
            .failing(Code::NotFound),
    ]
}

fn secrets() -> Vec<Case> {
    let value = |text: &'static str| v1::SetSecretRequest {
        secret: SECRET.to_owned(),
        value: text.into(),
        ..Default::default()
    };
    let named = v1::SecretRequest { secret: SECRET.to_owned(), ..Default::default() };
    let apply = v1::ApplySecretsRequest { secrets: vec![SECRET.to_owned()], ..Default::default() };
    let unstaged = |case: Case| case.failing(Code::FailedPrecondition);
    vec![
        case("SecretService/Set", Level::Deployer, Scope::Object, &value("new")),
        case("SecretService/Rollback", Level::Deployer, Scope::Object, &named),
        unstaged(case("SecretService/Apply", Level::Deployer, Scope::Object, &apply)),
        unstaged(case("SecretService/Discard", Level::Deployer, Scope::Object, &named)),
        case("SecretService/Stage", Level::Deployer, Scope::Object, &value("next")),
    ]
}

/// Methods that are not in Blixard's descriptors.
fn standard() -> Vec<Case> {
    // The field `list_services` of a reflection request.
    let list_services = |case: Case| Case { request: b"\x3a\x00".to_vec(), ..case };
    let reflection = |version: &str| {
        let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        list_services(case(&path, Level::Viewer, Scope::Cluster, &()))
    };
    vec![
        case("/grpc.health.v1.Health/Check", Level::NoToken, Scope::Cluster, &()),
        case("/grpc.health.v1.Health/Watch", Level::NoToken, Scope::Cluster, &()),
        reflection("v1"),
        reflection("v1alpha"),
        case("/blixard.v1.VmService/Missing", Level::AnyToken, Scope::Missing, &())
            .failing(Code::Unimplemented),
        case("/example.Missing/Missing", Level::AnyToken, Scope::Missing, &()).failing(Code::Unimplemented),
    ]
}

fn reads() -> Vec<Case> {
    use Level::{AnyToken, Viewer};
    use Scope::{Cluster, FilteredList, List, Object};
    let (tenant, vm) = (|| TENANT.to_owned(), || VM.to_owned());
    let list_audit = v1::ListAuditRequest { tenant: tenant(), ..Default::default() };
    let watch = v1::WatchRequest { after_revision: Some(0), known_only: true, ..Default::default() };
    let list_requests = v1::ListRequestsRequest { domain: "a.test".to_owned(), ..Default::default() };
    let renew_certificate = v1::RenewCertificateRequest { domain: "a.test".to_owned(), ..Default::default() };
    let list_volumes = v1::ListVolumesRequest { tenant: tenant(), stale: true };
    let list_secrets = v1::ListSecretsRequest { tenant: tenant(), stale: true };
    let get_missing = v1::GetVmRequest { vm: "shop/missing".to_owned(), stale: false };
    vec![
        // A user's own refusals are in their audit log and name `shop`, so these two come before any such call.
        case("AuditService/List", Viewer, List, &()),
        case("AuditService/List", Viewer, FilteredList, &list_audit),
        case("AccessService/WhoAmI", AnyToken, List, &()),
        case("AccessService/ListTokens", AnyToken, List, &()),
        case("AccessService/ListTenants", Viewer, List, &()),
        case("AccessService/ListUsers", AnyToken, List, &()),
        case("ClusterService/Status", Viewer, Cluster, &()),
        case("ClusterService/ListNodes", Viewer, Cluster, &()),
        case("ClusterService/Watch", Viewer, List, &watch),
        case("NetworkService/Status", Viewer, Cluster, &()),
        case("NetworkService/Check", Viewer, Cluster, &()),
        case("NetworkService/ListDomains", Viewer, Cluster, &()),
        case("NetworkService/ListRequests", Level::Operator, Scope::Unknown, &list_requests)
            .failing(Code::NotFound),
        case("NetworkService/RenewCertificate", Level::Deployer, Scope::Unknown, &renew_certificate)
            .failing(Code::NotFound),
        case("VmService/List", Viewer, List, &()),
        case("VmService/List", Viewer, FilteredList, &v1::ListVmsRequest { tenant: tenant(), stale: true }),
        case("VolumeService/List", Viewer, List, &()),
        case("VolumeService/List", Viewer, FilteredList, &list_volumes),
        case("SecretService/List", Viewer, List, &()),
        case("SecretService/List", Viewer, FilteredList, &list_secrets),
        case("VmService/Get", Viewer, Object, &v1::GetVmRequest { vm: vm(), stale: false }),
        case("VmService/Get", Viewer, Object, &v1::GetVmRequest { vm: vm(), stale: true }),
        case("VmService/Get", Viewer, Object, &get_missing).failing(Code::NotFound),
        case("VmService/Explain", Viewer, Object, &v1::ExplainVmRequest { vm: vm(), stale: false }),
        case("SecretService/HostKey", Viewer, Object, &v1::HostKeyRequest { vm: vm() }),
    ]
}

fn monitoring() -> Vec<Case> {
    use Level::Viewer;
    use Scope::{Cluster, FilteredList, List, Object};
    let overview = v1::OverviewRequest { search: TENANT.to_owned(), ..Default::default() };
    let search = v1::SearchVmsRequest { search: TENANT.to_owned(), ..Default::default() };
    let usage = v1::UsageRequest { tenant: TENANT.to_owned(), ..Default::default() };
    let events = v1::RecentEventsRequest { vm: VM.to_owned(), ..Default::default() };
    vec![
        case("MonitoringService/Health", Viewer, Cluster, &()),
        case("MonitoringService/Overview", Viewer, List, &()),
        case("MonitoringService/Overview", Viewer, List, &overview),
        case("MonitoringService/SearchVms", Viewer, List, &()),
        case("MonitoringService/SearchVms", Viewer, List, &search),
        // The scenario has no group. `dashboard` checks that other tenants' groups are hidden.
        case("MonitoringService/SearchGroups", Viewer, Cluster, &()),
        case("MonitoringService/Usage", Viewer, List, &()),
        case("MonitoringService/Usage", Viewer, FilteredList, &usage),
        case("MonitoringService/History", Viewer, Object, &v1::UsageHistoryRequest { vm: VM.to_owned() }),
        case("MonitoringService/RecentEvents", Viewer, List, &()),
        case("MonitoringService/RecentEvents", Viewer, FilteredList, &events),
    ]
}

/// [`VM`] is a service, so a permitted call for it is rejected.
fn tasks() -> Vec<Case> {
    use Level::{Operator, Viewer};
    let (vm, list) = (|| VM.to_owned(), v1::ListTasksRequest { tenant: TENANT.to_owned(), stale: true });
    let wait = v1::WaitTaskRequest { vm: vm(), ..Default::default() };
    let run = v1::RunTaskRequest { vm: vm(), ..Default::default() };
    let cancel = v1::CancelTaskRequest { vm: vm(), ..Default::default() };
    vec![
        case("TaskService/List", Viewer, Scope::List, &()),
        case("TaskService/List", Viewer, Scope::FilteredList, &list),
        case("TaskService/Wait", Viewer, Scope::Object, &wait).failing(Code::FailedPrecondition),
        case("TaskService/Run", Operator, Scope::Object, &run).failing(Code::FailedPrecondition),
        case("TaskService/Cancel", Operator, Scope::Object, &cancel).failing(Code::FailedPrecondition),
    ]
}

/// Deployment 1 created [`VM`] and has ended, so a permitted change is rejected.
fn deployments() -> Vec<Case> {
    use Level::{Deployer, Viewer};
    use Scope::{FilteredList, List, Object};
    let list = v1::ListDeploymentsRequest { tenant: TENANT.to_owned(), stale: true };
    let get = v1::GetDeploymentRequest { number: 1, stale: false };
    let control = v1::ControlDeploymentRequest { number: 1, ..Default::default() };
    let rollback = v1::RollbackRequest { to: Some(1), ..Default::default() };
    let scale = v1::ScaleRequest { group: VM.to_owned(), replicas: 2, ..Default::default() };
    let rollback_vm = v1::RollbackVmRequest { vm: VM.to_owned(), ..Default::default() };
    let rejected = |case: Case| case.failing(Code::FailedPrecondition);
    vec![
        case("DeploymentService/List", Viewer, List, &()),
        case("DeploymentService/List", Viewer, FilteredList, &list),
        case("DeploymentService/Get", Viewer, Object, &get),
        rejected(case("DeploymentService/Promote", Deployer, Object, &control)),
        rejected(case("DeploymentService/Pause", Deployer, Object, &control)),
        rejected(case("DeploymentService/Resume", Deployer, Object, &control)),
        rejected(case("DeploymentService/Abort", Deployer, Object, &control)),
        rejected(case("DeploymentService/Rollback", Deployer, Object, &rollback)),
        rejected(case("DeploymentService/PreviewRollback", Deployer, Object, &rollback)),
        case("DeploymentService/Follow", Deployer, Object, &get),
        rejected(case("DeploymentService/RollbackVm", Deployer, Object, &rollback_vm)),
        rejected(case("DeploymentService/Scale", Deployer, Object, &scale)),
    ]
}

fn admin(objects: &Objects) -> Vec<Case> {
    use Code::{FailedPrecondition, InvalidArgument, NotFound};
    fn admin(method: &str, request: &impl Message) -> Case {
        case(method, Level::Admin, Scope::Cluster, request)
    }
    let (policy, user) = (objects.policy.clone(), "shop-deployer".to_owned());
    let collect =
        v1::CollectGarbageRequest { dry_run: true, node: "missing".to_owned(), ..Default::default() };
    let create_api_token = v1::CreateApiTokenRequest {
        user,
        ttl_ms: 60_000,
        note: String::new(),
        addresses: vec![super::ADDRESS.to_owned()],
    };
    let create_backup = v1::CreateBackupRequest { recipients: Vec::new(), unencrypted: true };
    let enable_network = v1::EnableNetworkRequest { range: "?".to_owned(), ..Default::default() };
    let rebalance = v1::RebalanceRequest { dry_run: true, max_parallel: 1, ..Default::default() };
    let forget_volumes = v1::ForgetVolumesRequest { vm: VM.to_owned(), dry_run: true, ..Default::default() };
    vec![
        admin("AccessService/ApplyPolicy", &v1::ApplyPolicyRequest { policy, ..Default::default() }),
        admin("AccessService/CreateToken", &create_api_token),
        admin("BackupService/CreateBackup", &create_backup),
        admin("ClusterService/Init", &()).failing(FailedPrecondition),
        admin("ClusterService/CreateToken", &()).failing(FailedPrecondition),
        admin("ClusterService/ListTokens", &()),
        admin("ClusterService/RevokeToken", &()).failing(NotFound),
        admin("ClusterService/RotateCa", &v1::RotateCaRequest { status_only: true, ..Default::default() }),
        admin("SecretService/RotateKey", &v1::RotateKeyRequest { status_only: true, ..Default::default() }),
        admin("AccessService/RotateApiKey", &()),
        admin("ClusterService/RemoveNode", &()).failing(NotFound),
        admin("ClusterService/RenameNode", &()).failing(InvalidArgument),
        admin("ClusterService/SetAdmission", &()).failing(InvalidArgument),
        admin("ClusterService/DeclareLost", &()).failing(NotFound),
        admin("ClusterService/SetFailover", &()),
        admin("NetworkService/Enable", &enable_network).failing(InvalidArgument),
        admin("PlacementService/Rebalance", &rebalance),
        admin("PlacementService/SetPreemption", &()),
        admin("StoreService/CollectGarbage", &collect).failing(NotFound),
        admin("StoreService/CollectOwnGarbage", &collect).failing(NotFound),
        admin("VolumeImportService/Import", &()).failing(InvalidArgument),
        admin("VolumeService/Forget", &forget_volumes).failing(FailedPrecondition),
    ]
}

/// Methods for other daemons, or for root on the socket. No API token opens them.
fn daemon() -> Vec<Case> {
    let services: [(&str, &[&str]); 19] = [
        ("GitopsPeerService", &["Poll"]),
        ("HostFileService", &["Read"]),
        ("HostDataService", &["QueryBackups", "ReadBackup", "Read", "AcceptData", "CheckPaths"]),
        ("MoveTargetService", &["Call", "Connect"]),
        ("OperationPeerService", &["Report", "Repository"]),
        ("AuditPeerService", &["Follow"]),
        ("BlockService", &["Read"]),
        ("ClosureService", &["Manifest", "Fetch"]),
        ("ConsoleService", &["Lines", "StateDir"]),
        ("HostGuestService", &["Session", "Journal", "QueryJournal"]),
        ("HostMonitoringService", &["Usage", "History"]),
        ("HostNetworkService", &["Inspect", "AwaitRoutes", "ReadRequests"]),
        ("HostService", &["Attend", "WatchNetwork", "AnnounceTunnel"]),
        ("JoinService", &["Join", "Recoveries"]),
        ("LocalService", &["JoinCluster"]),
        (
            "PeerService",
            &[
                "Propose",
                "ReadIndex",
                "Replication",
                "Renew",
                "Authority",
                "Leader",
                "Directory",
                "Announce",
                "Rotation",
            ],
        ),
        ("RaftService", &["Append", "Heartbeat", "Vote", "PreVote", "TransferLeadership", "InstallSnapshot"]),
        ("SecretPeerService", &["Fetch", "FetchCertificates", "GetKey", "PutKey"]),
        ("StoreService", &["CollectStore", "CollectOwnStore"]),
    ];
    let methods = services
        .into_iter()
        .flat_map(|(service, methods)| methods.iter().map(move |method| format!("{service}/{method}")));
    methods.map(|method| case(&method, Level::Daemon, Scope::Cluster, &())).collect()
}

fn plans(objects: &Objects) -> Vec<Case> {
    let deploy =
        v1::DeployRequest { source: Some(objects.flake.clone()), take_over: true, ..Default::default() };
    let stale = v1::ApplyPlanRequest { deploy: Some(deploy.clone()), plan_id: "0".repeat(16) };
    let diff = v1::DiffRequest { vm: VM.to_owned(), from: Some(1), to: None };
    vec![
        case("DeployService/Diff", Level::Viewer, Scope::Object, &diff),
        case("DeployService/Plan", Level::Deployer, Scope::Object, &deploy),
        case("DeployService/ApplyPlan", Level::Deployer, Scope::Object, &stale)
            .failing(Code::FailedPrecondition),
    ]
}

fn changes(objects: &Objects) -> Vec<Case> {
    use Level::{AnyToken, Deployer, Operator};
    use Scope::{Cluster, Object, Token};
    let (vm, secret) = (|| VM.to_owned(), || SECRET.to_owned());
    let exec = v1::GuestExec { argv: vec!["true".to_owned()], ..Default::default() };
    let open = v1::GuestOpen { vm: vm(), operation: Some(guest_open::Operation::Exec(exec)), sparse: false };
    let offer = upload_request::Part::Offer(upload_request::Offer::default());
    let deploy = |dry_run| v1::DeployRequest {
        source: Some(objects.flake.clone()),
        take_over: true,
        dry_run,
        ..Default::default()
    };
    let running = v1::Desired::Running.into();
    let journal_query = v1::JournalQuery { vm: vm(), ..Default::default() };
    let guest_journal = v1::GuestJournalRequest { vm: vm(), ..Default::default() };
    let guest_input = v1::GuestInput { input: Some(guest_input::Input::Open(open)) };
    let set_desired = v1::SetDesiredRequest { vm: vm(), desired: running, ..Default::default() };
    let delete_secret = v1::DeleteSecretRequest { secret: secret(), ..Default::default() };
    let delete_vm = v1::DeleteVmRequest { vm: vm(), wait_ms: WAIT_MS, ..Default::default() };
    let delete_volume = v1::DeleteVolumeRequest { volume: VOLUME.to_owned(), ..Default::default() };
    let renew_api_token =
        v1::RenewApiTokenRequest { id: objects.token.clone(), ttl_ms: 1, ..Default::default() };
    let revoke_api_token = v1::RevokeApiTokenRequest { id: objects.token.clone() };
    vec![
        case("VmService/Logs", Operator, Object, &v1::LogsRequest { vm: vm(), ..Default::default() }),
        case("GuestService/QueryJournal", Operator, Object, &journal_query),
        case("GuestService/Journal", Operator, Object, &guest_journal),
        case("GuestService/Session", Deployer, Object, &guest_input),
        case("DeployService/Upload", Deployer, Cluster, &v1::UploadRequest { part: Some(offer) }),
        case("DeployService/Deploy", Deployer, Object, &deploy(true)),
        case("DeployService/Deploy", Deployer, Object, &deploy(false)),
        case("VmService/SetDesired", Operator, Object, &set_desired),
        case("VmService/Restart", Operator, Object, &v1::RestartVmRequest { vm: vm(), ..Default::default() }),
        case("SecretService/Delete", Deployer, Object, &delete_secret),
        case("VmService/Delete", Deployer, Object, &delete_vm),
        case("VolumeService/Delete", Deployer, Object, &delete_volume),
        // The policy allows no renewal.
        case("AccessService/RenewToken", AnyToken, Token, &renew_api_token).failing(Code::FailedPrecondition),
        case("AccessService/RevokeToken", AnyToken, Token, &revoke_api_token),
    ]
}
