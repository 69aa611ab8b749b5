//! Converts the messages between a host and the leader: heartbeats, the replies to them (grants), and VM status
//! reports.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::fencing::assignment::{
    Assignment, AssignmentSet, Attachment, Intent, RunIntent, StandbyCopy, Unreadable, VolumeInstance,
    WantedClosure,
};
use blixard_core::fencing::grant::{Grant, GrantContent, Heartbeat, HostTimings, RunningVm};
use blixard_core::model::{Creation, NodeFacts, VmReport};
use blixard_model::{
    DaemonId, DeploymentId, Epoch, GenerationNumber, Incarnation, NodeId, Revision, StoredDefinition, VmId,
    VolumeName, legacy,
};

use super::diagnosis::{expectations_from, expectations_to};
use super::{
    ConvertError, Encoding, closure_from, closure_to, decode_json, encode_json, facts_from, facts_to,
    legacy_spec_from, parse, random_id, report_from, report_to, vm_id, volume_name,
};
use crate::v1::{self, assignment, grant};

/// The gRPC status code with which a server permanently rejects a daemon that a newer daemon on the same node has
/// replaced.
pub const SESSION_TAKEN: tonic::Code = tonic::Code::AlreadyExists;

/// The first message of a host's stream to the leader, which identifies the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The host's node ID.
    pub node: NodeId,
    /// Identifies this run of the host's daemon.
    pub daemon: DaemonId,
    /// The kernel's boot ID, which changes when the machine reboots.
    pub boot: String,
    /// The host's hardware, software and policy.
    pub facts: NodeFacts,
}

/// A host's report about one VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostReport {
    /// The report's sequence number. It counts all reports of one daemon, across reconnections.
    pub sequence: u64,
    /// The VM that the report is about.
    pub vm: VmId,
    /// The placement's epoch: a number that grows each time the VM is placed on a host.
    pub epoch: Epoch,
    /// The VM status that the host reports.
    pub report: VmReport,
}

/// Converts the first message of a host's stream to protobuf.
pub fn encode_hello(hello: &Hello) -> v1::Hello {
    v1::Hello {
        node: hello.node.0,
        daemon_id: bytes::Bytes::copy_from_slice(&hello.daemon.0),
        boot_id: hello.boot.clone(),
        facts: Some(facts_to(&hello.facts)),
    }
}

/// Decodes the first message of a host's stream, which identifies the host.
pub fn decode_hello(hello: v1::Hello) -> Result<Hello, ConvertError> {
    Ok(Hello {
        node: NodeId(hello.node),
        daemon: DaemonId(random_id("daemon_id", &hello.daemon_id)?),
        boot: hello.boot_id,
        facts: facts_from(hello.facts)?,
    })
}

/// Encodes a host's heartbeat. The sender is omitted, because the first message of the stream identifies it.
pub fn encode_heartbeat(heartbeat: &Heartbeat) -> v1::Heartbeat {
    let running = |vm: &RunningVm| v1::RunningVm {
        vm: vm.vm.to_string(),
        epoch: vm.epoch.0,
        generation: vm.generation.0,
    };
    let held = |(incarnation, revision): (Incarnation, Revision)| v1::HeldSet {
        incarnation: incarnation.0,
        revision: revision.0,
    };
    v1::Heartbeat {
        n: heartbeat.n,
        running: heartbeat.running.iter().map(running).collect(),
        holds: heartbeat.holds.map(held),
        fenced_by: heartbeat.fenced_by.map(|revision| revision.0),
        stopping: heartbeat.stopping,
        voids_earlier: heartbeat.voids_earlier,
    }
}

/// Decodes a heartbeat from the host that sent `hello`.
pub fn decode_heartbeat(hello: &Hello, heartbeat: v1::Heartbeat) -> Result<Heartbeat, ConvertError> {
    let running = |vm: v1::RunningVm| {
        let (epoch, generation) = (Epoch(vm.epoch), GenerationNumber(vm.generation));
        Ok(RunningVm { vm: vm_id(&vm.vm)?, epoch, generation })
    };
    Ok(Heartbeat {
        node: hello.node,
        boot: hello.boot.clone(),
        daemon: hello.daemon,
        n: heartbeat.n,
        running: heartbeat.running.into_iter().map(running).collect::<Result<_, ConvertError>>()?,
        holds: heartbeat.holds.map(|held| (Incarnation(held.incarnation), Revision(held.revision))),
        fenced_by: heartbeat.fenced_by.map(Revision),
        stopping: heartbeat.stopping,
        voids_earlier: heartbeat.voids_earlier,
    })
}

