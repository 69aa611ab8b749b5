//! The permission table: what a caller needs for each gRPC method. A method that is not listed here is refused.

use super::state::{Grants, TenantRole};

/// What a caller needs in order to call a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// No credentials.
    Nothing,
    /// Valid credentials, with or without a role.
    Anyone,
    /// This role in at least one tenant. The method's handler checks the tenant that the request names.
    Role(TenantRole),
    /// Full control of the cluster.
    Admin,
    /// The method is for daemons, and checks the calling node itself. A token is never enough.
    Node,
}

impl Need {
    /// Whether a user with these grants may make the call.
    pub fn is_met_by(self, grants: &Grants) -> bool {
        match self {
            Self::Nothing | Self::Anyone => true,
            Self::Role(role) => grants.has_anywhere(role),
            Self::Admin => grants.admin,
            Self::Node => false,
        }
    }
}

/// A row of the permission table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Method {
    /// The HTTP path, such as `/blixard.v1.VmService/List`.
    pub path: &'static str,
    /// What the caller needs.
    pub need: Need,
    /// The method's name in the audit log. Usually the command that calls it.
    pub action: &'static str,
    /// Whether every call is audited. Refusals are audited for all methods.
    pub audited: bool,
}

/// Looks up a method by its HTTP path.
pub fn find(path: &str) -> Option<&'static Method> {
    METHODS.iter().find(|method| method.path == path)
}

/// Each method that needs more than the role `viewer`, with the tenants in which these grants allow it.
pub fn permitted(grants: &Grants) -> impl Iterator<Item = (&'static str, Vec<String>)> {
    METHODS.iter().filter(|method| method.need != VIEWER).filter_map(|method| {
        let Need::Role(role) = method.need else { return None };
        let tenants: Vec<_> =
            grants.roles.keys().filter(|tenant| grants.has(tenant, role)).map(ToString::to_string).collect();
        (!tenants.is_empty()).then_some((method.path, tenants))
    })
}

const VIEWER: Need = Need::Role(TenantRole::Viewer);
const OPERATOR: Need = Need::Role(TenantRole::Operator);
const DEPLOYER: Need = Need::Role(TenantRole::Deployer);

const fn read(path: &'static str, need: Need, action: &'static str) -> Method {
    Method { path, need, action, audited: false }
}

const fn change(path: &'static str, need: Need, action: &'static str) -> Method {
    Method { path, need, action, audited: true }
}

const fn internal(path: &'static str) -> Method {
    Method { path, need: Need::Node, action: "internal call", audited: false }
}

