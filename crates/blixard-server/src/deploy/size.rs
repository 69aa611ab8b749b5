//! Checks before building that a deployment will fit into one Raft log entry.
//!
//! This module computes an upper bound for the command's size, or a cautious estimate if the command is compressed. The
//! proposer enforces the limit.

use blixard_convert::Encoding;
use blixard_core::deploy::state::signature::BuilderSignature;
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::command::{Command, Deploy, Envelope, VmDefinition};
use blixard_core::ports::consensus::ProposeError;
use blixard_core::time::UnixMillis;
use blixard_model::{ClosureRef, DeploymentId, NodeId, Revision, Sha256Hash};

use super::{DeployError, DeployOrder, Flake};
use crate::proposer::{self, ProposeFailure};

/// Maximum number of VMs in one deployment. Each replica counts.
pub(crate) const VMS_MAX: usize = 5000;

/// Rejects a deployment of too many VMs.
pub(super) fn check_count(count: usize) -> Result<(), DeployError> {
    if count <= VMS_MAX { Ok(()) } else { Err(DeployError::TooManyVms(count)) }
}

/// Rejects a deployment whose command would exceed the size limit of a Raft log entry.
pub(super) fn check(
    order: &DeployOrder,
    flake: &Flake,
    vms: &[ValidatedVm],
    encoding: Encoding,
) -> Result<(), DeployError> {
    match proposer::encode(&largest_entry(order, flake, vms), encoding) {
        Ok(_) => Ok(()),
        Err(ProposeFailure::Log(ProposeError::TooLarge { size, limit })) => {
            Err(DeployError::TooLarge { vms: vms.len(), size, limit })
        }
        Err(failure) => Err(failure.into()),
    }
}

fn largest_entry(order: &DeployOrder, flake: &Flake, vms: &[ValidatedVm]) -> Envelope {
    let command = Command::Deploy(Deploy {
        deployment: DeploymentId(order.request.0),
        source: flake.location.clone(),
        named: flake.named.clone(),
        take_over: order.take_over,
        vms: vms.iter().map(largest).collect(),
        builder: Some(BuilderSignature { node: NodeId(u64::MAX), signature: [u8::MAX; 64] }),
        base_revision: Some(Revision(u64::MAX)),
        rollout: flake.rollout.clone(),
    });
    Envelope { request: order.request, at: UnixMillis(u64::MAX), by: order.by, command }
}

