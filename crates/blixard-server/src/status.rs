//! Maps domain errors to gRPC statuses, with a hint where the operator can act. Error chains are rendered here.

mod list;
mod rollout;
mod secret;

use std::error::Error as _;
use std::fmt::Write as _;

use blixard_core::model::rejection::{
    AccessRejection, MembershipRejection, NetworkRejection, Rejection, VolumeRejection,
};
use blixard_core::model::{ClusterState, Feature};
use blixard_core::ports::consensus::{LinearizeError, ProposeError};
use blixard_core::ports::nix::{
    BuildError, ClosureError, EvaluateError, NixCommandError, Restriction, RootError,
};
use blixard_core::ports::sources::TakeError;
use blixard_core::rules::upgrade::NeedsUpgrade;
use blixard_proto::hint::with_hint;
use blixard_proto::missing_input::with_missing_input;
use blixard_proto::position::with_position;
use blixard_types::{NodeName, chain};
pub(crate) use list::listed;
use tonic::Status;

use crate::proposer::ProposeFailure;

pub(crate) fn rejection(rejection: &Rejection) -> Status {
    let text = rejection.to_string();
    match rejection {
        Rejection::UnknownVm { .. } => {
            with_hint(Status::not_found(text), "run `blixard vm list` to see the VMs")
        }
        Rejection::UnknownNode { .. } => Status::not_found(text),
        Rejection::NotInitialised => Status::unavailable(text),
        Rejection::TooManyCalls => with_hint(Status::resource_exhausted(text), "try again in a minute"),
        Rejection::InsufficientCapacity { .. } => Status::resource_exhausted(text),
        Rejection::EmptyDeployment | Rejection::NamedTwice { .. } | Rejection::SpecEncoding { .. } => {
            Status::invalid_argument(text)
        }
        Rejection::NameTaken { .. } | Rejection::AlreadyInitialised => Status::already_exists(text),
        Rejection::BeingDeleted { .. } => with_hint(
            Status::failed_precondition(text),
            "if the deletion does not finish, `blixard vm list` shows what it is waiting for",
        ),
        Rejection::IsStopped { .. } => {
            with_hint(Status::failed_precondition(text), "start it with `blixard vm start`")
        }
        Rejection::Membership(rejection) => membership(rejection),
        Rejection::Network(rejection) => network(rejection),
        Rejection::Secret(rejection) => secret::rejection(rejection),
        Rejection::Access(rejection) => access(rejection),
        Rejection::Task(rejection) => crate::service::task::rejection(rejection),
        Rejection::Rollout(rejection) => rollout::rejection(rejection),
        Rejection::Volume(rejection) => volume(rejection),
        Rejection::StaleSession { .. }
        | Rejection::Overtaken { .. }
        | Rejection::OtherEpoch { .. }
        | Rejection::StillPlaced { .. }
        | Rejection::NotWanted { .. }
        | Rejection::NotPlaced { .. }
        | Rejection::NotLeaving { .. }
        | Rejection::NoPreemption
        | Rejection::NoHigherPriority { .. }
        | Rejection::TooManyMoves { .. }
        | Rejection::NotAHost { .. }
        | Rejection::Unfit { .. }
        | Rejection::OtherLeadership { .. }
        | Rejection::NoDeadline { .. }
        | Rejection::LeaseExtended { .. }
        | Rejection::DeclaredLost { .. }
        | Rejection::HostLost { .. }
        | Rejection::Cordoned { .. }
        | Rejection::BesideUnfenced { .. }
        | Rejection::OtherIncarnation { .. } => Status::failed_precondition(text),
        Rejection::Quarantine | Rejection::TimingChangePending => {
            with_hint(Status::unavailable(text), "try again in a minute")
        }
        Rejection::LeaseTimings { .. } => Status::invalid_argument(text),
        Rejection::Claimed { .. } => {
            let hint = "change it in one of the two VMs; a VM that was removed from its flake keeps its claim \
                 until `blixard vm delete`";
            with_hint(Status::failed_precondition(text), hint)
        }
        Rejection::DeployedMeanwhile { vm, .. } => {
            let hint = format!("check `blixard vm history {vm}`; deploy again to replace that generation");
            with_hint(Status::failed_precondition(text), &hint)
        }
        Rejection::NoPlace { .. } => {
            let hint = "change the VM's spec or the hosts; to deploy anyway, run `blixard vm stop` first, and the \
                 VM cannot start until a node fits";
            with_hint(Status::failed_precondition(text), hint)
        }
        Rejection::NotSigned | Rejection::NotABuilder { .. } | Rejection::BadSignature { .. } => {
            let hint = "deploy through a node with the `builder` role; if you did, check its journal for signing \
                 errors";
            with_hint(Status::permission_denied(text), hint)
        }
        Rejection::OtherSource { .. } => with_hint(
            Status::failed_precondition(text),
            "run `blixard deploy --take-over` to take the VM over; to deploy one flake from several places, set its \
             output `blixard.name` and deploy it once from the original place",
        ),
    }
}