/// Every gRPC method.
pub static METHODS: &[Method] = &[
    internal("/blixard.v1.RaftService/Append"),
    internal("/blixard.v1.RaftService/Heartbeat"),
    internal("/blixard.v1.RaftService/Vote"),
    internal("/blixard.v1.RaftService/PreVote"),
    internal("/blixard.v1.RaftService/TransferLeadership"),
    internal("/blixard.v1.RaftService/InstallSnapshot"),
    internal("/blixard.v1.HostService/Attend"),
    internal("/blixard.v1.HostService/WatchNetwork"),
    internal("/blixard.v1.HostService/AnnounceTunnel"),
    internal("/blixard.v1.PeerService/Propose"),
    internal("/blixard.v1.PeerService/ReadIndex"),
    internal("/blixard.v1.PeerService/Replication"),
    internal("/blixard.v1.PeerService/Renew"),
    internal("/blixard.v1.PeerService/Authority"),
    internal("/blixard.v1.PeerService/Leader"),
    internal("/blixard.v1.PeerService/Directory"),
    internal("/blixard.v1.PeerService/Announce"),
    internal("/blixard.v1.PeerService/Rotation"),
    internal("/blixard.v1.JoinService/Join"),
    internal("/blixard.v1.JoinService/Recoveries"),
    internal("/blixard.v1.ClosureService/Manifest"),
    internal("/blixard.v1.ClosureService/Fetch"),
    internal("/blixard.v1.BlockService/Read"),
    internal("/blixard.v1.ConsoleService/Lines"),
    internal("/blixard.v1.ConsoleService/StateDir"),
    internal("/blixard.v1.HostGuestService/Session"),
    internal("/blixard.v1.HostGuestService/Journal"),
    internal("/blixard.v1.HostGuestService/QueryJournal"),
    internal("/blixard.v1.HostNetworkService/Inspect"),
    internal("/blixard.v1.HostNetworkService/AwaitRoutes"),
    internal("/blixard.v1.HostNetworkService/ReadRequests"),
    internal("/blixard.v1.HostMonitoringService/Usage"),
    internal("/blixard.v1.HostMonitoringService/History"),
    internal("/blixard.v1.HostDataService/QueryBackups"),
    internal("/blixard.v1.HostDataService/ReadBackup"),
    internal("/blixard.v1.HostDataService/Read"),
    internal("/blixard.v1.HostDataService/AcceptData"),
    internal("/blixard.v1.HostDataService/CheckPaths"),
    internal("/blixard.v1.HostFileService/Read"),
    internal("/blixard.v1.MoveTargetService/Call"),
    internal("/blixard.v1.MoveTargetService/Connect"),
    internal("/blixard.v1.OperationPeerService/Report"),
    internal("/blixard.v1.OperationPeerService/Repository"),
    internal("/blixard.v1.SecretPeerService/Fetch"),
    internal("/blixard.v1.SecretPeerService/FetchCertificates"),
    internal("/blixard.v1.SecretPeerService/GetKey"),
    internal("/blixard.v1.SecretPeerService/PutKey"),
    internal("/blixard.v1.AuditPeerService/Follow"),
    internal("/blixard.v1.GitopsPeerService/Poll"),
    internal("/blixard.v1.StoreService/CollectStore"),
    internal("/blixard.v1.StoreService/CollectOwnStore"),
    read("/blixard.v1.VmService/List", VIEWER, "vm list"),
    read("/blixard.v1.VmService/Get", VIEWER, "vm show"),
    read("/blixard.v1.VmService/Explain", VIEWER, "vm explain"),
    read("/blixard.v1.VmService/Logs", OPERATOR, "vm logs"),
    change("/blixard.v1.VmService/SetDesired", OPERATOR, "vm start or stop"),
    change("/blixard.v1.VmService/Restart", OPERATOR, "vm restart"),
    change("/blixard.v1.VmService/Delete", DEPLOYER, "vm delete"),
    read("/blixard.v1.GuestService/Journal", OPERATOR, "vm logs"),
    read("/blixard.v1.GuestService/QueryJournal", OPERATOR, "vm logs"),
    change("/blixard.v1.GuestService/Session", DEPLOYER, "vm session"),
    change("/blixard.v1.DeployService/Deploy", DEPLOYER, "deploy"),
    change("/blixard.v1.DeployService/ApplyPlan", DEPLOYER, "deploy"),
    change("/blixard.v1.DeployService/Rehearse", DEPLOYER, "deploy --rehearse"),
    read("/blixard.v1.DeployService/Plan", DEPLOYER, "plan"),
    read("/blixard.v1.DeployService/Diff", VIEWER, "vm diff"),
    read("/blixard.v1.DeployService/Upload", DEPLOYER, "deploy"),
    read("/blixard.v1.DeploymentService/List", VIEWER, "deployment list"),
    read("/blixard.v1.DeploymentService/Get", VIEWER, "deployment show"),
    change("/blixard.v1.DeploymentService/Promote", DEPLOYER, "deployment promote"),
    change("/blixard.v1.DeploymentService/Pause", DEPLOYER, "deployment pause"),
    change("/blixard.v1.DeploymentService/Resume", DEPLOYER, "deployment resume"),
    change("/blixard.v1.DeploymentService/Abort", DEPLOYER, "deployment abort"),
    change("/blixard.v1.DeploymentService/Rollback", DEPLOYER, "rollback"),
    change("/blixard.v1.DeploymentService/RollbackVm", DEPLOYER, "vm rollback"),
    change("/blixard.v1.DeploymentService/Scale", DEPLOYER, "vm scale"),
    read("/blixard.v1.DeploymentService/PreviewRollback", DEPLOYER, "rollback"),
    read("/blixard.v1.DeploymentService/Follow", DEPLOYER, "deployment wait"),
    read("/blixard.v1.BuildService/List", VIEWER, "build list"),
    read("/blixard.v1.BuildService/Log", OPERATOR, "build log"),
    read("/blixard.v1.GitopsService/List", VIEWER, "gitops list"),
    read("/blixard.v1.GitopsService/Get", VIEWER, "gitops sync"),
    change("/blixard.v1.GitopsService/Sync", DEPLOYER, "gitops sync"),
    change("/blixard.v1.GitopsService/Pause", DEPLOYER, "gitops pause"),
    change("/blixard.v1.GitopsService/Resume", DEPLOYER, "gitops resume"),
    read("/blixard.v1.NotificationService/List", Need::Admin, "notification list"),
    change("/blixard.v1.NotificationService/Test", Need::Admin, "notification test"),
    read("/blixard.v1.VolumeService/List", VIEWER, "volume list"),
    change("/blixard.v1.VolumeService/Choose", DEPLOYER, "volume choose"),
    change("/blixard.v1.VolumeService/Delete", DEPLOYER, "volume delete"),
    change("/blixard.v1.VolumeService/Forget", Need::Admin, "volume forget"),
    change("/blixard.v1.VolumeImportService/Import", Need::Admin, "volume import"),
    change("/blixard.v1.VolumeService/Export", DEPLOYER, "volume export"),
    read("/blixard.v1.OperationService/List", VIEWER, "operation list"),
    read("/blixard.v1.OperationService/Get", VIEWER, "operation wait"),
    change("/blixard.v1.OperationService/Cancel", OPERATOR, "operation cancel"),
    change("/blixard.v1.OperationService/Move", OPERATOR, "vm move"),
    change("/blixard.v1.OperationService/MoveVolumes", Need::Admin, "node drain --move-volumes"),
    read("/blixard.v1.SnapshotService/List", VIEWER, "snapshot list"),
    change("/blixard.v1.SnapshotService/Create", OPERATOR, "snapshot create"),
    change("/blixard.v1.SnapshotService/Delete", DEPLOYER, "snapshot delete"),
    change("/blixard.v1.SnapshotService/Restore", DEPLOYER, "snapshot restore"),
    read("/blixard.v1.VolumeBackupService/Status", VIEWER, "backup list"),
    read("/blixard.v1.VolumeBackupService/List", VIEWER, "backup list"),
    change("/blixard.v1.VolumeBackupService/Create", OPERATOR, "backup create"),
    change("/blixard.v1.VolumeBackupService/Pin", OPERATOR, "backup pin"),
    change("/blixard.v1.VolumeBackupService/Unpin", DEPLOYER, "backup unpin"),
    change("/blixard.v1.VolumeBackupService/Delete", DEPLOYER, "backup delete"),
    change("/blixard.v1.VolumeBackupService/Verify", OPERATOR, "backup verify"),
    change("/blixard.v1.VolumeBackupService/Restore", DEPLOYER, "backup restore"),
    change("/blixard.v1.VolumeBackupService/Check", OPERATOR, "backup check"),
    change("/blixard.v1.VolumeService/Copy", DEPLOYER, "volume copy"),
    change("/blixard.v1.VolumeFileService/Read", DEPLOYER, "backup cp"),
    read("/blixard.v1.SecretService/List", VIEWER, "secret list"),
    read("/blixard.v1.SecretService/HostKey", VIEWER, "vm host-key"),
    change("/blixard.v1.SecretService/Set", DEPLOYER, "secret set"),
    change("/blixard.v1.SecretService/Stage", DEPLOYER, "secret set --stage"),
    change("/blixard.v1.SecretService/Apply", DEPLOYER, "secret apply"),
    change("/blixard.v1.SecretService/Discard", DEPLOYER, "secret discard"),
    change("/blixard.v1.SecretService/Rollback", DEPLOYER, "secret rollback"),
    change("/blixard.v1.SecretService/Delete", DEPLOYER, "secret delete"),
    change("/blixard.v1.SecretService/RotateKey", Need::Admin, "cluster rotate-key"),
    read("/blixard.v1.TaskService/List", VIEWER, "task list"),
    read("/blixard.v1.TaskService/Wait", VIEWER, "task wait"),
    change("/blixard.v1.TaskService/Run", OPERATOR, "task run"),
    change("/blixard.v1.TaskService/Cancel", OPERATOR, "task cancel"),
    read("/blixard.v1.ClusterService/Status", VIEWER, "cluster status"),
    read("/blixard.v1.ClusterService/ListNodes", VIEWER, "node list"),
    read("/blixard.v1.ClusterService/Watch", VIEWER, "events"),
    change("/blixard.v1.ClusterService/Init", Need::Admin, "cluster init"),
    change("/blixard.v1.ClusterService/CreateToken", Need::Admin, "cluster token create"),
    read("/blixard.v1.ClusterService/ListTokens", Need::Admin, "cluster token list"),
    change("/blixard.v1.ClusterService/RevokeToken", Need::Admin, "cluster token revoke"),
    change("/blixard.v1.ClusterService/RotateCa", Need::Admin, "cluster rotate-ca"),
    change("/blixard.v1.ClusterService/RemoveNode", Need::Admin, "node remove"),
    change("/blixard.v1.ClusterService/RenameNode", Need::Admin, "node rename"),
    change("/blixard.v1.ClusterService/SetAdmission", Need::Admin, "node admission"),
    change("/blixard.v1.ClusterService/DeclareLost", Need::Admin, "node declare-lost"),
    change("/blixard.v1.ClusterService/SetFailover", Need::Admin, "cluster failover"),
    change("/blixard.v1.LocalService/JoinCluster", Need::Admin, "cluster join"),
    change("/blixard.v1.BackupService/CreateBackup", Need::Admin, "cluster backup"),
    read("/blixard.v1.NetworkService/Status", VIEWER, "cluster network status"),
    read("/blixard.v1.NetworkService/Check", VIEWER, "cluster network check"),
    change("/blixard.v1.NetworkService/Enable", Need::Admin, "cluster network enable"),
    read("/blixard.v1.NetworkService/ListDomains", VIEWER, "ingress list"),
    read("/blixard.v1.NetworkService/ListRequests", OPERATOR, "ingress logs"),
    change("/blixard.v1.NetworkService/RenewCertificate", DEPLOYER, "ingress renew"),
    change("/blixard.v1.PlacementService/Rebalance", Need::Admin, "cluster rebalance"),
    change("/blixard.v1.PlacementService/SetPreemption", Need::Admin, "cluster preemption"),
    change("/blixard.v1.StoreService/CollectGarbage", Need::Admin, "store gc"),
    change("/blixard.v1.StoreService/CollectOwnGarbage", Need::Admin, "store gc"),
    read("/blixard.v1.AccessService/WhoAmI", Need::Anyone, "whoami"),
    read("/blixard.v1.AccessService/ListTokens", Need::Anyone, "token list"),
    change("/blixard.v1.AccessService/RevokeToken", Need::Anyone, "token revoke"),
    change("/blixard.v1.AccessService/RenewToken", Need::Anyone, "token renew"),
    read("/blixard.v1.AccessService/ListUsers", Need::Anyone, "user list"),
    change("/blixard.v1.AccessService/CreateToken", Need::Admin, "token create"),
    change("/blixard.v1.AccessService/ApplyPolicy", Need::Admin, "cluster apply"),
    change("/blixard.v1.AccessService/RotateApiKey", Need::Admin, "cluster rotate-api-key"),
    read("/blixard.v1.AccessService/ListTenants", VIEWER, "tenant list"),
    read("/blixard.v1.AuditService/List", VIEWER, "audit"),
    read("/blixard.v1.MonitoringService/Health", VIEWER, "cluster health"),
    read("/blixard.v1.MonitoringService/Overview", VIEWER, "overview"),
    read("/blixard.v1.MonitoringService/SearchVms", VIEWER, "vm search"),
    read("/blixard.v1.MonitoringService/SearchGroups", VIEWER, "group search"),
    read("/blixard.v1.MonitoringService/Usage", VIEWER, "top"),
    read("/blixard.v1.MonitoringService/History", VIEWER, "usage history"),
    read("/blixard.v1.MonitoringService/RecentEvents", VIEWER, "events"),
    read("/grpc.health.v1.Health/Check", Need::Nothing, "health"),
    read("/grpc.health.v1.Health/Watch", Need::Nothing, "health"),
    read("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", VIEWER, "reflection"),
    read("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", VIEWER, "reflection"),
];
