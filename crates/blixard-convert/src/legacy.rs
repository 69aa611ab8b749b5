//! The protobuf form of the commands of state machine versions up to 12. Later versions store their serde form.

mod access;
mod fence;
mod flake_name;
mod membership;
mod placement;
mod secret;
mod task;
mod volume;

use blixard_core::cluster::state::version::StateMachineVersion;
use blixard_core::deploy::state::signature::{BuilderSignature, NodeKey};
use blixard_core::model::command::{
    CacheEvaluation, Command, Deploy, DeployRollout, NetworkCommand, SecretCommand, TakeOver, TaskCommand,
    VmDefinition,
};
use blixard_core::model::{CachedVm, EvaluationKey, Files};
use blixard_model::settings::OnFailure;
use blixard_model::{ClusterId, DaemonId, DeploymentId, Epoch, NodeId, Revision, Settings};

use self::fence::{fence_from, fence_to};
use self::membership::{membership_from, membership_to};
use self::placement::{placement_from, placement_to};
use self::secret::{adopt_key_from, delete_secret_from, secret_to, set_secret_from};
use self::task::{fire_from, run_from, task_to};
use self::volume::{volume_from, volume_to};
use super::data::{decode_json, encode_json};
use super::vm::{desired, desired_to};
use super::{
    ConvertError, closure_from, closure_to, facts_from, facts_to, hash, hash_bytes, legacy_spec_from,
    random_id, report_from, report_to, role_to, roles_from, store_path, vm_id,
};
use crate::v1::envelope;

pub(crate) fn id(bytes: [u8; 16]) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&bytes)
}

/// The error for a command that was added after version 12, and so has no protobuf form.
fn too_new() -> ConvertError {
    ConvertError::of("command", "needs state machine version 13; upgrade every server")
}

pub(crate) fn command_to(command: &Command) -> Result<envelope::Command, ConvertError> {
    use envelope::Command as To;
    Ok(match command {
        Command::InitCluster { cluster, machine_version } => {
            To::InitCluster(envelope::InitCluster { cluster_id: id(cluster.0), rules: machine_version.0 })
        }
        Command::RegisterNode { node, name, roles } => To::RegisterNode(envelope::RegisterNode {
            node: node.0,
            name: name.to_string(),
            roles: roles.iter().map(|&role| role_to(role).into()).collect(),
        }),
        Command::OpenSession { node, daemon, boot, facts } => To::OpenSession(envelope::OpenSession {
            node: node.0,
            daemon_id: id(daemon.0),
            boot_id: boot.clone(),
            facts: Some(facts_to(facts)),
        }),
        Command::SetNodeKey { node, key } => {
            let key = bytes::Bytes::copy_from_slice(&key.0);
            To::SetNodeKey(envelope::SetNodeKey { node: node.0, key })
        }
        Command::Deploy(deploy) => To::Deploy(deploy_to(deploy)?),
        Command::Place { vm, node, epoch } => {
            To::Place(envelope::Place { vm: vm.to_string(), node: node.0, epoch: epoch.0 })
        }
        Command::Report { node, daemon, sequence, vm, epoch, report } => To::Report(envelope::Report {
            sequence: *sequence,
            node: node.0,
            daemon_id: id(daemon.0),
            vm: vm.to_string(),
            epoch: epoch.0,
            report: Some(crate::v1::VmReport { failure_cause: None, ..report_to(report) }),
        }),
        Command::SetDesired { vm, desired } => {
            To::SetDesired(envelope::SetDesired { vm: vm.to_string(), desired: desired_to(*desired).into() })
        }
        Command::MoveVm { vm, epoch } => To::MoveVm(envelope::MoveVm { vm: vm.to_string(), epoch: epoch.0 }),
        Command::KillVm { vm } => To::KillVm(envelope::KillVm { vm: vm.to_string() }),
        Command::RestartVm { vm } => To::RestartVm(envelope::RestartVm { vm: vm.to_string() }),
        Command::DeleteVm { vm, files, source, base_revision } => {
            let discard_files = *files == Files::Discard;
            let source = source.as_ref().map_or_default(ToString::to_string);
            let base_revision = base_revision.map(|revision| revision.0);
            To::DeleteVm(envelope::DeleteVm {
                vm: vm.to_string(),
                discard_files,
                source,
                begun: base_revision,
            })
        }
        Command::ForgetGenerations { keep } => {
            To::ForgetGenerations(envelope::ForgetGenerations { keep: *keep })
        }
        Command::CacheEvaluation(remember) => To::RememberEvaluation(cache_evaluation_to(remember)),
        Command::Volume(command) => To::Volume(volume_to(command)?),
        Command::Placement(command) => To::Placement(placement_to(command)?),
        Command::Fence(command) => To::Fence(fence_to(command)?),
        Command::Membership(command) => To::Membership(membership_to(command)?),
        Command::Network(command) => network_to(command)?,
        Command::Secret(command) => secret_to(command)?,
        Command::Access(command) => access::access_to(command)?,
        Command::Task(command) => task_to(command)?,
        Command::Rollout(command) => To::Rollout(encode_json("rollout", command)?),
        Command::Data(command) => To::Data(encode_json("data", command)?),
        Command::Automation(command) => To::Automation(encode_json("automation", command)?),
        Command::Ingress(command) => To::Ingress(encode_json("ingress", command)?),
        Command::StaleEvaluation { stale, is_resolved } => {
            To::StaleEvaluation(encode_json("stale_evaluation", &(stale, is_resolved))?)
        }
        Command::Rehearse(deploy) => To::Rehearse(deploy_to(deploy)?),
        Command::CheckDigest { revision, digest, machine_version } => To::Audit(envelope::Audit {
            revision: revision.0,
            digest: hash_bytes(*digest),
            rules: machine_version.0,
        }),
        Command::AnnounceVersion { node, newest } => {
            To::KnowRules(envelope::KnowRules { node: node.0, newest: newest.0 })
        }
        _ => return Err(too_new()),
    })
}

