//! The settings of generations, and the settings in force. See docs/design/undo.md.

use std::sync::LazyLock;

use blixard_model::definition::{CheckOptions, Protocol};
use blixard_model::settings::Rollout;
use blixard_model::{Definition, GenerationNumber, Settings, VmId};

use crate::model::{ClusterState, Feature, Generation, Vm};

static DEFAULT: LazyLock<Settings> = LazyLock::new(Settings::default);

impl Generation {
    /// The name under which this generation of the VM `id` was built. The builder's GC root has that name.
    pub fn built_as<'a>(&'a self, id: &'a VmId) -> &'a VmId {
        self.former.as_ref().map_or(id, |former| &former.vm)
    }

    pub(crate) fn has_same_definition(&self, other: &Self) -> bool {
        self.closure == other.closure && self.spec == other.spec && self.settings == other.settings
    }
}

impl Vm {
    /// Whether the VM has been healthy under its present name.
    pub(crate) fn has_been_healthy(&self) -> bool {
        self.generations.iter().any(|(number, generation)| {
            (generation.former.is_none() || *number == self.target) && generation.was_healthy()
        })
    }
}

impl ClusterState {
    /// Before version 12, every generation has the defaults.
    pub fn settings_of(&self, generation: &Generation) -> &Settings {
        generation.settings.and_then(|digest| self.settings.get(&digest)).unwrap_or(&DEFAULT)
    }

    /// The settings that the cluster applies to a VM now, apart from further guards.
    pub fn settings_in_force(&self, id: &VmId) -> Settings {
        let workload = self.workload_of(id);
        let mut data = self.data.settings.get(id).cloned().unwrap_or_default();
        data.http = self.ingress.http.get(workload).cloned().unwrap_or_default();
        let rollout = Rollout {
            replicas: None,
            protection: self.data.protected.get(id).map_or_default(|protected| protected.settings.clone()),
            routes: self.ingress.routes.get(workload).cloned().unwrap_or_default(),
            ..self.rollouts.settings.get(workload).cloned().unwrap_or_default()
        };
        Settings {
            rollout,
            data,
            guarded_paths: self.ingress.guarded_paths.get(workload).cloned().unwrap_or_default(),
            check_options: self.vms.get(id).map_or_default(|vm| self.check_options(vm, vm.target).clone()),
        }
    }

    /// The options of a generation's HTTP checks.
    pub fn check_options(&self, vm: &Vm, number: GenerationNumber) -> &CheckOptions {
        let settings =
            vm.generations.get(&number).map_or(&*DEFAULT, |generation| self.settings_of(generation));
        &settings.check_options
    }

    /// Whether two generations differ at most in settings that their host does not receive.
    pub(crate) fn is_same_guest(&self, vm: &Vm, first: GenerationNumber, second: GenerationNumber) -> bool {
        let guest = |number| {
            let generation = vm.generations.get(&number)?;
            Some((&generation.closure, generation.spec, generation.secrets_at))
        };
        self.has(Feature::SettingsHistory)
            && guest(first).is_some()
            && guest(first) == guest(second)
            && self.check_options(vm, first) == self.check_options(vm, second)
    }

    /// The port on which a guest with this spec gets the requests for a port name of its workload. While a deployment
    /// renames a port, the generations that it replaces serve it under its number.
    pub(crate) fn served_port(&self, workload: &VmId, spec: &Definition, name: &str) -> Option<u16> {
        let number = |spec: &Definition| {
            spec.ports.get(name).filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port)
        };
        number(spec).or_else(|| {
            let mut generations =
                self.vms_of_workload(workload).flat_map(|(_, vm)| vm.generations.values().rev());
            let renamed = generations.find_map(|generation| number(self.specs.get(&generation.spec)?))?;
            spec.ports.values().any(|port| port.port == renamed).then_some(renamed)
        })
    }

    /// Whether the VM's latest deployment has failed, or has sent the VM back.
    pub(crate) fn has_gone_back(&self, id: &VmId) -> bool {
        self.vms.get(id).is_some_and(|vm| vm.rollback.is_some())
            || self
                .latest_step(id)
                .is_some_and(|(_, record, _)| record.kind.is_rollback() || record.failure.is_some())
    }
}
