//! Decides from the cluster's state whether a volume can be imported, and on which host. It performs no I/O.
//!
//! An imported disk waits on one host, and the scheduler does not know about it. So the import is accepted only if the
//! VM cannot start anywhere else: on another host it would get an empty volume.

use blixard_api::v1::{Node, NodeState, Role, Vm, VmStatus, Volume, VolumeState};
use blixard_model::definition::VolumeKind;
use blixard_model::{Definition, VolumeId};

use crate::error::{ErrorKind, Failure, Result};

/// The part of the cluster's state that a volume import depends on.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    /// The VM that owns the volume; `None` before its first deployment.
    pub(super) vm: Option<Vm>,
    pub(super) volumes: Vec<Volume>,
    pub(super) nodes: Vec<Node>,
}

/// The host and the volume that a disk is imported to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) node: String,
    /// The volume's size, if the VM is deployed.
    pub(super) size_mib: Option<u64>,
}

pub(super) fn find(cluster: &Cluster, id: &VolumeId, replace: bool) -> Result<Target> {
    let spec = cluster.vm.as_ref().map(|vm| crate::resources::spec::parse(&vm.spec)).transpose()?;
    let size_mib = spec.as_ref().map(|spec| size_in_spec(spec, id)).transpose()?;
    // The volume may have grown.
    let recorded = cluster.volumes.iter().filter(|volume| volume.volume == id.to_string());
    let size_mib = size_mib.map(|declared| recorded.map(|volume| volume.size_mib).fold(declared, u64::max));
    if let Some(vm) = &cluster.vm {
        check_stopped(vm, replace)?;
    }
    // All volumes of a VM are on one host, so any existing volume determines the host for the import.
    let mut pinning = vec![id.to_string()];
    let local = spec.iter().flat_map(|spec| spec.volumes_of(VolumeKind::Local));
    pinning.extend(local.map(|(name, _)| VolumeId { vm: id.vm.clone(), name }.to_string()));
    let is_pinning =
        |volume: &&Volume| pinning.contains(&volume.volume) && volume.state() != VolumeState::GivenUp;
    let node = match cluster.volumes.iter().find(is_pinning) {
        Some(volume) if volume.state() == VolumeState::Deleting => {
            let text = format!("volume {} is being deleted", volume.volume);
            return Err(refused(text, "retry when `blixard volume list` no longer shows it"));
        }
        Some(volume) => volume.node.clone(),
        None => only_host(&cluster.nodes, id)?,
    };
    Ok(Target { node, size_mib })
}

/// Fails if the VM would start on the disk with a generated value that may not have written it.
pub(super) fn check_secrets(cluster: &Cluster) -> Result {
    let Some((vm, secret)) = cluster.vm.as_ref().and_then(|vm| Some((&vm.vm, vm.data_secrets.first()?)))
    else {
        return Ok(());
    };
    let text = format!(
        "{vm} has the generated secret {secret}, and the disk may have been written with another value"
    );
    Err(refused(text, format!("set that value with `blixard secret set {secret}`"))
        .hint("if the disk is this VM's own, or does not depend on the secret, pass `--same-secrets`"))
}

fn refused(text: String, hint: impl Into<String>) -> Failure {
    Failure::refused(text).hint(hint)
}

fn size_in_spec(spec: &Definition, id: &VolumeId) -> Result<u64> {
    let local: Vec<String> = spec.volumes_of(VolumeKind::Local).map(|(name, _)| name.to_string()).collect();
    let hint = if local.is_empty() {
        "it has no local volumes; add one to its flake and deploy it".to_owned()
    } else {
        format!("its local volumes: {}", local.join(", "))
    };
    match spec.storage().find(|volume| volume.name == id.name.as_str()) {
        Some(volume) if volume.kind == VolumeKind::Local => Ok(volume.counted_mib()),
        Some(_) => Err(refused(format!("volume {id} is not local, and cannot be imported"), hint)),
        None => {
            Err(Failure::new(ErrorKind::NotFound, format!("{} has no volume {}", id.vm, id.name)).hint(hint))
        }
    }
}

fn check_stopped(vm: &Vm, replace: bool) -> Result {
    let name = &vm.vm;
    match vm.status() {
        VmStatus::Stopped | VmStatus::Succeeded | VmStatus::Pending | VmStatus::Failed => Ok(()),
        // Allow the import for a starting VM that has not run yet: a VM that fails for lack of its disk is `starting`
        // at every retry. Without `--replace`, the host refuses the import if that start has created the volume.
        VmStatus::Starting if !replace && vm.running_generation.is_none() => Ok(()),
        VmStatus::Deleting => Err(refused(format!("{name} is being deleted"), "retry when it is gone")),
        _ => Err(refused(
            format!("cannot import a disk while {name} is running"),
            format!("stop it first: `blixard vm stop {name}`"),
        )),
    }
}

