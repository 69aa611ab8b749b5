//! Statuses and hints for rejected commands about operations, snapshots and backups.

pub(crate) mod volume;

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::{DataRejection as Refused, RenameObstacle, Unmovable};
use blixard_model::VmId;
use tonic::{Code, Status};

pub(crate) fn rejection(rejection: &Refused) -> Status {
    let code = match rejection {
        Refused::UnknownSnapshot { .. } | Refused::UnknownOperation { .. } => Code::NotFound,
        Refused::SnapshotExists { .. } => Code::AlreadyExists,
        Refused::NoSpace { .. } | Refused::TooManySnapshots { .. } => Code::ResourceExhausted,

        _ => Code::FailedPrecondition,
    };
    let status = Status::new(code, rejection.to_string());
    match hint(rejection) {
        Some(hint) => with_hint(status, &hint),
        None => status,
    }
}

fn hint(rejection: &Refused) -> Option<String> {
    Some(match rejection {
        Refused::Unsupported => "upgrade blixardd on every server".to_owned(),
        Refused::Busy { operation, .. } => {
            format!(
                "wait for it with `blixard operation wait {operation}`, or end it with `blixard operation cancel {operation}`"
            )
        }
        Refused::NoVolumes { .. } => {
            "a volume of the kind `local` has data once its VM has started".to_owned()
        }
        Refused::Unreverted { vm, .. } => {
            format!("`blixard vm start {vm}` restores it, and names the cause if that fails")
        }
        Refused::OnTrial { vm } => format!("wait until `blixard vm show {vm}` shows that it is healthy"),
        Refused::Changing { vm } => {
            format!("try again when `blixard vm show {vm}` shows that it runs or has stopped")
        }
        Refused::NotLive { vm, .. } => format!("stop it first with `blixard vm stop {vm}`"),
        Refused::OnSeveralHosts { .. } => {
            "run `blixard volume list`, and delete the volume that is left over".to_owned()
        }
        Refused::Host { node, .. } => {
            format!("run `blixard node show {node}`; a backup can be restored on another host with `--node`")
        }
        Refused::OldHost { node } | Refused::HostLacksFeature { node } => {
            format!("upgrade blixardd on {node}")
        }
        Refused::MayRun { node, .. } => {
            format!(
                "wait for {node} to return, or make sure that it is powered off and run `blixard node lost {node} --confirm`"
            )
        }
        Refused::NoSpace { .. } | Refused::TooManySnapshots { .. } => {
            "run `blixard snapshot list`, and free some space with `blixard snapshot delete`".to_owned()
        }
        Refused::UnknownSnapshot { vm, .. } => {
            format!("run `blixard snapshot list {vm}` to see its snapshots")
        }
        Refused::SnapshotExists { .. } => "choose another name, or leave the name out".to_owned(),
        Refused::SnapshotInUse { .. } => {
            "try again when `blixard operation list` and `blixard deployment list` show that it has ended"
                .to_owned()
        }
        Refused::NoSnapshotOf { vm, .. } => format!(
            "`update.rollbackData = true` keeps a snapshot of each update; to use one from before a rename, run `blixard snapshot restore {vm} NAME`, and roll back without `--with-data`"
        ),
        Refused::Replica { .. } => "roll back only the code, without `--with-data`".to_owned(),
        Refused::OtherVolumes { .. } => {
            "give the VM's volumes these names, or restore under another name with `--as`".to_owned()
        }
        Refused::InvalidBackup => "choose another backup with `blixard backup list`".to_owned(),
        Refused::UnknownRepository { tenant, name } => {
            format!(
                "an admin declares it as `blixard.cluster.backupRepositories.{tenant}.{name}`, and runs `blixard cluster apply`"
            )
        }
        Refused::NoSecret { secret } => {
            format!("run `blixard secret set {secret}`, and keep a copy outside the cluster")
        }
        Refused::RepositorySecret { .. } => {
            "remove the repository from `blixard.cluster` first, and keep a copy of the secret".to_owned()
        }
        Refused::ClusterSecret { .. } => {
            "give the VM and the cluster's repository different secrets".to_owned()
        }
        Refused::NotIsolable { .. } => "name the other VMs to rehearse only those".to_owned(),
        Refused::CloneExists { .. } => "delete that VM and its volumes, or give it another name".to_owned(),
        Refused::AlreadyThere { .. } => "name another host, or leave `--to` out".to_owned(),
        Refused::Target { node, .. } => format!("run `blixard node show {node}`, or leave `--to` out"),
        Refused::NoLiveMove { .. } => "move it with `--restart`".to_owned(),
        Refused::Unmovable { vm, reason } => move_hint(vm, *reason)?,
        Refused::UnknownOperation { .. } => "run `blixard operation list` to see the operations".to_owned(),
        Refused::Committed { operation } => format!("wait for it with `blixard operation wait {operation}`"),
        Refused::Renaming { vm } => format!(
            "try again when `blixard deployment list` and `blixard operation list` show that it has ended; if its host is permanently lost, run `blixard volume forget {vm}`, and then restore a backup"
        ),
        Refused::Rename { from, to, reason } => rename_hint(from, to, *reason),
        Refused::LacksVolume { volume, host, .. } => format!(
            "restore a backup on {host}, or move the VM first with `blixard vm move`; if {host} is lost, run `blixard volume forget {volume}`"
        ),
        Refused::SharesElsewhere { vm, .. } => format!(
            "copy the files yourself, and run `blixard vm move {vm} --leave-directories`; if the VM does not need them, mark the share as `disposable`"
        ),
        Refused::Blocked { vm } => format!("run `blixard vm explain {vm}`"),
        Refused::NoChoice { vm } => format!(
            "run `blixard vm explain {vm}`; to accept moved files, stop the VM before you move them, because its guest writes to the earlier ones"
        ),
        Refused::SameVm { .. } => "to return to a snapshot, use `blixard snapshot restore`".to_owned(),
        Refused::NoCommonVolume { .. } => "give the volumes the same names in both VMs".to_owned(),
        Refused::Ended { .. } | Refused::Outdated => return None,
    })
}

fn move_hint(vm: &VmId, reason: Unmovable) -> Option<String> {
    Some(match reason {
        Unmovable::Never => "change that option, and deploy the VM".to_owned(),
        Unmovable::Task => format!("wait for it, or end it with `blixard task cancel {vm}`"),
        Unmovable::Updating => "try again after `blixard deployment wait`".to_owned(),
        Unmovable::Nowhere => "the scheduler chooses its host when it starts".to_owned(),
        Unmovable::Volume => "run `blixard volume list`; start the VM once, or delete that volume".to_owned(),
        Unmovable::Place => {
            format!("stop it, back it up, and run `blixard backup restore {vm} --node NODE`")
        }
        Unmovable::Temporary => return None,
    })
}

fn rename_hint(from: &str, to: &str, reason: RenameObstacle) -> String {
    match reason {
        RenameObstacle::StillDeclared | RenameObstacle::Twice => {
            "remove one of the two VMs, or its `renamedFrom`".to_owned()
        }
        RenameObstacle::BothHaveData => format!(
            "to keep the data of {from}, stop the VM and remove that of {to} with `blixard volume delete` and `snapshot delete`; otherwise remove `renamedFrom`"
        ),
        RenameObstacle::OtherFlake => format!("deploy {from} from this flake with `--take-over` first"),
        RenameObstacle::PartOfFlake => {
            format!("deploy the whole flake, or first run `blixard vm delete {from}`, which keeps its data")
        }
        RenameObstacle::OldVmBusy => {
            format!("run `blixard vm show {from}`, and deploy again when that is over")
        }
    }
}
