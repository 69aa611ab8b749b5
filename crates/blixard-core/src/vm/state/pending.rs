//! Why a VM is pending, and why a host is not eligible.
//!
//! These types are stored in the state as part of a `Rejection`. Their messages are not stored, but their `String`
//! fields are.

use blixard_model::network::AddressRange;
use blixard_model::{OperationId, VmId, VolumeName};
use serde::{Deserialize, Serialize};

use crate::data::state::{LastBackup, Operation};
use crate::model::{NoDevice, NoShare, Shortage};
use crate::time::UnixMillis;

/// Maximum number of ineligible hosts that a pending VM's reason ([`WaitingOn::Host`]) lists. `vm explain` lists all.
pub const REFUSALS_SHOWN: usize = 8;

/// Why a VM that should run has no host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "waitingOn")]
pub enum WaitingOn {
    #[error("no eligible node: {}", list(.refusals, *.others))]
    Host {
        /// The ineligible hosts to show to the user, each with its reason.
        refusals: Vec<HostRefusal>,
        /// Number of ineligible hosts that `refusals` omits.
        others: usize,
    },
    #[error("the VM's {} on {host}, which is not eligible: {reason}{}", count(.volumes), hint(.vm, .volumes, .reason, .backup))]
    Volume {
        vm: VmId,
        host: String,
        /// Empty if only its shares keep the VM there.
        volumes: Vec<VolumeName>,
        reason: RefusalReason,
        /// `apply` never sets this.
        #[serde(default, skip_serializing_if = "LastBackup::is_unknown")]
        backup: LastBackup,
    },
    /// `apply` never returns this.
    #[error("{reason}")]
    Blocked { reason: String, needs_operator: bool },
    #[error("the VM is waiting for lower-priority {} to stop and free capacity", names(.vms))]
    #[serde(rename = "room")]
    FreeCapacity {
        /// The lower-priority VMs that are being stopped.
        vms: Vec<VmId>,
    },
    #[error("the VM was preempted by higher-priority {by}; {then}")]
    Preempted {
        /// The higher-priority VM that preempted this one.
        by: VmId,
        /// The reason why the VM is still pending.
        then: Box<WaitingOn>,
    },
    /// The VM needs an address in the cluster network, and none is free. `apply` never returns this.
    #[error(
        "the range {range} has no free address for the VM; delete an unused VM, or choose a larger range with \
         `blixard cluster network enable --range CIDR`"
    )]
    Address { range: AddressRange },
    /// An operation reads or replaces the VM's images.
    #[error("waiting for {kind} {operation}")]
    Operation { operation: OperationId, kind: String },
    #[error("the VM failed {} and will be retried", blixard_model::text::count(.failures, "time"))]
    Backoff {
        /// How many times in a row the VM has failed.
        failures: u32,
        until: UnixMillis,
    },
    /// The VM failed too often, and is not retried until an operator starts or redeploys it.
    #[error("the VM failed {} in a row; to retry, run `blixard vm start` or deploy a new generation", blixard_model::text::count(.failures, "time"))]
    Operator {
        /// How many times in a row the VM has failed.
        failures: u32,
    },
}

/// A host that is not eligible for a VM.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{name}: {reason}")]
pub struct HostRefusal {
    pub name: String,
    pub reason: RefusalReason,
}

/// Why a host is not eligible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalReason {
    /// The node does not have the role `host`, so it runs no VMs.
    #[error("the node does not run VMs")]
    Role,
    #[error("the host is leaving the cluster")]
    Leaving,
    #[error("the host has not reported to the cluster yet")]
    NoSession,
    /// The host's heartbeats timed out, or an operator declared it lost.
    #[error("the host is lost")]
    Lost,
    /// The host accepts no new VMs, because it is cordoned or draining.
    #[error("the host accepts no new VMs")]
    Cordoned,
    /// Another host still runs VMs without a lease, so they would not stop in a network partition.
    #[error(
        "the host cannot accept VMs until {other} holds a lease (if this takes minutes, run \
         `blixard vm restart` for each VM there)"
    )]
    BesideUnfenced {
        /// The host that does not hold a lease yet.
        other: String,
    },
    /// VMs from before a recovery or restore may still run.
    #[error("the host cannot accept VMs until the leases from before the recovery or restore expire")]
    Quarantine,
    #[error("the host is {host}, but the VM is built for {vm}")]
    System {
        /// The host's Nix platform, such as `x86_64-linux`.
        host: String,
        /// The Nix platform that the VM is built for.
        vm: String,
    },
    #[error("the host has no usable KVM, which the VM requires")]
    Kvm,
    #[error("the host does not allow the hypervisor {hypervisor}")]
    Hypervisor { hypervisor: String },
    #[error("the host does not accept VMs of tenant {tenant}")]
    Tenant { tenant: String },
    #[error("the host does not match the constraint: {}", blixard_model::text::one_line(.constraint))]
    Constraint {
        /// The placement constraint as text. It is stored in the replicated state, so `Constraint`'s `Display` must not
        /// change.
        constraint: String,
    },
    #[error("{0}")]
    #[serde(rename = "room")]
    FreeCapacity(Shortage),
    #[error("the host does not have volume {volume}, which is on {host}")]
    VolumeElsewhere { volume: VolumeName, host: String },
    #[error("the host does not have the shared volume {volume}")]
    NotShared { volume: VolumeName },
    #[error("the host has no `host.ceph` in its configuration, which an RBD volume needs")]
    NoCeph,
    /// The host's configuration forbids sharing a directory that the VM needs.
    #[error("{0}")]
    Share(NoShare),
    #[error("{0}")]
    Device(NoDevice),
    #[error("the lost host {host} may still write to the VM's shared volume {volume}")]
    MayBeWritten {
        volume: VolumeName,
        /// The lost host that may still write to the shared volume.
        host: String,
    },
    #[error("the VM's volume {volume} is still being deleted")]
    VolumeGoing { volume: VolumeName },
    /// The host's daemon cannot read keys of the VM's spec. Only from state machine version 4.
    #[error("the host's version of Blixard is too old for the VM's settings: upgrade the host")]
    Outdated,
    /// The host has no interface for guests on the LAN. `apply` never returns this.
    #[error("the host has no interface for `network.mode = \"lan\"`: set `network.lan` in its blixardd.toml")]
    NoLan,
    /// `apply` never returns this.
    #[error("the host is not on the LAN {lan}: set `network.lans.{lan}` in its blixardd.toml")]
    NoNamedLan { lan: String },
    #[error("the VM has data in shared directories of {host}")]
    SharesElsewhere { host: String },
}

