//! Validates the VMs that a flake evaluated to: names, specs, and features that this version supports.
//!
//! All problems of all VMs are reported together, before they are built.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use blixard_model::definition::{
    Claim, Hypervisor, Interface, InterfaceKind, Share, ShareProtocol, UpdateStrategy,
};
use blixard_model::legacy::labels;
use blixard_model::{Definition, NameError, SpecError, StorePath, VmId, VmName};
use serde_json::Value;

use crate::deploy::microvm_nix::{self, AdoptedItems};
use crate::model::second_name;
use crate::network::plan::{LINK_PREFIX, TUNNEL_LINK};
use crate::ports::nix::{EvaluatedVm, FlakeOutput};
use crate::rollout::rules::split_replica;
use crate::vm::rules::claims::may_share;

/// Maximum size of a spec's JSON. A host receives the specs of all its VMs in one message, and at this size 2,000 specs
/// fit into the largest message that it accepts.
pub const SPEC_MAX_BYTES: usize = 32 << 10;

/// Directories that `ProtectHome=` and `PrivateTmp=` hide from every hypervisor.
pub const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// A VM with a valid definition. It is not built yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidatedVm {
    pub vm: VmId,
    /// The Nix derivation of the runner, the package that starts the VM.
    pub drv: StorePath,
    /// The store path of the runner, the package that starts the VM.
    pub out: StorePath,
    /// The Nix platform that the VM is built for, such as `x86_64-linux`.
    pub system: String,
    /// The replicas of a group share it.
    pub definition: Arc<Definition>,
    /// The spec to store: that of the definition, which later stages adapt to the cluster.
    pub spec: Definition,
}

/// Why a VM cannot be deployed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", self.location())]
pub struct ValidationError {
    /// The flake output that defines the VM.
    pub output: FlakeOutput,
    /// The VM's attribute name in its flake output, or in the `microvm.vms` of the configuration that declares it.
    pub attribute: String,
    /// The `nixosConfigurations` entry that declares the VM in its `microvm.vms`, if any.
    pub host: Option<String>,
    /// The resource that another VM of the flake has, if that is the problem.
    pub claim: Option<Claim>,
    pub problem: ValidationProblem,
}

impl ValidationError {
    /// The documentation file that explains this validation problem.
    pub const fn hint(&self) -> &'static str {
        match self.problem {
            ValidationProblem::MicrovmOption(_) => {
                "docs/manual/plain-microvm-nix.md explains how to migrate a microvm.nix guest"
            }
            ValidationProblem::SameVm { .. } => "rename one of them, or give it another tenant",
            ValidationProblem::Claimed { .. } => {
                "change it in one of the two VMs; docs/manual/plain-microvm-nix.md says when VMs on different hosts may \
                 have equal taps, CIDs and MAC addresses"
            }
            _ => {
                "with the guest module, the keys of `blixard` are the options of `blixard.vm`, in docs/reference/options-guest.md; \
                  without it, see docs/reference/spec-v1.schema.json"
            }
        }
    }

    fn location(&self) -> String {
        let parent = parent_of(self.output, self.host.as_deref());
        // The problem's message already quotes the VM's attribute name.
        if self.output == FlakeOutput::Configurations && matches!(self.problem, ValidationProblem::Name(_)) {
            return parent;
        }
        format!("{parent}.{}", attribute_source(&self.attribute))
    }
}

/// The path of the flake's attribute set that contains a VM, for error messages.
fn parent_of(output: FlakeOutput, host: Option<&str>) -> String {
    match host {
        Some(host) => format!("{}.{}: microvm.vms", output.name(), attribute_source(host)),
        None => output.name().to_owned(),
    }
}

/// Prefixes a spec error with its key as written in the flake. A problem with the whole spec has no key.
fn of_spec(error: &SpecError) -> String {
    match error.key.as_str() {
        "spec" => format!("blixard: {}", error.problem),
        key => format!("blixard.{}: {}", blixard_model::text::one_line(key), error.problem),
    }
}

/// Formats an attribute name as Nix source on one line, quoted unless it is a plain identifier.
fn attribute_source(attribute: &str) -> String {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"_-'".contains(&byte);
    let starts = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_';
    if attribute.bytes().all(is_part) && attribute.as_bytes().first().is_some_and(starts) {
        attribute.to_owned()
    } else {
        format!("{attribute:?}").replace('$', "\\$")
    }
}