fn membership(rejection: &MembershipRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        MembershipRejection::NoAuthority => precondition("run `blixard cluster init` first"),
        MembershipRejection::TokenWithoutRoles | MembershipRejection::TokenLifetime { .. } => {
            Status::invalid_argument(text)
        }
        MembershipRejection::TooManyTokens => with_hint(
            Status::resource_exhausted(text),
            "revoke some with `blixard cluster token revoke`, or wait for them to expire",
        ),
        MembershipRejection::UnknownToken
        | MembershipRejection::TokenExpired
        | MembershipRejection::TokenUsed => with_hint(
            Status::permission_denied(text),
            "create a new token on a server with `blixard cluster token create`",
        ),
        MembershipRejection::TokenRoles { .. } => precondition(
            "create a token with `--role` for each role, or change `node.roles` in blixardd.toml on the \
             joining machine",
        ),
        MembershipRejection::TokenName { name, .. }
        | MembershipRejection::NameReserved { name }
        | MembershipRejection::RejoinNeedsName { name } => precondition(&format!(
            "run `blixard cluster token create --node {name}` on a server, or correct `node.name` on the machine"
        )),
        MembershipRejection::RenameReserved { .. } => Status::permission_denied(text),
        MembershipRejection::NotCutOff { .. } => precondition("start blixardd, and see `blixard node list`"),
        MembershipRejection::FormerName { name } => {
            precondition(&format!("set `node.name` to {name}, and rename the node after it has rejoined"))
        }
        MembershipRejection::ServerWithoutAddress => {
            precondition("set `cluster.advertise` in blixardd.toml on the joining machine")
        }
        MembershipRejection::LastServer { .. } => precondition("add another server before removing this one"),
        MembershipRejection::HostsVms { .. } => precondition("move the VMs away with `blixard node drain`"),
        MembershipRejection::HasVolumes { .. } => precondition(
            "list them with `blixard volume list`, and save their data with `blixard vm cp` or by copying the images. \
             Then `blixard volume delete` destroys each, or `blixard volume forget` leaves its image on the node and \
             gives the VM an empty one. After a recovery, `blixardd rejoin` keeps the node with its volumes",
        ),
        MembershipRejection::RotationInProgress => {
            precondition("run `blixard cluster rotate-ca` on a server to see which nodes it waits for")
        }
        MembershipRejection::OtherAuthority
        | MembershipRejection::RotationMismatch
        | MembershipRejection::TokenKnown
        | MembershipRejection::Leaving { .. }
        | MembershipRejection::NotLeaving { .. } => Status::failed_precondition(text),
    }
}

fn network(rejection: &NetworkRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        NetworkRejection::Unsupported => precondition("upgrade every server first"),
        NetworkRejection::Disabled | NetworkRejection::NeedsAddress { .. } => {
            precondition("run `blixard cluster network enable`")
        }
        NetworkRejection::RangeFull { .. } => with_hint(
            Status::resource_exhausted(text),
            "delete unused VMs, or stop the VMs that have an address and choose a larger range with \
             `blixard cluster network enable --range CIDR`",
        ),
        NetworkRejection::RangeInUse { .. } => precondition(
            "run `blixard vm stop` for this VM and for every VM that has an address in `blixard vm list`",
        ),
        NetworkRejection::ReservedPort { .. } => precondition("choose another number for `publish`"),
        NetworkRejection::InvalidTunnel { .. } | NetworkRejection::InvalidReport { .. } => {
            Status::invalid_argument(text)
        }
        NetworkRejection::KeyTaken { .. } => Status::already_exists(text),
    }
}

