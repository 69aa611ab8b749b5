//! Checks before building that a deployment will fit into one Raft log entry.
//!
//! This module computes an upper bound for the command's size. The proposer enforces the limit.

use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::ports::UnixMillis;
use blixard_core::state_machine::command::{Command, Deploy, Envelope, VmDefinition};
use blixard_core::state_machine::signature::BuilderSignature;
use blixard_types::{ClosureRef, DeploymentId, NodeId, Revision, Sha256Hash};
use tonic::Status;

use super::DeployOrder;
use crate::{proposer, status};

/// Rejects a deployment whose command would exceed the size limit of a Raft log entry.
pub(super) fn check(order: &DeployOrder, vms: &[ValidatedVm]) -> Result<(), Status> {
    let command = Command::Deploy(Deploy {
        deployment: DeploymentId(order.request.0),
        source: order.id.clone(),
        named: order.named.clone(),
        take_over: order.take_over,
        vms: vms.iter().map(largest).collect(),
        builder: Some(BuilderSignature { node: NodeId(u64::MAX), signature: [u8::MAX; 64] }),
        base_revision: Some(Revision(u64::MAX)),
    });
    let at = UnixMillis(u64::MAX);
    let envelope = Envelope { request: order.request, at, by: order.by, command };
    proposer::encode(&envelope).map(drop).map_err(|failure| status::propose(&failure))
}

/// The largest definition that this VM could have once it is built: the numbers that describe its closure are set to
/// their maximum encoded length.
fn largest(vm: &ValidatedVm) -> VmDefinition {
    let ValidatedVm { vm, drv, out, system, spec } = vm.clone();
    let hash = Sha256Hash([u8::MAX; 32]);
    let closure = ClosureRef {
        root: out,
        nar_hash: hash,
        closure_digest: hash,
        path_count: u64::MAX,
        nar_size: u64::MAX,
    };
    VmDefinition { vm, drv, system, closure, spec }
}

#[cfg(test)]
mod tests {
    use blixard_core::ports::nix::{LockedSource, Selection};
    use blixard_core::state_machine::command::TakeOver;
    use blixard_core::state_machine::principal::Principal;
    use blixard_proto::encode_envelope;
    use blixard_types::{RequestId, Spec, StorePath};

    use super::super::{Effect, Unlisted};
    use super::*;

    fn store_path(name: &str) -> StorePath {
        format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-{name}").parse().unwrap()
    }

    fn order() -> DeployOrder {
        let source = LockedSource {
            path: store_path("source"),
            nar_hash: Sha256Hash([1; 32]),
            rev: None,
            rev_count: None,
            last_modified: None,
            subdir: String::new(),
            lock: None,
            git: None,
        };
        DeployOrder {
            request: RequestId([5; 16]),
            by: Some(Principal::User { node: NodeId(3), uid: 1000 }),
            caller: crate::gate::Caller::unrestricted(),
            id: "git+https://example.org/machines".parse().unwrap(),
            source,
            selection: Selection::All,
            named: None,
            take_over: TakeOver::Refuse,
            effect: Effect::DryRun,
            unlisted: Unlisted::Keep,
            show_trace: false,
        }
    }

    fn admitted(count: usize) -> Vec<ValidatedVm> {
        let name = "n".repeat(40);
        let vm = |number: usize| ValidatedVm {
            vm: format!("{name}/{name}-{number}").parse().unwrap(),
            drv: store_path(&format!("microvm-{name}-{number}.drv")),
            out: store_path(&format!("microvm-{name}-{number}")),
            system: "x86_64-linux".to_owned(),
            spec: Spec::minimal(1, 512),
        };
        (0..count).map(vm).collect()
    }

    #[test]
    fn limit_accepts_500_vms_and_rejects_1500() {
        check(&order(), &admitted(500)).unwrap();
        let refused = check(&order(), &admitted(1500)).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert!(refused.message().contains("the limit is 983040"), "{}", refused.message());
    }

    #[test]
    fn estimate_is_upper_bound_of_command_size() {
        let foretold = largest(&admitted(1)[0]);
        let closure = ClosureRef { path_count: 900, nar_size: 3 << 30, ..foretold.closure.clone() };
        let real = VmDefinition { closure, ..foretold.clone() };
        let size = |vms: Vec<VmDefinition>| {
            let command = Command::Deploy(Deploy {
                deployment: DeploymentId([5; 16]),
                source: order().id,
                named: None,
                take_over: TakeOver::Refuse,
                vms,
                builder: Some(BuilderSignature { node: NodeId(3), signature: [1; 64] }),
                base_revision: Some(Revision(9)),
            });
            let envelope = Envelope {
                request: RequestId([5; 16]),
                at: UnixMillis(1_800_000_000_000),
                by: None,
                command,
            };
            encode_envelope(&envelope).unwrap().len()
        };
        assert!(size(vec![real]) <= size(vec![foretold]));
    }
}