pub(crate) fn command_from(command: envelope::Command) -> Result<Command, ConvertError> {
    use envelope::Command as From;
    Ok(match command {
        From::InitCluster(init) => Command::InitCluster {
            cluster: ClusterId(random_id("cluster_id", &init.cluster_id)?),
            machine_version: StateMachineVersion(init.rules),
        },
        From::RegisterNode(register) => Command::RegisterNode {
            node: NodeId(register.node),
            name: register.name.parse().map_err(|error| ConvertError::of("name", &error))?,
            roles: roles_from(&register.roles)?,
        },
        From::OpenSession(open) => Command::OpenSession {
            node: NodeId(open.node),
            daemon: DaemonId(random_id("daemon_id", &open.daemon_id)?),
            boot: open.boot_id,
            facts: Box::new(facts_from(open.facts)?),
        },
        From::SetNodeKey(set) => {
            let key =
                set.key.as_ref().try_into().map_err(|_| ConvertError::of("key", "expected 32 bytes"))?;
            Command::SetNodeKey { node: NodeId(set.node), key: NodeKey(key) }
        }
        From::Deploy(deploy) => Command::Deploy(deploy_from(deploy)?),
        From::Place(place) => {
            Command::Place { vm: vm_id(&place.vm)?, node: NodeId(place.node), epoch: Epoch(place.epoch) }
        }
        From::Report(report) => Command::Report {
            sequence: report.sequence,
            node: NodeId(report.node),
            daemon: DaemonId(random_id("daemon_id", &report.daemon_id)?),
            vm: vm_id(&report.vm)?,
            epoch: Epoch(report.epoch),
            report: report_from(report.report)?,
        },
        From::SetDesired(set) => Command::SetDesired { vm: vm_id(&set.vm)?, desired: desired(set.desired)? },
        From::MoveVm(moved) => Command::MoveVm { vm: vm_id(&moved.vm)?, epoch: Epoch(moved.epoch) },
        From::KillVm(kill) => Command::KillVm { vm: vm_id(&kill.vm)? },
        From::RestartVm(restart) => Command::RestartVm { vm: vm_id(&restart.vm)? },
        From::DeleteVm(delete) => {
            let files = if delete.discard_files { Files::Discard } else { Files::Keep };
            let source = (!delete.source.is_empty()).then(|| delete.source.parse()).transpose();
            let source = source.map_err(|error| ConvertError::of("source", &error))?;
            Command::DeleteVm {
                vm: vm_id(&delete.vm)?,
                files,
                source,
                base_revision: delete.begun.map(Revision),
            }
        }
        From::ForgetGenerations(forget) => Command::ForgetGenerations { keep: forget.keep },
        From::RememberEvaluation(remember) => Command::CacheEvaluation(cache_evaluation_from(remember)?),
        From::Volume(command) => Command::Volume(volume_from(command)?),
        From::Placement(command) => Command::Placement(placement_from(command)?),
        From::Fence(command) => Command::Fence(fence_from(command)?),
        From::Membership(change) => Command::Membership(membership_from(change)?),
        From::EnableNetwork(enable) => enable_from(&enable)?,
        From::AnnounceTunnel(tunnel) => tunnel_from(tunnel)?,
        From::ReportNetwork(report) => report_network_from(report)?,
        From::AdoptClusterKey(adopt) => adopt_key_from(&adopt)?,
        From::SetSecret(set) => set_secret_from(set)?,
        From::DeleteSecret(delete) => delete_secret_from(&delete)?,
        From::SetSecretWithKey(set) => secret::set_with_key_from(set)?,
        From::RotateClusterKey(rotate) => secret::rotate_key_from(&rotate)?,
        From::ReencryptSecret(set) => secret::reencrypt_from(set)?,
        From::RotateApiKey(rotate) => secret::rotate_api_key_from(&rotate)?,
        From::ApplyPolicy(apply) => access::apply_policy_from(&apply)?,
        From::CreateApiToken(create) => access::create_token_from(create)?,
        From::RevokeApiToken(revoke) => access::revoke_token_from(&revoke)?,
        From::RenewApiToken(renew) => access::renew_token_from(&renew)?,
        From::RecordApiTokenUse(token) => access::token_use_from(&token)?,
        From::RunTask(run) => Command::Task(run_from(run)?),
        From::TimeOutTask(vm) => Command::Task(TaskCommand::TimeOut { vm: vm_id(&vm)? }),
        From::CancelTask(cancel) => Command::Task(TaskCommand::Cancel { vm: vm_id(&cancel.vm)? }),
        From::SecretValue(json) => {
            Command::Secret(SecretCommand::Change(decode_json("secret_value", &json)?))
        }
        From::Rollout(json) => Command::Rollout(decode_json("rollout", &json)?),
        From::Data(json) => Command::Data(decode_json("data", &json)?),
        From::Automation(json) => Command::Automation(decode_json("automation", &json)?),
        From::Ingress(json) => Command::Ingress(decode_json("ingress", &json)?),
        From::StaleEvaluation(json) => {
            let (stale, is_resolved) = decode_json("stale_evaluation", &json)?;
            Command::StaleEvaluation { stale, is_resolved }
        }
        From::Rehearse(deploy) => Command::Rehearse(deploy_from(deploy)?),
        From::FireTask(fire) => Command::Task(fire_from(&fire)?),
        From::Audit(audit) => Command::CheckDigest {
            revision: Revision(audit.revision),
            digest: hash("digest", &audit.digest)?,
            machine_version: StateMachineVersion(audit.rules),
        },
        From::KnowRules(know) => {
            Command::AnnounceVersion { node: NodeId(know.node), newest: StateMachineVersion(know.newest) }
        }
    })
}