pub(crate) fn access(rejection: &AccessRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint: &str| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        AccessRejection::Unsupported => precondition("upgrade every server first"),
        AccessRejection::NotAdmin { .. } | AccessRejection::NotDeployer { .. } => {
            with_hint(Status::permission_denied(text), "run `blixard whoami` to see your roles")
        }
        AccessRejection::QuotaExceeded { tenant, resource, .. } => precondition(&format!(
            "`blixard tenant list` shows the use, which includes stopped VMs and kept volumes; ask an \
             admin to raise `blixard.cluster.tenants.{tenant}.quota.{}`, or delete some, which destroys a volume's data",
            resource.key()
        )),
        AccessRejection::NotAllowed { vm, resource } => precondition(&match (vm.tenant(), resource.key()) {
            (tenant, Some(key)) => {
                format!("ask an admin to set `blixard.cluster.tenants.{tenant}.allow.{key}`")
            }
            (tenant, None) => format!("name a VM of the same tenant, as `{tenant}/NAME`"),
        }),
        AccessRejection::UnknownUser { user } => with_hint(
            Status::not_found(text),
            &format!("declare `blixard.cluster.users.{user}` and run `blixard cluster apply`"),
        ),
        AccessRejection::UnknownToken => {
            with_hint(Status::not_found(text), "run `blixard token list` to see the tokens")
        }
        AccessRejection::TokenKnown => Status::already_exists(text),
        AccessRejection::TokenLifetime { .. } | AccessRejection::TokenNote => Status::invalid_argument(text),
        AccessRejection::TooManyTokens => precondition("revoke unused tokens with `blixard token revoke`"),
    }
}

fn volume(rejection: &VolumeRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        VolumeRejection::Unknown { .. } | VolumeRejection::None { .. } => {
            with_hint(Status::not_found(text), "run `blixard volume list` to see the volumes")
        }
        VolumeRejection::Abandoned { id, instance } => {
            let hint = format!(
                "to delete it and its data, run `blixard volume delete {id} --instance {instance} --confirm`"
            );
            with_hint(Status::failed_precondition(text), &hint)
        }
        VolumeRejection::InUse { .. } => precondition("stop the VM first with `blixard vm stop`"),
        VolumeRejection::OtherImage { .. } => {
            precondition("keep the volume's `image`, or give the new volume a different name")
        }
        VolumeRejection::IsLocal { .. } | VolumeRejection::ImageTaken { .. } => precondition(
            "give the new volume a different name and image, or stop the VM and delete the old volume and \
             its data with `blixard volume delete`",
        ),
        VolumeRejection::Apart { .. } => precondition(
            "a VM's local volumes must be on one host; stop the VM and delete one volume and its data with \
             `blixard volume delete`",
        ),
        VolumeRejection::Elsewhere { .. }
        | VolumeRejection::Going { .. }
        | VolumeRejection::NotShared { .. } => Status::failed_precondition(text),
        VolumeRejection::MayBeWritten { .. } => precondition(
            "wait for the host to return, or make sure that it is powered off and run `blixard volume \
             forget` with the VM's name",
        ),
    }
}

pub(crate) fn propose(failure: &ProposeFailure) -> Status {
    match failure {
        ProposeFailure::Rejected(rejected) => rejection(rejected),
        ProposeFailure::Unsupported(error) => upgrade(error),
        ProposeFailure::Log(error) => log(error),
        ProposeFailure::Encode(_) | ProposeFailure::Decode(_) => Status::internal(chain(failure)),
    }
}

fn log(error: &ProposeError) -> Status {
    let text = error.to_string();
    match error {
        ProposeError::NotLeader { .. } => Status::unavailable(text),
        ProposeError::TooLarge { .. } => with_hint(
            Status::resource_exhausted(text),
            "deploy the flake in parts with `blixard deploy .#name`",
        ),
        ProposeError::OutcomeUnknown => {
            with_hint(Status::aborted(text), "check `blixard vm list`; it is safe to run the command again")
        }
        ProposeError::NoQuorum => with_hint(Status::unavailable(text), QUORUM_HINT),
        ProposeError::Refused { .. } => Status::invalid_argument(text),
        ProposeError::Stopped { .. } => with_hint(Status::unavailable(text), DAEMON_HINT),
    }
}