/// A problem with the definition of a VM.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValidationProblem {
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("the derivation has no `blixard` attribute, so it is not a Blixard VM")]
    NoSpec,
    #[error("{}", of_spec(.0))]
    Spec(#[from] SpecError),
    /// A valid setting that this version does not implement. Ignoring it would run a different VM from the one
    /// described.
    #[error("blixard.{key}: {what} are not supported by this version")]
    Unsupported {
        key: &'static str,
        /// The name of the unsupported feature, as a plural noun for the error message.
        what: &'static str,
    },
    /// The VM's spec is larger than [`SPEC_MAX_BYTES`].
    #[error("blixard.{key}: the spec is too large: {whole} bytes, of which {size} are in this key; the limit \
         is {limit}", limit = SPEC_MAX_BYTES)]
    TooLarge {
        /// The largest key of the VM's spec.
        key: String,
        /// Size of the spec's largest key, in bytes.
        size: usize,
        whole: usize,
    },
    /// An option of a microvm.nix guest is refused. The text begins with the option's name.
    #[error("{0}")]
    MicrovmOption(String),
    #[error("VM {vm} is already defined by {other}")]
    SameVm { other: String, vm: VmId },
    #[error("blixard.replicas: the name of the last replica is invalid: {0}")]
    ReplicaName(NameError),
    #[error(
        "blixard.update.strategy: the VM's name is too long for the suffix `--surge` of its second instance"
    )]
    SurgeName,
    #[error("{vm} is also the name of a replica of {other}")]
    SameAsReplica {
        /// The flake attribute of the group.
        other: String,
        vm: VmId,
    },
    #[error("blixard.replicas: the replica {vm} has the same name as {other}")]
    ReplicaTaken {
        /// The flake attribute that has the replica's name.
        other: String,
        vm: VmId,
    },
    /// Two VMs claim the same exclusive resource.
    #[error("{claim} is already used by {other}")]
    Claimed {
        claim: Claim,
        /// The flake attribute of the VM that already uses the resource.
        other: String,
    },
}

impl ValidationProblem {
    fn claim(&self) -> Option<Claim> {
        if let Self::Claimed { claim, .. } = self { Some(claim.clone()) } else { None }
    }

    /// Names the option of microvm.nix if the guest module has taken the faulty item from there.
    fn with_adopted_option(self, adopted: &AdoptedItems) -> Self {
        let Self::Spec(error) = &self else { return self };
        match adopted.key_in_option(&error.key) {
            Some(key) => Self::MicrovmOption(microvm_nix::describe(&key, &error.problem.to_string())),
            None => self,
        }
    }

    /// Rewords this validation problem in the terms of microvm.nix, for a spec that was converted from its options.
    fn into_microvm_option(self) -> Self {
        let (key, problem) = match &self {
            Self::Spec(error) => (error.key.as_str(), error.problem.to_string()),
            Self::Unsupported { key, what } => (*key, format!("{what} are not supported by this version")),
            Self::TooLarge { key, .. } => {
                let problem =
                    format!("too many entries: a VM's description is limited to {SPEC_MAX_BYTES} bytes");
                return Self::MicrovmOption(format!("microvm.{key}: {problem}"));
            }
            Self::Claimed { claim: Claim::VsockCid(_), .. } => ("vsockCid", self.to_string()),
            Self::Claimed { .. } => return Self::MicrovmOption(format!("microvm.interfaces: {self}")),
            Self::Name(_)
            | Self::NoSpec
            | Self::SameVm { .. }
            | Self::ReplicaName(_)
            | Self::SurgeName
            | Self::SameAsReplica { .. }
            | Self::ReplicaTaken { .. }
            | Self::MicrovmOption(_) => return self,
        };
        Self::MicrovmOption(microvm_nix::describe(key, &problem))
    }
}

/// Validates the VMs of an evaluated flake. Fails with all problems of all VMs, but only the first of a spec that does
/// not parse.
pub fn admit(evaluated: Vec<EvaluatedVm>) -> Result<Vec<ValidatedVm>, Vec<ValidationError>> {
    let mut admitted = Vec::new();
    let mut problems = Vec::new();
    let mut names = AdmittedNames::default();
    for mut vm in evaluated {
        let output = vm.output;
        let attribute = vm.attribute.clone();
        let adopted = AdoptedItems::take(&mut vm.spec);
        let (host, refusals) = match output {
            FlakeOutput::Microvms => (None, None),
            FlakeOutput::Configurations => (
                labels::declaring_host(&vm.spec).map(str::to_owned),
                microvm_nix::take_refusals(&mut vm.spec),
            ),
        };
        let converted = refusals.is_some();
        let name = format!("{}.{}", parent_of(output, host.as_deref()), attribute_source(&attribute));
        let obstacles = refusals.map_or_default(|refusals| obstacles(vm.spec.clone(), refusals));
        let checked = if obstacles.is_empty() {
            admit_vm(vm).and_then(|vm| names.record(name, vm))
        } else {
            Err(obstacles)
        };
        match checked {
            Ok(vm) => admitted.push(vm),
            Err(found) => problems.extend(found.into_iter().map(|problem| ValidationError {
                output,
                attribute: attribute.clone(),
                host: host.clone(),
                claim: problem.claim(),
                problem: if converted {
                    problem.into_microvm_option()
                } else {
                    problem.with_adopted_option(&adopted)
                },
            })),
        }
    }
    if problems.is_empty() { Ok(admitted) } else { Err(problems) }
}