fn network_to(command: &NetworkCommand) -> Result<envelope::Command, ConvertError> {
    Ok(match command {
        NetworkCommand::Enable { range } => {
            envelope::Command::EnableNetwork(envelope::EnableNetwork { range: range.to_string() })
        }
        NetworkCommand::AnnounceTunnel { node, key, port } => {
            let (node, key, port) = (node.0, key.clone(), u32::from(*port));
            envelope::Command::AnnounceTunnel(envelope::AnnounceTunnel { node, key, port })
        }
        NetworkCommand::Report { node, report } => {
            let report = Some(super::network::encode_network_report(report));
            envelope::Command::ReportNetwork(envelope::ReportNetwork { node: node.0, report })
        }
        _ => return Err(too_new()),
    })
}

fn report_network_from(message: envelope::ReportNetwork) -> Result<Command, ConvertError> {
    let report = super::network::decode_network_report(message.report.unwrap_or_default())?;
    Ok(Command::Network(NetworkCommand::Report { node: NodeId(message.node), report }))
}

fn enable_from(enable: &envelope::EnableNetwork) -> Result<Command, ConvertError> {
    let range = enable.range.parse().map_err(|error| ConvertError::of("range", &error))?;
    Ok(Command::Network(NetworkCommand::Enable { range }))
}

