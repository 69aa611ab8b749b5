//! Plans a rehearsal: a temporary VM that runs a generation on a copy of real data, and reaches nothing.

use blixard_model::definition::{
    Check, CheckTarget, Identity, InterfaceKind, Placement, ShareProtocol, VolumeKind,
};
use blixard_model::{Definition, NodeId, Settings, VmId};

use crate::data::state::{CopySource, Operation, OperationKind, OperationPhase};
use crate::model::command::{Download, VmDefinition};
use crate::model::rejection::{DataRejection as Refused, Rejection};
use crate::model::{ClusterState, Usage, Vm};
use crate::scheduler::rules::host::{self, HostRequirement};

/// An operation, and the definition of its temporary VM.
pub(crate) struct Rehearsal {
    pub(crate) operation: Operation,
    pub(crate) clone: Option<VmDefinition>,
}

impl ClusterState {
    /// Checks that the rehearsal of a new generation could begin now.
    pub fn check_rehearsal(&self, definition: &VmDefinition) -> Result<(), Rejection> {
        self.plan_rehearsal(definition).map(drop)
    }

    /// Rehearses a new generation on the VM's current data.
    pub(crate) fn plan_rehearsal(&self, definition: &VmDefinition) -> Result<Rehearsal, Rejection> {
        let id = &definition.vm;
        self.check_idle(id)?;
        self.check_volumes(std::slice::from_ref(definition))?;
        let kind = OperationKind::Rehearsal { clone: None };
        let is_used = |name: &blixard_model::VolumeName| {
            definition.spec.volumes_of(VolumeKind::Local).any(|(used, _)| used == *name)
        };
        let operation = match self.plan_capture(id, kind.clone(), is_used) {
            Err(Rejection::UnknownVm { .. } | Rejection::Data(Refused::NoVolumes { .. })) => Operation {
                phase: OperationPhase::Booting,
                ..self.new_operation(id, kind, CopySource::Stopped)
            },
            planned => planned?,
        };
        self.with_clone(operation, definition)
    }

    /// Restores a backup, and boots the VM's current generation on it if that is possible.
    pub(crate) fn plan_verification(&self, id: &VmId, download: &Download) -> Result<Rehearsal, Rejection> {
        self.check_download(id, download)?;
        self.data_host(id, download.node)?;
        let operation = self.operation_on_backup(id, OperationKind::Rehearsal { clone: None }, download)?;
        let generation = self.vms.get(id).and_then(Vm::target_generation);
        let definition = generation.and_then(|generation| self.definition_of(id, generation).ok());
        let obstacle = match &definition {
            None => format!("VM {id} is not deployed"),
            Some(definition) => match isolate(id, &definition.spec) {
                Ok(_) => {
                    let volumes = self.restored_images(id, download.node, &operation.volumes)?;
                    return self.with_clone(Operation { volumes, ..operation }, definition);
                }
                Err(resource) => format!("VM {id} has {resource}"),
            },
        };
        let warning = Some(format!("the backup was restored, but not booted: {obstacle}"));
        Ok(Rehearsal { operation: Operation { warning, ..operation }, clone: None })
    }

    fn with_clone(
        &self,
        mut operation: Operation,
        definition: &VmDefinition,
    ) -> Result<Rehearsal, Rejection> {
        let id = &definition.vm;
        let mut spec = isolate(id, &definition.spec)
            .map_err(|resource| Refused::NotIsolable { vm: id.clone(), resource: resource.to_owned() })?;
        // The temporary VM has no domains, but its application may expect one.
        if let Some(routes) = self.ingress.routes.get(self.workload_of(id)) {
            for check in &mut spec.health.checks {
                check.target.default_host(|port| Self::host_name_of(routes, &definition.spec, port));
            }
        }
        let clone: VmId = format!("{}/rehearsal-{}", id.tenant(), operation.id)
            .parse()
            .map_err(|_| Refused::CloneExists { vm: id.clone() })?;
        if self.vms.contains_key(&clone) || self.images_of(&clone).next().is_some() {
            return Err(Refused::CloneExists { vm: clone }.into());
        }
        if spec.health.checks.len() < definition.spec.health.checks.len() {
            operation.warning =
                Some("checks that name an address were not run; name a port instead".to_owned());
        }
        for (name, wanted) in spec.volumes_of(VolumeKind::Local) {
            if let Some(image) = operation.volumes.get_mut(&name) {
                image.size_mib = image.size_mib.max(wanted.counted_mib());
            }
        }
        let clone = VmDefinition { vm: clone, spec, ..definition.clone() };
        if let Some(node) = operation.node {
            self.check_clone_fits(&operation, &clone, node)?;
        }
        operation.kind = OperationKind::Rehearsal { clone: Some(clone.vm.clone()) };
        Ok(Rehearsal { operation, clone: Some(clone) })
    }