/// Encodes a grant, the leader's reply to a host's heartbeat.
pub fn encode_grant(grant: &Grant, encoding: Encoding) -> Result<v1::Grant, ConvertError> {
    let content = match &grant.content {
        GrantContent::Whole(set) => grant::Content::Whole(set_to(set, encoding)?),
        GrantContent::Unchanged => grant::Content::Unchanged(grant::Unchanged {}),
    };
    Ok(v1::Grant {
        n: grant.n,
        term: grant.term,
        incarnation: grant.incarnation.0,
        revision: grant.revision.0,
        lease_ms: grant.lease_ms,
        heartbeat_ms: Some(grant.pace.heartbeat_ms),
        grace_ms: Some(grant.pace.grace_ms),
        restart_lease_ms: grant.pace.restart_lease_ms,
        recorded: Vec::new(),
        content: Some(content),
    })
}

/// Decodes a grant, the leader's reply to a host's heartbeat.
pub fn decode_grant(grant: v1::Grant) -> Result<Grant, ConvertError> {
    let content = match grant.content.ok_or_else(|| ConvertError::missing("content"))? {
        grant::Content::Whole(set) => GrantContent::Whole(set_from(set)?),
        grant::Content::Unchanged(_) => GrantContent::Unchanged,
    };
    let usual = HostTimings::default();
    let pace = HostTimings {
        heartbeat_ms: grant.heartbeat_ms.unwrap_or(usual.heartbeat_ms),
        grace_ms: grant.grace_ms.unwrap_or(usual.grace_ms),
        restart_lease_ms: grant.restart_lease_ms,
    };
    Ok(Grant {
        n: grant.n,
        term: grant.term,
        incarnation: Incarnation(grant.incarnation),
        revision: Revision(grant.revision),
        lease_ms: grant.lease_ms,
        pace,
        content,
    })
}

fn set_to(set: &AssignmentSet, encoding: Encoding) -> Result<v1::AssignmentSet, ConvertError> {
    let retained = |(vm, generations): (&VmId, &BTreeSet<GenerationNumber>)| v1::Retained {
        vm: vm.to_string(),
        generations: generations.iter().map(|generation| generation.0).collect(),
    };
    let discarded = |(vm, epoch): (&VmId, &Epoch)| v1::Discarded { vm: vm.to_string(), epoch: epoch.0 };
    let deleted = |(vm, volumes): (&VmId, &BTreeMap<VolumeName, Epoch>)| {
        let vm = vm.to_string();
        let volume = |(name, epoch): (&VolumeName, &Epoch)| v1::DeletedVolume {
            vm: vm.clone(),
            name: name.to_string(),
            epoch: epoch.0,
        };
        volumes.iter().map(volume).collect::<Vec<_>>()
    };
    let deployment = |(vm, id): (&VmId, &DeploymentId)| v1::VmDeployment {
        vm: vm.to_string(),
        deployment_id: bytes::Bytes::copy_from_slice(&id.0),
    };
    let named = |entry: (&VmId, &Assignment)| {
        let instance_of = set.names.get(entry.0).map_or_default(ToString::to_string);
        assignment_to(entry, encoding).map(|assignment| v1::Assignment { instance_of, ..assignment })
    };
    Ok(v1::AssignmentSet {
        assignments: set.assignments.iter().map(named).collect::<Result<_, _>>()?,
        retained: set.retained.iter().map(retained).collect(),
        discarded: set.discarded.iter().map(discarded).collect(),
        deleted_volumes: set.deleted_volumes.iter().flat_map(deleted).collect(),
        copies: set.copies.iter().map(copy_to).collect(),
        deployments: set.deployments.iter().map(deployment).collect(),
        data: super::data::json_to(&set.data),
    })
}

fn assignment_to(
    (vm, assignment): (&VmId, &Assignment),
    encoding: Encoding,
) -> Result<v1::Assignment, ConvertError> {
    let intent = match &assignment.intent {
        Intent::Run(run) => Some(assignment::Intent::Run(run_to(run, encoding)?)),
        Intent::Receive(run) => Some(assignment::Intent::Receive(run_to(run, encoding)?)),
        Intent::Stop => Some(assignment::Intent::Stop(assignment::Stop { force: false })),
        Intent::Kill => Some(assignment::Intent::Stop(assignment::Stop { force: true })),
        Intent::Unreadable(_) => None,
    };
    Ok(v1::Assignment { instance_of: String::new(), vm: vm.to_string(), epoch: assignment.epoch.0, intent })
}