fn tunnel_from(tunnel: envelope::AnnounceTunnel) -> Result<Command, ConvertError> {
    let port = u16::try_from(tunnel.port).map_err(|error| ConvertError::of("port", &error))?;
    Ok(Command::Network(NetworkCommand::AnnounceTunnel { node: NodeId(tunnel.node), key: tunnel.key, port }))
}

fn deploy_to(deploy: &Deploy) -> Result<envelope::Deploy, ConvertError> {
    let definition = |vm: &VmDefinition| {
        Ok(envelope::VmDefinition {
            vm: vm.vm.to_string(),
            drv: vm.drv.to_string(),
            system: vm.system.clone(),
            closure: Some(closure_to(&vm.closure)),
            spec: vm.spec.to_legacy().to_json(),
        })
    };
    Ok(envelope::Deploy {
        deployment_id: id(deploy.deployment.0),
        source: deploy.source.to_string(),
        named: deploy.named.as_ref().map(flake_name::named_to),
        take_over: deploy.take_over == TakeOver::Allow,
        vms: deploy.vms.iter().map(definition).collect::<Result<_, ConvertError>>()?,
        builder: deploy.builder.as_ref().map(|signature| signature.node.0),
        signature: deploy
            .builder
            .as_ref()
            .map_or_default(|builder| bytes::Bytes::copy_from_slice(&builder.signature)),
        begun: deploy.base_revision.map(|revision| revision.0),
        rollout: settings_to(&deploy.rollout)?,
    })
}

fn deploy_from(deploy: envelope::Deploy) -> Result<Deploy, ConvertError> {
    // The replicas of a group are adjacent, so their spec is parsed once.
    let mut previous: Option<(String, blixard_model::Definition)> = None;
    let definition = |vm: envelope::VmDefinition| {
        let spec = match &previous {
            Some((json, spec)) if *json == vm.spec => spec.clone(),
            _ => legacy_spec_from(&vm.spec)?,
        };
        previous = Some((vm.spec, spec.clone()));
        Ok(VmDefinition {
            vm: vm_id(&vm.vm)?,
            drv: store_path("drv", &vm.drv)?,
            system: vm.system,
            closure: closure_from(vm.closure)?,
            spec,
        })
    };
    Ok(Deploy {
        deployment: DeploymentId(random_id("deployment_id", &deploy.deployment_id)?),
        source: deploy.source.parse().map_err(|error| ConvertError::of("source", &error))?,
        named: deploy.named.map(flake_name::named_from).transpose()?,
        take_over: if deploy.take_over { TakeOver::Allow } else { TakeOver::Refuse },
        vms: deploy.vms.into_iter().map(definition).collect::<Result<_, ConvertError>>()?,
        builder: builder_from(deploy.builder, &deploy.signature)?,
        base_revision: deploy.begun.map(Revision),
        rollout: settings_from(&deploy.rollout)?,
    })
}