/// The largest definition that this VM could have once it is built. The numbers that describe its closure have their
/// maximum encoded length. Like the real values, they are incompressible, and equal only for equal closures.
fn largest(vm: &ValidatedVm) -> VmDefinition {
    let ValidatedVm { vm, drv, out, system, spec, .. } = vm.clone();
    let hash = |field: &str| Sha256Hash::of(format!("{field} {out}").as_bytes());
    let noise = hash("size").0.iter().fold(0, |number: u64, &byte| (number << 8) | u64::from(byte));
    let closure = ClosureRef {
        nar_hash: hash("nar"),
        closure_digest: hash("closure"),
        path_count: u64::MAX,
        nar_size: noise | (1 << 63),
        root: out,
    };
    VmDefinition { vm, drv, system, closure, spec }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use blixard_convert::{decode_outcome, encode_envelope};
    use blixard_core::model::Principal;
    use blixard_core::model::command::{COMMAND_MAX_BYTES, DeployRollout, Outcome, TakeOver};
    use blixard_core::ports::consensus::ReplicatedMachine as _;
    use blixard_fakes::nix::{FakeFlake, FakeNix};
    use blixard_model::{LogPosition, RequestId};

    use super::*;
    use crate::StateStore;
    use crate::deploy::tests;
    use crate::tests::init_cluster;

    fn order() -> DeployOrder {
        let by = Some(Principal::User { node: NodeId(3), uid: 1000 });
        DeployOrder {
            request: RequestId([5; 16]),
            by,
            ..tests::order(FakeNix::new().add_flake("source", FakeFlake::NoMicrovms))
        }
    }

    fn flake() -> Flake {
        let location = "git+https://example.org/machines".parse().unwrap();
        Flake {
            warnings: Vec::new(),
            new_secrets: [].into(),
            location,
            named: None,
            rollout: DeployRollout::default(),
            vms: [].into(),
            configurations: None,
            defined: None,
            repository_tenants: Vec::new(),
            declared: Vec::new(),
        }
    }

    #[test]
    fn limit_names_number_of_vms() {
        check_count(5000).unwrap();
        let refused = check_count(5001).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "the deployment has 5001 VMs, counting each replica; the limit is 5000"
        );
    }

    fn noise(seed: &str) -> Sha256Hash {
        Sha256Hash::of(seed.as_bytes())
    }

    fn noise_text(seed: &str, digits: &str) -> String {
        let digit = |byte: &u8| char::from(digits.as_bytes()[usize::from(*byte) % digits.len()]);
        noise(seed).0.iter().map(digit).collect()
    }

    /// A NixOS guest with the web profile, and with its own closure, host name and machine ID.
    fn realistic(number: usize) -> ValidatedVm {
        let name = format!("customer-portal-{number}");
        let path = |file: String| {
            let hash = noise_text(&file, "0123456789abcdfghijklmnpqrsvwxyz");
            format!("/nix/store/{hash}-microvm-qemu-{file}").parse().unwrap()
        };
        let spec = serde_json::json!({
            "schema": 1,
            "agent": { "socket": "agent.sock", "transport": "serial" },
            "canShutdown": true,
            "health": { "checks": [{ "kind": "http", "path": "/healthz", "port": 80 }] },
            "hypervisor": "qemu",
            "identity": { "hostName": name, "machineId": noise_text(&name, "0123456789abcdef") },
            "network": {},
            "ports": { "http": { "port": 80 } },
            "resources": { "memoryMib": 512 << (number % 3), "overheadMib": 1280, "vcpus": 1 + number % 2 },
        });
        ValidatedVm {
            vm: name.parse().unwrap(),
            drv: path(format!("{name}.drv")),
            out: path(name.clone()),
            system: "x86_64-linux".to_owned(),
            definition: blixard_model::legacy::read(&spec).unwrap().into(),
            spec: blixard_model::legacy::read(&spec).unwrap(),
        }
    }

    #[test]
    fn deployment_of_5000_distinct_vms_is_applied() {
        let order = DeployOrder { by: None, ..order() };
        let vms = (0..5000).map(realistic).collect::<Vec<_>>();
        check(&order, &flake(), &vms, Encoding::Current).unwrap();
        let mut entry = largest_entry(&order, &flake(), &vms);
        let estimate = proposer::encode(&entry, Encoding::Legacy).unwrap().len();

        let Command::Deploy(deploy) = &mut entry.command else { panic!("not a deployment") };
        (entry.at, deploy.builder, deploy.base_revision) = (UnixMillis(5), None, None);
        for VmDefinition { vm, closure, .. } in &mut deploy.vms {
            (closure.nar_hash, closure.closure_digest) = (noise(&format!("a{vm}")), noise(&format!("b{vm}")));
            (closure.path_count, closure.nar_size) =
                (400 + closure.nar_size % 500, closure.nar_size % (3 << 30));
        }
        let bytes = proposer::encode(&entry, Encoding::Legacy).unwrap();
        assert!(
            bytes.len() <= estimate && estimate <= COMMAND_MAX_BYTES,
            "{} and {estimate} bytes",
            bytes.len()
        );

        let state_store = StateStore::default();
        let position = |index| LogPosition { term: 1, index };
        let init = Envelope { request: RequestId([1; 16]), at: entry.at, by: None, command: init_cluster() };
        state_store.apply(position(1), &encode_envelope(&init).unwrap()).unwrap();
        let outcome = decode_outcome(&state_store.apply(position(2), &bytes).unwrap()).unwrap();
        assert_matches!(outcome, Ok(Outcome::Deployed { .. }));
        assert_eq!(state_store.read(|state| (state.vms.len(), state.specs.len())), (5000, 5000));
    }

    #[test]
    fn incompressible_deployment_is_refused() {
        let mut vms: Vec<_> = (0..500).map(realistic).collect();
        for vm in &mut vms {
            let label = |key: u32| (key.to_string(), noise(&format!("{} {key}", vm.vm)).to_string());
            vm.spec.labels = (0..64).map(label).collect();
        }
        let refused = check(&order(), &flake(), &vms, Encoding::Current).unwrap_err();
        assert!(refused.to_string().starts_with("the definitions of 500 VMs take "), "{refused}");
    }

    #[test]
    fn small_entry_is_never_compressed() {
        let entry = largest_entry(&order(), &flake(), &(0..10).map(realistic).collect::<Vec<_>>());
        assert_eq!(proposer::encode(&entry, Encoding::Legacy).unwrap(), encode_envelope(&entry).unwrap());
    }

    #[test]
    fn estimate_is_upper_bound_of_command_size() {
        let estimate = largest(&realistic(0));
        let closure = ClosureRef { path_count: 900, nar_size: 3 << 30, ..estimate.closure.clone() };
        let real = VmDefinition { closure, ..estimate.clone() };
        let size = |vms: Vec<VmDefinition>| {
            let command = Command::Deploy(Deploy {
                deployment: DeploymentId([5; 16]),
                source: flake().location,
                named: None,
                take_over: TakeOver::Refuse,
                vms,
                builder: Some(BuilderSignature { node: NodeId(3), signature: [1; 64] }),
                base_revision: Some(Revision(9)),
                rollout: DeployRollout::default(),
            });
            let envelope = Envelope {
                request: RequestId([5; 16]),
                at: UnixMillis(1_800_000_000_000),
                by: None,
                command,
            };
            encode_envelope(&envelope).unwrap().len()
        };
        assert!(size(vec![real]) <= size(vec![estimate]));
    }
}