fn run_to(run: &RunIntent, encoding: Encoding) -> Result<assignment::Run, ConvertError> {
    let mut message = assignment::Run {
        generation: run.generation.0,
        closure: Some(closure_to(&run.closure)),
        sources: run.sources.iter().map(|node| node.0).collect(),
        volumes: run.volumes.iter().map(held_to).collect(),
        network: attachment_to(run.network),
        continues: run.continues.map(|generation| generation.0),
        expectations: run.expectations.as_ref().map(expectations_to),
        ..assignment::Run::default()
    };
    match encoding {
        Encoding::Legacy => message.spec = legacy::Spec::with_orders(&run.spec, &run.orders).to_json(),
        Encoding::Current => {
            message.definition = encode_json("definition", &StoredDefinition::from(&run.spec))?;
            message.orders = encode_json("orders", &run.orders)?;
        }
    }
    Ok(message)
}

fn copy_to((vm, copy): (&VmId, &StandbyCopy)) -> v1::KeptCopy {
    let wanted = |wanted: &WantedClosure| v1::kept_copy::Wanted {
        generation: wanted.generation.0,
        closure: Some(closure_to(&wanted.closure)),
        sources: wanted.sources.iter().map(|node| node.0).collect(),
    };
    v1::KeptCopy {
        vm: vm.to_string(),
        epoch: copy.epoch.0,
        generations: copy.retained.iter().map(|generation| generation.0).collect(),
        lacks: copy.lacks.as_deref().map(wanted),
    }
}

fn copy_from(copy: v1::KeptCopy) -> Result<(VmId, StandbyCopy), ConvertError> {
    let wanted = |wanted: v1::kept_copy::Wanted| {
        let sources = wanted.sources.into_iter().map(NodeId).collect();
        let (generation, closure) = (GenerationNumber(wanted.generation), closure_from(wanted.closure)?);
        Ok::<_, ConvertError>(Box::new(WantedClosure { generation, closure, sources }))
    };
    let retained = copy.generations.into_iter().map(GenerationNumber).collect();
    // Ignore a closure to prefetch that cannot be decoded. Its VM runs on another host and is not affected.
    let lacks = copy.lacks.and_then(|lacks| wanted(lacks).ok());
    Ok((vm_id(&copy.vm)?, StandbyCopy { epoch: Epoch(copy.epoch), retained, lacks }))
}

fn held_to((name, instance): (&VolumeName, &VolumeInstance)) -> v1::HeldVolume {
    v1::HeldVolume {
        name: name.to_string(),
        epoch: instance.epoch.0,
        made: instance.made == Creation::Created,
        rbd_image: instance.rbd.clone().unwrap_or_default(),
    }
}

fn held_from(held: &v1::HeldVolume) -> Result<(VolumeName, VolumeInstance), ConvertError> {
    let made = if held.made { Creation::Created } else { Creation::Reserved };
    let rbd = Some(held.rbd_image.clone()).filter(|image| !image.is_empty());
    Ok((volume_name(&held.name)?, VolumeInstance { epoch: Epoch(held.epoch), made, rbd }))
}

fn set_from(set: v1::AssignmentSet) -> Result<AssignmentSet, ConvertError> {
    let retained = |kept: v1::Retained| {
        Ok((vm_id(&kept.vm)?, kept.generations.into_iter().map(GenerationNumber).collect()))
    };
    let discarded = |gone: v1::Discarded| Ok((vm_id(&gone.vm)?, Epoch(gone.epoch)));
    let mut deleted_volumes = BTreeMap::<VmId, BTreeMap<VolumeName, Epoch>>::new();
    for gone in set.deleted_volumes {
        let of_vm = deleted_volumes.entry(vm_id(&gone.vm)?).or_default();
        of_vm.insert(volume_name(&gone.name)?, Epoch(gone.epoch));
    }
    // An invalid trace ID is ignored, because rejecting the grant would cost the host its lease.
    let deployment = |entry: &v1::VmDeployment| {
        Some((vm_id(&entry.vm).ok()?, DeploymentId(random_id("deployment_id", &entry.deployment_id).ok()?)))
    };
    let name = |entry: &v1::Assignment| Some((vm_id(&entry.vm).ok()?, vm_id(&entry.instance_of).ok()?));
    let named = set.assignments.iter().filter(|entry| !entry.instance_of.is_empty());
    Ok(AssignmentSet {
        names: named.filter_map(name).collect(),
        deployments: set.deployments.iter().filter_map(deployment).collect(),
        data: Box::new(super::data::orders_from(&set.data)),
        deleted_volumes,
        copies: set.copies.into_iter().map(copy_from).collect::<Result<_, _>>()?,
        assignments: set.assignments.into_iter().map(assignment_from).collect::<Result<_, _>>()?,
        retained: set.retained.into_iter().map(retained).collect::<Result<_, ConvertError>>()?,
        discarded: set.discarded.into_iter().map(discarded).collect::<Result<_, ConvertError>>()?,
    })
}