/// Returns the only host that accepts new VMs, where a VM without existing volumes must be placed. Fails if there is
/// no such host, or several.
fn only_host(nodes: &[Node], id: &VolumeId) -> Result<String> {
    let is_open = |node: &&Node| {
        node.roles().any(|role| role == Role::Host)
            && matches!(node.state(), NodeState::Ready | NodeState::Joining)
    };
    let hosts: Vec<&str> = nodes.iter().filter(is_open).map(|node| node.name.as_str()).collect();
    match hosts.as_slice() {
        [host] => Ok((*host).to_owned()),
        [] => Err(refused("no host accepts new VMs".to_owned(), "`blixard node list` shows their states")),
        several => Err(refused(
            format!(
                "{} has no volume on a host yet, and could start on any of {}",
                id.vm,
                several.join(", ")
            ),
            "run `blixard node cordon` for the other hosts until it has started",
        )
        .hint(
            "or deploy it, stop it, and import with `--replace` on the host that `blixard volume list` shows",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, state: NodeState) -> Node {
        Node { name: name.to_owned(), roles: vec![Role::Host.into()], state: state.into(), ..Node::default() }
    }

    fn two_hosts() -> Cluster {
        Cluster {
            nodes: vec![host("n1", NodeState::Ready), host("n2", NodeState::Ready)],
            ..Cluster::default()
        }
    }

    /// `default/db`, whose volume `logs` is on n2.
    fn deployed(status: VmStatus, state: VolumeState) -> Cluster {
        let volume =
            |name, kind| serde_json::json!({ "name": name, "image": name, "sizeMib": 8, "kind": kind });
        let volumes = [volume("data", "local"), volume("logs", "local"), volume("tmp", "ephemeral")];
        let spec = serde_json::json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "volumes": volumes });
        let vm = Vm {
            vm: "default/db".to_owned(),
            status: status.into(),
            spec: spec.to_string(),
            ..Vm::default()
        };
        let (volume, node) = ("default/db:logs".to_owned(), "n2".to_owned());
        let volumes = vec![Volume { volume, node, state: state.into(), ..Volume::default() }];
        Cluster { vm: Some(vm), volumes, ..two_hosts() }
    }

    /// The host, or the first line of the error.
    fn outcome(cluster: &Cluster, volume: &str, replace: bool) -> String {
        let first_line = |failure: Failure| failure.render().lines().next().unwrap().to_owned();
        find(cluster, &volume.parse().unwrap(), replace).map_or_else(first_line, |target| target.node)
    }

    #[test]
    fn new_vm_needs_exactly_one_open_host() {
        let mut cluster = two_hosts();
        let ambiguous = "error: default/db has no volume on a host yet, and could start on any of n1, n2";
        assert_eq!(outcome(&cluster, "db:data", false), ambiguous);
        cluster.nodes[0] = host("n1", NodeState::Cordoned);
        assert_eq!(outcome(&cluster, "db:data", false), "n2");
        cluster.nodes[1].roles = vec![Role::Server.into()];
        assert_eq!(outcome(&cluster, "db:data", false), "error: no host accepts new VMs");
    }

    #[test]
    fn existing_volume_of_the_vm_decides_the_host() {
        let with = |state| outcome(&deployed(VmStatus::Stopped, state), "db:data", false);
        assert_eq!(with(VolumeState::Made), "n2");
        assert!(with(VolumeState::GivenUp).ends_with("could start on any of n1, n2"));
        assert_eq!(with(VolumeState::Deleting), "error: volume default/db:logs is being deleted");
    }

    #[test]
    fn generated_secret_needs_consent() {
        let mut cluster = deployed(VmStatus::Stopped, VolumeState::Made);
        assert!(check_secrets(&cluster).is_ok());
        cluster.vm.as_mut().unwrap().data_secrets = vec!["default/key".to_owned()];
        assert!(check_secrets(&cluster).is_err());
    }

    #[test]
    fn running_vm_is_refused() {
        let with = |status, replace| outcome(&deployed(status, VolumeState::Made), "db:data", replace);
        let running = "error: cannot import a disk while default/db is running";
        assert_eq!(with(VmStatus::Healthy, false), running);
        assert_eq!(with(VmStatus::Starting, true), running);
        assert_eq!(with(VmStatus::Starting, false), "n2");
        assert_eq!(with(VmStatus::Failed, true), "n2");
    }

    #[test]
    fn only_local_volumes_of_the_spec_are_accepted() {
        let cluster = deployed(VmStatus::Stopped, VolumeState::Made);
        assert_eq!(outcome(&cluster, "db:dta", false), "error: default/db has no volume dta");
        assert!(outcome(&cluster, "db:tmp", false).ends_with("is not local, and cannot be imported"));
    }
}