/// The VM IDs and exclusive resources (such as MAC addresses) of the VMs validated so far, each with the flake
/// attribute that defines it.
#[derive(Debug, Default)]
struct AdmittedNames {
    vms: BTreeMap<VmId, String>,
    /// The number of replicas of each group in `vms`.
    groups: BTreeMap<VmId, u32>,
    claims: BTreeMap<Claim, Vec<(String, Definition)>>,
}

impl AdmittedNames {
    /// Finds a name that both a replica and a flake attribute have.
    fn replica_conflict(&self, vm: &ValidatedVm) -> Option<ValidationProblem> {
        if let Some(other) = self.group_with(&vm.vm) {
            return Some(ValidationProblem::SameAsReplica { other: other.clone(), vm: vm.vm.clone() });
        }
        let mut replicas = (0..vm.definition.replicas?).filter_map(|index| vm.vm.replica(index).ok());
        let (vm, other) = replicas.find_map(|replica| self.vms.get_key_value(&replica))?;
        Some(ValidationProblem::ReplicaTaken { other: other.clone(), vm: vm.clone() })
    }

    /// The flake attribute of the group that has a replica with this name.
    fn group_with(&self, replica: &VmId) -> Option<&String> {
        let (group, index) = split_replica(replica)?;
        let is_replica = index < *self.groups.get(&group)? && group.replica(index).ok()? == *replica;
        if is_replica { self.vms.get(&group) } else { None }
    }

    fn record(&mut self, name: String, vm: ValidatedVm) -> Result<ValidatedVm, Vec<ValidationProblem>> {
        if let Some(other) = self.vms.get(&vm.vm) {
            return Err(vec![ValidationProblem::SameVm { other: other.clone(), vm: vm.vm }]);
        }
        if let Some(conflict) = self.replica_conflict(&vm) {
            return Err(vec![conflict]);
        }
        let claims = vm.spec.claims();
        let conflict = |claim: &Claim| {
            let (other, _) =
                self.claims.get(claim)?.iter().find(|(_, spec)| !may_share(claim, spec, &vm.spec))?;
            Some(ValidationProblem::Claimed { claim: claim.clone(), other: other.clone() })
        };
        let taken: Vec<_> = claims.iter().filter_map(conflict).collect();
        if !taken.is_empty() {
            return Err(taken);
        }
        for claim in claims {
            self.claims.entry(claim).or_default().push((name.clone(), vm.spec.clone()));
        }
        self.vms.insert(vm.vm.clone(), name);
        self.groups.extend(vm.definition.replicas.map(|replicas| (vm.vm.clone(), replicas)));
        Ok(vm)
    }
}

/// All problems of a converted guest. Parsing stops at the first, so it is repeated without the part that has failed.
fn obstacles(mut spec: Value, refusals: Vec<String>) -> Vec<ValidationProblem> {
    let mut found = Vec::new();
    let mut removed = Vec::new();
    while spec.get("schema").is_some()
        && let Err(mut problems) = admit_spec(&spec)
    {
        let [ValidationProblem::Spec(error)] = problems.as_mut_slice() else {
            found.extend(problems);
            break;
        };
        let part = microvm_nix::remove_part(&mut spec, &mut error.key, &mut removed);
        if part.as_ref().is_none_or(|part| !refusals.iter().any(|text| text.starts_with(part))) {
            found.extend(problems);
        }
        if part.is_none() {
            break;
        }
    }
    refusals.into_iter().map(ValidationProblem::MicrovmOption).chain(found).collect()
}

/// A VM without the parts that [`admit`] refuses, so that a dry run can check the others.
pub fn salvage(mut vm: EvaluatedVm) -> Option<ValidatedVm> {
    microvm_nix::take_refusals(&mut vm.spec);
    AdoptedItems::take(&mut vm.spec);
    let mut removed = Vec::new();
    let definition = loop {
        match Definition::parse(&vm.spec) {
            Ok(parsed) => break parsed,
            Err(mut error) => microvm_nix::remove_part(&mut vm.spec, &mut error.key, &mut removed)?,
        };
    };
    let id = VmId::new(definition.tenant.clone(), name_of(vm.output, &vm.attribute).ok()?).ok()?;
    let EvaluatedVm { drv, out, system, .. } = vm;
    Some(ValidatedVm { vm: id, drv, out, system, spec: definition.spec(), definition: definition.into() })
}