fn builder_from(node: Option<u64>, signature: &[u8]) -> Result<Option<BuilderSignature>, ConvertError> {
    let Some(node) = node else { return Ok(None) };
    let signature = signature.try_into().map_err(|_| ConvertError::of("signature", "expected 64 bytes"))?;
    Ok(Some(BuilderSignature { node: NodeId(node), signature }))
}

fn cache_evaluation_to(remember: &CacheEvaluation) -> envelope::RememberEvaluation {
    let vm = |vm: &CachedVm| envelope::RememberedVm {
        attribute: vm.attribute.clone(),
        drv: vm.drv.to_string(),
        out: vm.out.to_string(),
        system: vm.system.clone(),
        spec_digest: hash_bytes(vm.spec),
        rollout_json: cached_to(vm),
    };
    let key = hash_bytes(remember.key.0);
    envelope::RememberEvaluation {
        key,
        vms: remember.vms.iter().map(vm).collect(),
        configurations: remember.configurations.clone().unwrap_or_default(),
        configurations_known: remember.configurations.is_some(),
        name: remember.name.as_ref().map(ToString::to_string),
        revert_all: remember.on_failure == OnFailure::RevertAll,
    }
}

fn cache_evaluation_from(remember: envelope::RememberEvaluation) -> Result<CacheEvaluation, ConvertError> {
    let vm = |vm: envelope::RememberedVm| {
        let blixard_model::Settings { rollout, data, guarded_paths, .. } = cached_from(&vm.rollout_json)?;
        Ok(CachedVm {
            guarded_paths,
            rollout,
            data,
            attribute: vm.attribute,
            drv: store_path("drv", &vm.drv)?,
            out: store_path("out", &vm.out)?,
            system: vm.system,
            spec: hash("spec_digest", &vm.spec_digest)?,
        })
    };
    Ok(CacheEvaluation {
        key: EvaluationKey(hash("key", &remember.key)?),
        vms: remember.vms.into_iter().map(vm).collect::<Result<_, ConvertError>>()?,
        configurations: remember.configurations_known.then_some(remember.configurations),
        name: remember.name.as_deref().map(flake_name::name_from).transpose()?,
        on_failure: if remember.revert_all { OnFailure::RevertAll } else { OnFailure::RevertVm },
    })
}

#[cfg(test)]
pub(crate) mod tests;

fn settings_to(rollout: &DeployRollout) -> Result<String, ConvertError> {
    if *rollout == DeployRollout::default() { Ok(String::new()) } else { encode_json("rollout", rollout) }
}

fn settings_from(json: &str) -> Result<DeployRollout, ConvertError> {
    if json.is_empty() { Ok(DeployRollout::default()) } else { decode_json("rollout", json) }
}

/// The settings of a cached VM. With settings for its data, which need state machine version 11, they are a pair.
/// With guarded paths, which need version 12, they are a list of three.
fn cached_to(CachedVm { rollout, data, guarded_paths, .. }: &CachedVm) -> String {
    if !guarded_paths.is_empty() {
        return serde_json::json!([rollout, data, guarded_paths]).to_string();
    }
    match (rollout.is_default(), data.is_default()) {
        (true, true) => String::new(),
        (false, true) => serde_json::json!(rollout).to_string(),
        (_, false) => serde_json::json!([rollout, data]).to_string(),
    }
}

fn cached_from(json: &str) -> Result<Settings, ConvertError> {
    // serde reads a list as the fields in their order.
    if json.starts_with('[') {
        return decode_json("rollout_json", json);
    }
    let rollout = decode_json("rollout_json", if json.is_empty() { "{}" } else { json })?;
    Ok(Settings { rollout, ..Settings::default() })
}