/// Decodes the leader's instruction for one VM. An instruction from a newer server may be unreadable, and that must
/// affect only this VM: a host that rejected the whole heartbeat reply would lose its lease and all its VMs. The VM
/// name must be readable, or the host would stop the VM as unassigned.
fn assignment_from(assignment: v1::Assignment) -> Result<(VmId, Assignment), ConvertError> {
    let vm = vm_id(&assignment.vm)?;
    let unreadable = |generation, error: &ConvertError| {
        Intent::Unreadable(Unreadable { generation, reason: error.to_string() })
    };
    let decode = |run: assignment::Run, intent: fn(Box<RunIntent>) -> Intent| {
        let generation = GenerationNumber(run.generation);
        run_from(run).map_or_else(|error| unreadable(Some(generation), &error), |run| intent(Box::new(run)))
    };
    let intent = match assignment.intent {
        Some(assignment::Intent::Run(run)) => decode(run, Intent::Run),
        Some(assignment::Intent::Receive(run)) => decode(run, Intent::Receive),
        Some(assignment::Intent::Stop(stop)) if stop.force => Intent::Kill,
        Some(assignment::Intent::Stop(_)) => Intent::Stop,
        // Protobuf decodes an unknown variant as `None`.
        None => unreadable(None, &ConvertError::missing("intent")),
    };
    Ok((vm, Assignment { epoch: Epoch(assignment.epoch), intent }))
}

fn run_from(run: assignment::Run) -> Result<RunIntent, ConvertError> {
    let (spec, orders) = if run.definition.is_empty() {
        let mut spec = legacy_spec_from(&run.spec)?;
        let orders = legacy::labels::take_orders(&mut spec.labels);
        (spec, orders)
    } else {
        let stored: StoredDefinition = decode_json("definition", &run.definition)?;
        let spec = stored.validated().map_err(|error| ConvertError::of("definition", &error))?;
        (spec, decode_json("orders", &run.orders)?)
    };
    Ok(RunIntent {
        generation: GenerationNumber(run.generation),
        closure: closure_from(run.closure)?,
        spec,
        orders,
        sources: run.sources.into_iter().map(NodeId).collect(),
        volumes: run.volumes.iter().map(held_from).collect::<Result<_, _>>()?,
        network: run.network.map(attachment_from).transpose()?.unwrap_or_default(),
        continues: run.continues.map(GenerationNumber),
        expectations: run.expectations.map(expectations_from).transpose()?,
    })
}

fn attachment_to(attachment: Attachment) -> Option<assignment::run::Network> {
    use assignment::run::Network;
    match attachment {
        Attachment::None => None,
        Attachment::Cluster { address, range } => Some(Network::Cluster(assignment::ClusterAddress {
            address: address.into(),
            range: range.to_string(),
        })),
        Attachment::Lan { mac } => Some(Network::LanMac(bytes::Bytes::copy_from_slice(&mac))),
    }
}

fn attachment_from(network: assignment::run::Network) -> Result<Attachment, ConvertError> {
    Ok(match network {
        assignment::run::Network::Cluster(cluster) => {
            Attachment::Cluster { address: cluster.address.into(), range: parse("range", &cluster.range)? }
        }
        assignment::run::Network::LanMac(mac) => Attachment::Lan {
            mac: mac.as_ref().try_into().map_err(|_| ConvertError::of("lan_mac", "expected 6 bytes"))?,
        },
    })
}

/// Converts a host's status report about a VM to protobuf.
pub fn encode_host_report(report: &HostReport) -> v1::Report {
    v1::Report {
        sequence: report.sequence,
        vm: report.vm.to_string(),
        epoch: report.epoch.0,
        report: Some(report_to(&report.report)),
    }
}

/// Decodes a host's status report about a VM.
pub fn decode_host_report(report: v1::Report) -> Result<HostReport, ConvertError> {
    Ok(HostReport {
        sequence: report.sequence,
        vm: vm_id(&report.vm)?,
        epoch: Epoch(report.epoch),
        report: report_from(report.report)?,
    })
}

#[cfg(test)]
mod tests;