impl WaitingOn {
    pub(crate) fn operation(operation: &Operation) -> Self {
        Self::Operation { operation: operation.id, kind: operation.noun().to_owned() }
    }

    /// Whether the only reason that the VM is pending is that no host is eligible.
    pub(crate) fn is_for_a_host(&self) -> bool {
        match self {
            Self::Host { .. } | Self::Volume { .. } => true,
            Self::Preempted { then, .. } => then.is_for_a_host(),
            Self::FreeCapacity { .. }
            | Self::Address { .. }
            | Self::Operation { .. }
            | Self::Blocked { .. }
            | Self::Backoff { .. }
            | Self::Operator { .. } => false,
        }
    }
}

fn names(vms: &[VmId]) -> String {
    vms.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn count(volumes: &[VolumeName]) -> String {
    match volumes {
        [] => "writable shares are".to_owned(),
        [volume] => format!("volume {volume} is"),
        more => {
            let names: Vec<_> = more.iter().map(VolumeName::as_str).collect();
            format!("volumes {} are", names.join(", "))
        }
    }
}

/// A duration in its largest unit that is not too coarse, such as `26 hours`.
pub fn rough_age(ms: u64) -> String {
    let (number, unit) = match ms / 60_000 {
        0 => return "less than a minute".to_owned(),
        minutes @ ..120 => (minutes, "minute"),
        minutes @ ..2880 => (minutes / 60, "hour"),
        minutes => (minutes / 1440, "day"),
    };
    blixard_model::text::count(number, unit)
}

/// What the cluster knows of a VM's last backup.
pub fn backup_note(backup: &LastBackup) -> String {
    match backup {
        LastBackup::Unknown => "if it has a backup".to_owned(),
        LastBackup::AgeMs(ms) => format!("its last backup is {} old", rough_age(*ms)),
        LastBackup::OnlyOn(host) => format!("its backups are only on {host}"),
        LastBackup::LeftOn(host) => format!("its last backup is from before it left {host}"),
    }
}

/// The first advice for a lost volume.
pub fn restore_hint(vm: &VmId, backup: &LastBackup) -> String {
    match backup {
        LastBackup::OnlyOn(host) => {
            format!("get the disk of {host} back, which has the only backups of {vm}")
        }
        _ => format!("run `{}` ({})", restore_command(vm, backup), backup_note(backup)),
    }
}

pub fn restore_command(vm: &VmId, backup: &LastBackup) -> String {
    match backup {
        LastBackup::LeftOn(host) => format!("blixard backup restore {vm} --node {host}"),
        _ => format!("blixard backup restore {vm}"),
    }
}

/// The advice for a VM that is pinned to a host that may never return. It names each volume, because without a name
/// `volume forget` would abandon all volumes of the VM on every host.
fn hint(vm: &VmId, volumes: &[VolumeName], reason: &RefusalReason, backup: &LastBackup) -> String {
    let forget = |volume: &VolumeName| format!("`blixard volume forget {vm}:{volume}`");
    match reason {
        RefusalReason::VolumeGoing { volume } => {
            format!("; if that host does not return, run {} to stop waiting", forget(volume))
        }
        _ if volumes.is_empty() => format!(
            "; to start elsewhere without their files, run `blixard vm move {vm} --leave-directories`"
        ),
        RefusalReason::Lost | RefusalReason::NoSession | RefusalReason::Role => format!(
            "; if that host does not return, {}, or start without the data after {}",
            restore_hint(vm, backup),
            volumes.iter().map(forget).collect::<Vec<_>>().join(" and ")
        ),
        _ => String::new(),
    }
}

fn list(refusals: &[HostRefusal], others: usize) -> String {
    if refusals.is_empty() {
        return "the cluster has no nodes".to_owned();
    }
    let named = refusals.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    if others == 0 { named } else { format!("{named}; and {others} more") }
}