const QUORUM_HINT: &str = "this server is partitioned or too many servers are down; run `blixard cluster status`, or pass \
     `--stale` to read this server's last known state";

/// Whether the remote service returned this gRPC status. A status with a source error comes from a local transport
/// error.
pub(crate) fn is_remote(status: &Status) -> bool {
    status.source().is_none()
}

/// Renders another server's status and its causes as one line.
pub(crate) fn first_line(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut cause = status.source();
    while let Some(error) = cause {
        let said = error.to_string();
        if !text.contains(&said) {
            let _ = write!(text, ": {said}");
        }
        cause = error.source();
    }
    text.lines().next().unwrap_or_default().to_owned()
}

const DAEMON_HINT: &str = "see `journalctl -u blixardd` for details";

pub(crate) fn linearize(error: &LinearizeError) -> Status {
    let text = error.to_string();
    match error {
        LinearizeError::NotLeader { .. } => Status::unavailable(text),
        LinearizeError::NoQuorum => with_hint(Status::unavailable(text), QUORUM_HINT),
        LinearizeError::Stopped { .. } => with_hint(Status::unavailable(text), DAEMON_HINT),
    }
}

pub(crate) fn evaluate(error: &EvaluateError) -> Status {
    let text = chain(error);
    match error {
        EvaluateError::NoMicrovms { existing } => {
            let hint = match references(existing) {
                Some(guests) => {
                    format!("select a guest, such as {guests}, or list it in `blixard.microvmNix`")
                }
                None => "define at least one `microvms.<name>` output; the README has an example".to_owned(),
            };
            with_hint(Status::invalid_argument(text), &hint)
        }
        EvaluateError::InvalidName { .. } => {
            with_hint(Status::invalid_argument(text), "use a name such as `blixard.name = \"infra\";`")
        }
        EvaluateError::InvalidDeployment { .. } => {
            let hint = "set `blixard.deployment.onFailure` to \"revert-vm\" or \"revert-all\"";
            with_hint(Status::invalid_argument(text), hint)
        }
        EvaluateError::NoSuchVm { existing, output, attribute } => {
            // Only the name of a configuration is mapped to a valid VM name.
            let invalid =
                attribute.parse::<blixard_types::VmName>().err().filter(|_| output.name() == "microvms");
            let text = invalid.map_or_else(|| text.clone(), |rule| format!("{text}, and {rule}"));
            let select = references(existing).map(|guests| format!("select a guest, such as {guests}, or "));
            let hint = select.unwrap_or_default() + "run `nix flake show` to list the flake's outputs";
            with_hint(Status::invalid_argument(text), &hint)
        }
        EvaluateError::Failed { position, restriction, .. } => {
            let status = with_hint(Status::invalid_argument(text), evaluation_hint(*restriction));
            match position {
                Some(at) => with_position(status, at),
                None => status,
            }
        }
        EvaluateError::TimeLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "check the flake for an endless loop; if it needs more time, for example for import from \
             derivation, raise `evaluation.time_limit_s` in the builder's blixardd.toml",
        ),
        EvaluateError::MemoryLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "to allow more memory, raise `evaluation.memory_max_mib` in the builder's blixardd.toml",
        ),
        EvaluateError::OutputLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "to allow more output, raise `evaluation.output_max_mib` in the builder's blixardd.toml",
        ),
        EvaluateError::MissingInput { path, .. } => {
            let hint = "a current `blixard deploy` fetches the input with your credentials and uploads it; upgrade blixard";
            with_missing_input(with_hint(Status::aborted(text), hint), path)
        }
        EvaluateError::Build(error) => build(error),
        EvaluateError::Fetch { .. } => {
            with_hint(Status::aborted(text), "check `sources.nix_conf_file` in the builder's blixardd.toml")
        }
        EvaluateError::FetchTimeLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "to allow more time, raise `sources.fetch_time_limit_s` in the builder's blixardd.toml",
        ),
        EvaluateError::Malformed { .. } => Status::invalid_argument(text),
        EvaluateError::Command(error) => nix_command(error),
    }
}

fn references(fragments: &[String]) -> Option<String> {
    fragments.iter().map(|fragment| format!("`.#{fragment}`")).reduce(|all, next| format!("{all} or {next}"))
}

