//! The protobuf form of the commands of state machine versions up to 12. Later versions store their serde form.

mod access;
mod fence;
mod flake_name;
mod membership;
mod placement;
mod secret;
mod task;
mod volume;

use blixard_core::access::state::Policy;
use blixard_core::cluster::state::version::StateMachineVersion;
use blixard_core::deploy::state::signature::{BuilderSignature, NodeKey};
use blixard_core::model::command::{
    AccessCommand, CacheEvaluation, Command, Deploy, DeployRollout, NetworkCommand, SecretCommand, TakeOver,
    TaskCommand, VmDefinition,
};
use blixard_core::model::{CachedVm, EvaluationKey, Files};
use blixard_core::time::UnixMillis;
use blixard_model::settings::OnFailure;
use blixard_model::{ClusterId, DaemonId, DeploymentId, Epoch, GenerationNumber, NodeId, Revision, Settings};

use self::fence::{fence_from, fence_to};
use self::membership::{membership_from, membership_to};
use self::placement::{placement_from, placement_to};
use self::secret::secret_to;
use self::task::task_to;
use self::volume::{volume_from, volume_to};
use super::data::{decode_json, encode_json, json_from};
use super::status::desired_to;
use super::vm::desired;
use super::{
    ConvertError, closure_from, closure_to, facts_from, facts_to, hash, hash_bytes, legacy_spec_from, parse,
    parse_optional, random_id, report_from, report_to, roles_from, roles_to, secret_id, vm_id,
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
            roles: roles_to(roles),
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
            let begun = base_revision.map(|revision| revision.0);
            To::DeleteVm(envelope::DeleteVm { vm: vm.to_string(), discard_files, source, begun })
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

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
pub(crate) fn command_from(command: envelope::Command) -> Result<Command, ConvertError> {
    use envelope::Command as From;
    let fingerprint = |key: &envelope::AdoptClusterKey| hash("fingerprint", &key.fingerprint);
    Ok(match command {
        From::InitCluster(init) => Command::InitCluster {
            cluster: ClusterId(random_id("cluster_id", &init.cluster_id)?),
            machine_version: StateMachineVersion(init.rules),
        },
        From::RegisterNode(register) => Command::RegisterNode {
            node: NodeId(register.node),
            name: parse("name", &register.name)?,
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
            let source = parse_optional("source", &delete.source)?;
            let base_revision = delete.begun.map(Revision);
            Command::DeleteVm { vm: vm_id(&delete.vm)?, files, source, base_revision }
        }
        From::ForgetGenerations(forget) => Command::ForgetGenerations { keep: forget.keep },
        From::RememberEvaluation(remember) => Command::CacheEvaluation(cache_evaluation_from(remember)?),
        From::Volume(command) => Command::Volume(volume_from(command)?),
        From::Placement(command) => Command::Placement(placement_from(command)?),
        From::Fence(command) => Command::Fence(fence_from(command)?),
        From::Membership(change) => Command::Membership(membership_from(change)?),
        From::EnableNetwork(enable) => {
            Command::Network(NetworkCommand::Enable { range: parse("range", &enable.range)? })
        }
        From::AnnounceTunnel(envelope::AnnounceTunnel { node, key, port }) => {
            let port = u16::try_from(port).map_err(|error| ConvertError::of("port", &error))?;
            Command::Network(NetworkCommand::AnnounceTunnel { node: NodeId(node), key, port })
        }
        From::ReportNetwork(message) => {
            let report = super::network::decode_network_report(message.report.unwrap_or_default())?;
            Command::Network(NetworkCommand::Report { node: NodeId(message.node), report })
        }
        From::AdoptClusterKey(key) => {
            Command::Secret(SecretCommand::AdoptKey { fingerprint: fingerprint(&key)? })
        }
        From::SetSecret(set) => {
            Command::Secret(SecretCommand::Set { id: secret_id(&set.secret)?, ciphertext: set.ciphertext })
        }
        From::DeleteSecret(delete) => {
            Command::Secret(SecretCommand::Delete { id: secret_id(&delete.secret)? })
        }
        From::SetSecretWithKey(envelope::EncryptedSecret { secret, ciphertext, key }) => {
            let id = secret_id(&secret)?;
            Command::Secret(SecretCommand::SetWithKey { id, ciphertext, key: hash("key", &key)? })
        }
        From::RotateClusterKey(key) => {
            Command::Secret(SecretCommand::RotateKey { fingerprint: fingerprint(&key)? })
        }
        From::ReencryptSecret(envelope::EncryptedSecret { secret, ciphertext, key }) => {
            let id = secret_id(&secret)?;
            Command::Secret(SecretCommand::Reencrypt { id, ciphertext, key: hash("key", &key)? })
        }
        From::RotateApiKey(key) => {
            Command::Secret(SecretCommand::RotateApiKey { fingerprint: fingerprint(&key)? })
        }
        From::ApplyPolicy(apply) => {
            let policy = Policy::parse(&apply.policy).map_err(|error| ConvertError::of("policy", &error))?;
            Command::Access(AccessCommand::ApplyPolicy { policy: Box::new(policy) })
        }
        From::CreateApiToken(create) => Command::Access(AccessCommand::CreateToken {
            hash: hash("hash", &create.hash)?,
            user: parse("user", &create.user)?,
            ttl_ms: create.ttl_ms,
            note: create.note,
        }),
        From::RevokeApiToken(revoke) => {
            Command::Access(AccessCommand::RevokeToken { hash: hash("hash", &revoke.hash)? })
        }
        From::RenewApiToken(renew) => {
            let hash = hash("hash", &renew.hash)?;
            Command::Access(AccessCommand::RenewToken { hash, ttl_ms: renew.ttl_ms })
        }
        From::RecordApiTokenUse(token) => {
            Command::Access(AccessCommand::RecordTokenUse { hash: hash("hash", &token)? })
        }
        From::RunTask(run) => {
            Command::Task(TaskCommand::Run { vm: vm_id(&run.vm)?, arguments: run.arguments })
        }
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
        From::FireTask(fire) => Command::Task(TaskCommand::Fire {
            vm: vm_id(&fire.vm)?,
            generation: GenerationNumber(fire.generation),
            due: UnixMillis(fire.due_ms),
        }),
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

fn deploy_to(deploy: &Deploy) -> Result<envelope::Deploy, ConvertError> {
    let definition = |vm: &VmDefinition| envelope::VmDefinition {
        vm: vm.vm.to_string(),
        drv: vm.drv.to_string(),
        system: vm.system.clone(),
        closure: Some(closure_to(&vm.closure)),
        spec: vm.spec.to_legacy().to_json(),
    };
    Ok(envelope::Deploy {
        deployment_id: id(deploy.deployment.0),
        source: deploy.source.to_string(),
        named: deploy.named.as_ref().map(flake_name::named_to),
        take_over: deploy.take_over == TakeOver::Allow,
        vms: deploy.vms.iter().map(definition).collect(),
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
            drv: parse("drv", &vm.drv)?,
            system: vm.system,
            closure: closure_from(vm.closure)?,
            spec,
        })
    };
    Ok(Deploy {
        deployment: DeploymentId(random_id("deployment_id", &deploy.deployment_id)?),
        source: parse("source", &deploy.source)?,
        named: deploy.named.map(flake_name::named_from).transpose()?,
        take_over: if deploy.take_over { TakeOver::Allow } else { TakeOver::Refuse },
        vms: deploy.vms.into_iter().map(definition).collect::<Result<_, ConvertError>>()?,
        builder: builder_from(deploy.builder, &deploy.signature)?,
        base_revision: deploy.begun.map(Revision),
        rollout: json_from("rollout", &deploy.rollout)?,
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
            drv: parse("drv", &vm.drv)?,
            out: parse("out", &vm.out)?,
            system: vm.system,
            spec: hash("spec_digest", &vm.spec_digest)?,
        })
    };
    Ok(CacheEvaluation {
        key: EvaluationKey(hash("key", &remember.key)?),
        vms: remember.vms.into_iter().map(vm).collect::<Result<_, ConvertError>>()?,
        configurations: remember.configurations_known.then_some(remember.configurations),
        name: remember.name.as_deref().map(|name| parse("name", name)).transpose()?,
        on_failure: if remember.revert_all { OnFailure::RevertAll } else { OnFailure::RevertVm },
    })
}

fn settings_to(rollout: &DeployRollout) -> Result<String, ConvertError> {
    if *rollout == DeployRollout::default() { Ok(String::new()) } else { encode_json("rollout", rollout) }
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

#[cfg(test)]
pub(crate) mod tests;