    /// The temporary VM can run only beside its copy, so a lack of capacity is reported before the copy is made.
    fn check_clone_fits(
        &self,
        operation: &Operation,
        clone: &VmDefinition,
        node: NodeId,
    ) -> Result<(), Rejection> {
        let host = self.data_host(&operation.vm, node)?;
        let fits = host::admits(host)
            .and_then(|()| host::meets(host, &HostRequirement::of(&clone.system, &clone.spec)));
        let vm = operation.vm.clone();
        let name = host.name.clone();
        fits.map_err(|reason| Refused::Host { vm, node: name, reason: Box::new(reason) })?;
        let needs = self
            .needs(&clone.vm, &clone.spec)
            .at_least(Usage { disk_mib: operation.size_mib(), ..Usage::default() });
        let capacity = host.session.as_ref().map(|session| session.facts.capacity());
        let fits = capacity.map_or(Ok(()), |capacity| capacity.fits(self.usage(node), needs));
        fits.map_err(|shortage| self.no_room(&clone.vm, node, shortage))
    }
}

/// A check with an IP address would reach the real VM.
fn reaches_clone(check: &Check) -> bool {
    match &check.target {
        CheckTarget::Tcp { address } | CheckTarget::Http { address, .. } => address.starts_with(':'),
        CheckTarget::Command { .. } => true,
    }
}

/// The settings of the temporary VM of a VM with this definition: only the options of its remaining checks.
pub(crate) fn clone_settings(spec: &Definition, settings: &Settings) -> Settings {
    let mut health = spec.health.with_options(&settings.check_options);
    health.checks.retain(reaches_clone);
    Settings { check_options: health.check_options(), ..Settings::default() }
}

/// The spec of the temporary VM, or the resource that prevents one. The runner is the same, so a resource on its command
/// line cannot be left out.
fn isolate(id: &VmId, spec: &Definition) -> Result<Definition, &'static str> {
    let has_tap = spec.interfaces.iter().any(|interface| interface.kind != InterfaceKind::User);
    let has_9p_state = spec.shares.iter().any(|share| {
        share.protocol == ShareProtocol::NineP
            && share.backing().is_in_place()
            && spec.volume_of(share).is_some()
    });
    let obstacles = [
        (has_tap, "its own tap interface"),
        (spec.volumes_of(VolumeKind::Shared).next().is_some(), "a shared volume"),
        (spec.volumes_of(VolumeKind::Rbd).next().is_some(), "an RBD volume"),
        (spec.host_images().next().is_some(), "an image at an absolute path"),
        (has_9p_state, "state on a 9p share"),
        (!spec.devices.is_empty(), "a PCI device"),
        (spec.vsock_cid.is_some(), "a `vsockCid`"),
    ];
    if let Some((_, resource)) = obstacles.into_iter().find(|(is_used, _)| *is_used) {
        return Err(resource);
    }
    let mut spec = spec.clone();
    spec.isolated = true;
    spec.schedule = None;
    // The real VM has claimed its MAC addresses.
    spec.clear_labels_and_lan_macs();
    spec.placement = Placement { constraints: spec.placement.constraints, ..Placement::default() };
    spec.health.checks.retain(reaches_clone);
    for port in spec.ports.values_mut() {
        port.publish = None;
    }
    for (index, share) in
        spec.shares.clone().iter().enumerate().filter(|(_, share)| share.backing().is_in_place())
    {
        // The copy of a share that holds state becomes a relative share.
        if let Some(source) = spec.volume_of(share).map(|volume| format!("copy-of-{}", volume.name)) {
            spec.move_share(index, &source);
        } else if let Some(share) = spec.shares.get_mut(index) {
            share.read_only = true;
        }
    }
    if let Some(identity) = &mut spec.identity {
        *identity = Identity {
            host_name: Some(identity.host_name_of(id)),
            machine_id: Some(identity.machine_id_of(id)),
        };
    }
    Ok(spec)
}