fn name_of(output: FlakeOutput, attribute: &str) -> Result<VmName, NameError> {
    match output {
        FlakeOutput::Microvms => attribute.parse(),
        FlakeOutput::Configurations => VmName::of_configuration(attribute),
    }
}

fn admit_vm(evaluated: EvaluatedVm) -> Result<ValidatedVm, Vec<ValidationProblem>> {
    let EvaluatedVm { output, attribute, drv, out, system, spec } = evaluated;
    let name = name_of(output, &attribute).map_err(ValidationProblem::from);
    let spec = admit_spec(&spec);
    match (name, spec) {
        (Ok(name), Ok(mut definition)) => {
            if output == FlakeOutput::Microvms {
                labels::ignore_declaring_host(&mut definition);
            }
            let spec = definition.spec();
            let vm = VmId::new(definition.tenant.clone(), name).map_err(|error| vec![error.into()])?;
            let last_replica = definition.replicas.map(|count| vm.replica(count.saturating_sub(1)));
            let longest =
                last_replica.transpose().map_err(|error| vec![ValidationProblem::ReplicaName(error)])?;
            if definition.update.strategy == UpdateStrategy::Surge
                && second_name(longest.as_ref().unwrap_or(&vm)).is_none()
            {
                return Err(vec![ValidationProblem::SurgeName]);
            }
            Ok(ValidatedVm { vm, drv, out, system, definition: definition.into(), spec })
        }
        (name, spec) => Err(name.err().into_iter().chain(spec.err().into_iter().flatten()).collect()),
    }
}

fn admit_spec(json: &Value) -> Result<Definition, Vec<ValidationProblem>> {
    if json.is_null() {
        return Err(vec![ValidationProblem::NoSpec]);
    }
    if let Some(problem) = too_large(json) {
        return Err(vec![problem]);
    }
    let definition = Definition::parse(json).map_err(|error| vec![error.into()])?;
    let problems = unsupported(&definition);
    if problems.is_empty() { Ok(definition) } else { Err(problems) }
}

/// Reports a spec that exceeds the size limit. This check is not part of spec parsing, because existing Raft logs may
/// contain larger specs.
fn too_large(json: &Value) -> Option<ValidationProblem> {
    let size = |value: &Value| value.to_string().len();
    let whole = size(json);
    if whole <= SPEC_MAX_BYTES {
        return None;
    }
    let (size, key) = json.as_object()?.iter().map(|(key, value)| (size(value), key.clone())).max()?;
    Some(ValidationProblem::TooLarge { key, size, whole })
}

/// The settings of a spec that this version does not implement.
fn unsupported(definition: &Definition) -> Vec<ValidationProblem> {
    let has_no_link =
        |interface: &Interface| interface.kind == InterfaceKind::Macvtap && interface.macvtap.is_none();
    // Such a macvtap would bypass the isolation of the cluster network.
    let is_on_cluster_link = |interface: &Interface| {
        let link = interface.macvtap.as_ref().map_or("", |macvtap| &macvtap.link);
        link.starts_with(LINK_PREFIX) || link == TUNNEL_LINK
    };
    let mut found = Vec::new();
    let mut refuse = |key, what| found.push(ValidationProblem::Unsupported { key, what });
    if definition.interfaces.iter().any(has_no_link) {
        refuse("interfaces", "macvtap interfaces without `macvtap.link`");
    }
    if definition.interfaces.iter().any(is_on_cluster_link) {
        refuse("interfaces", "macvtap interfaces on `bx*` or `blixard-wg`");
    }
    if !is_supported(definition.hypervisor) {
        refuse("hypervisor", "guests under crosvm");
    }
    if definition.shares.iter().any(is_hidden) {
        refuse(
            "shares",
            "9p shares under /home, /root, /run/user, /tmp or /var/tmp (virtiofs can share these)",
        );
    }
    found
}

/// Whether VMs can run under this hypervisor. crosvm puts its devices into separate namespaces, which the VM sandbox
/// forbids, and its virtiofsd would need to know the share tags.
pub fn is_supported(hypervisor: Hypervisor) -> bool {
    hypervisor != Hypervisor::Crosvm
}

/// Whether the hypervisor's sandbox hides a shared directory. With 9p the hypervisor serves the directory itself, and
/// its sandbox hides the host's home and temporary directories.
fn is_hidden(share: &Share) -> bool {
    let is_below = |hidden: &str| Path::new(&share.source).starts_with(hidden);
    share.protocol == ShareProtocol::NineP && HIDDEN.into_iter().any(is_below)
}

#[cfg(test)]
mod tests;