fn evaluation_hint(restriction: Option<Restriction>) -> &'static str {
    match restriction {
        None => "`blixard deploy --show-trace` prints the trace of the evaluation",
        Some(Restriction::ImportFromDerivation) => {
            "the builder forbids import from derivation; set `evaluation.allow_import_from_derivation = true` in its blixardd.toml, or commit the generated file"
        }
        Some(Restriction::Network) => {
            "the builder evaluates without a network and without your files or credentials; declare this source as a flake input (`flake = false` if it is not a flake), or, for a public source, set `evaluation.allow_network = true` in the builder's blixardd.toml"
        }
        Some(Restriction::Purity) => {
            "Blixard evaluates in pure mode and has no `--impure`; move the file or value into the flake, or declare it as a flake input"
        }
    }
}

pub(crate) fn nix_command(error: &NixCommandError) -> Status {
    let text = chain(error);
    match error {
        NixCommandError::Start { .. } => with_hint(
            Status::unavailable(text),
            "check that Nix is installed on the builder and is in the daemon's PATH",
        ),
        NixCommandError::Limit { .. } => Status::resource_exhausted(text),
        NixCommandError::Sandbox { .. } => with_hint(
            Status::unavailable(text),
            "the sandbox is a systemd unit started over D-Bus; run `systemctl status dbus \
             nix-daemon.socket` on the builder",
        ),
        NixCommandError::Io { .. } | NixCommandError::Failed { .. } | NixCommandError::Unexpected { .. } => {
            with_hint(
                Status::unavailable(text),
                "check `nix-store --version` and `systemctl status nix-daemon`",
            )
        }
    }
}

pub(crate) fn take(error: &TakeError) -> Status {
    let text = chain(error);
    match error {
        TakeError::TooLarge { .. } => with_hint(
            Status::resource_exhausted(text),
            "remove unneeded files (a git repository omits ignored files), or raise \
             `sources.upload_max_mib` in the builder's blixardd.toml",
        ),
        TakeError::InsufficientCapacity { .. } => {
            with_hint(Status::resource_exhausted(text), "run `blixard gc` to free disk space")
        }
        TakeError::WrongHash { .. } => with_hint(
            Status::aborted(text),
            "the source may have changed during the upload; run the command again",
        ),
        TakeError::Spool { .. } => Status::unavailable(text),
        TakeError::Command(error) => nix_command(error),
    }
}

pub(crate) fn build(error: &BuildError) -> Status {
    match error {
        BuildError::Failed { drv, log_tail, .. } => {
            let mut text = error.to_string();
            for line in log_tail {
                let _ = write!(text, "\n  > {line}");
            }
            with_hint(Status::aborted(text), &format!("run `nix log {drv}` for the full log"))
        }
        BuildError::TimeLimit { .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            "to allow more time, raise `builder.timeout_s` or `builder.max_silent_s` in the builder's \
             blixardd.toml",
        ),
        BuildError::OutputLimit { .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            "to allow larger logs, raise `builder.log_max_mib` in the builder's blixardd.toml",
        ),
        BuildError::DiskFull { .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            "run `blixard gc` on the builder; builds must leave free space for the Raft log and for \
             volumes",
        ),
        BuildError::NoSpace { drv, .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            &format!(
                "run `blixard gc` on the builder, and check the free space in Nix's `build-dir`; run `nix \
                 log {drv}` for the full log"
            ),
        ),
        BuildError::Command(error) => nix_command(error),
    }
}

pub(crate) fn closure(error: &ClosureError) -> Status {
    match error {
        ClosureError::NotValid { .. } | ClosureError::Manifest { .. } => Status::internal(chain(error)),
        ClosureError::Command(error) => nix_command(error),
    }
}

pub(crate) fn root(error: &RootError) -> Status {
    Status::unavailable(chain(error))
}

/// Fails unless every server supports the feature. The proposer checks each command, so this is needed only before other
/// work.
pub(crate) fn require(state: &ClusterState, feature: Feature) -> Result<(), Status> {
    state.require(feature).map_err(|error| upgrade(&error))
}

pub(crate) fn upgrade(error: &NeedsUpgrade) -> Status {
    let servers: Vec<_> = error.servers.iter().map(NodeName::as_str).collect();
    let hint = format!("upgrade blixardd on {}", servers.join(", "));
    with_hint(Status::failed_precondition(error.to_string()), &hint)
}
