//! Gives evaluated VMs the defaults that have changed between releases. A stored generation keeps its values, because an
//! unchanged flake must restart no VM.

use std::sync::Arc;

use blixard_model::definition::{
    Backup, Egress, FORMER_STOP_TIMEOUT_MS, Network, NetworkMode, OnPartition, STOP_TIMEOUT_MS,
};
use blixard_model::{Definition, RepositoryName, VmId};

use crate::deploy::validate::ValidatedVm;
use crate::model::{ClusterState, Feature};

/// Resolves the defaults for the protection of data. It takes each group as one VM.
pub fn protect(state: &ClusterState, vms: &mut [ValidatedVm]) {
    for vm in vms {
        if state.has(Feature::AutoRollbackData)
            && vm.definition.rolls_data_back_by_default()
            && !stays_without_trials(state, vm)
        {
            Arc::make_mut(&mut vm.definition).update.auto_rollback_data = true;
        }
        if let Some(repository) = default_repository(state, vm) {
            Arc::make_mut(&mut vm.definition).backup = Some(Backup::to(repository));
        }
    }
}

/// Whether the runner is deployed already, without trials. The same code migrates no data, so its flake stays unchanged.
fn stays_without_trials(state: &ClusterState, vm: &ValidatedVm) -> bool {
    let target = state.vms.get(&vm.vm).and_then(|present| present.target_generation());
    target.is_some_and(|target| target.closure.root == vm.out) && !state.data.has_trials(&vm.vm)
}

/// The only repository of the VM's tenant. A VM keeps that one when its tenant gets another.
fn default_repository(
    state: &ClusterState,
    ValidatedVm { vm, definition, spec, .. }: &ValidatedVm,
) -> Option<RepositoryName> {
    let is_wanted = state.has(Feature::AutoBackup)
        && definition.auto_backup
        && definition.backup.is_none()
        && definition.storage().any(|volume| volume.is_recorded())
        && spec.allows_scheduled_backups();
    if !is_wanted {
        return None;
    }
    let declared = state.data.policy.repositories.get(vm.tenant())?;
    let name = if declared.len() == 1 {
        declared.keys().next()?
    } else {
        let former = definition.former_id();
        let members = former.iter().chain([vm]).flat_map(|name| state.members_of(name));
        let mut present = members.filter_map(|(id, _)| state.data.backup_setting(id));
        let is_default = |backup: &&blixard_model::settings::Backup| {
            let default = Backup::to(backup.to.clone());
            (&backup.schedule, backup.keep) == (&default.schedule, default.keep)
        };
        &present.find(is_default)?.to
    };
    declared.contains_key(name).then(|| name.clone())
}

/// Keeps a VM without `egress` from private networks. If it has no interface for that, its runner could still connect anywhere, so
/// it gets the limit if its tenant must have one, or if it `has_limit` already.
fn limit_egress(state: &ClusterState, vm: &mut ValidatedVm, has_limit: bool) {
    let ValidatedVm { vm: id, definition, spec, .. } = vm;
    if definition.network.as_ref().is_some_and(|network| network.egress.is_some()) {
        return;
    }
    let tenant = state.access.policy.as_ref().and_then(|policy| policy.tenants.get(id.tenant()));
    let allowed = tenant.map_or(Egress::All, |tenant| tenant.allow.egress);
    let has_interface = spec.uses_cluster_network() || spec.has_user_interface();
    let has_own_tap = spec.own_taps().next().is_some();
    let is_supported = if spec.uses_cluster_network() {
        state.has(Feature::PrivateEgress)
    } else {
        state.require_everywhere(Feature::PrivateEgress).is_ok()
    };
    if is_supported && (has_interface || has_own_tap || !allowed.is_all() || has_limit) {
        let network =
            spec.network.get_or_insert_with(|| Network { mode: NetworkMode::None, ..Network::default() });
        network.egress = Some(if has_interface { Egress::Internet } else { allowed.min(Egress::Internet) });
    }
}

/// Whether the VM still has a generation from the time when `"all"` was the default.
fn has_former_egress(state: &ClusterState, id: &VmId) -> bool {
    let mut generations = state.vms.get(id).into_iter().flat_map(|vm| vm.generations.values());
    !state.has(Feature::PrivateEgress)
        || generations.any(|generation| {
            generation.revision <= state.private_egress_since
                && state.specs.get(&generation.spec).is_some_and(|spec| spec.egress().is_all())
        })
}

pub fn apply(state: &ClusterState, vms: &mut [ValidatedVm]) {
    for vm in vms {
        let target = state.vms.get(&vm.vm).and_then(|present| present.target_generation());
        let present = target.and_then(|target| state.specs.get(&target.spec));
        let deployed =
            if target.is_some_and(|target| target.closure.root == vm.out) { present } else { None };
        // Another timeout would restart a guest that otherwise keeps running.
        let running = if vm.spec.switches() { present } else { deployed };
        let keeps_timeout = running.is_some_and(|spec| spec.stop_timeout() == FORMER_STOP_TIMEOUT_MS);
        // Until the feature is active, a builder of the last release may deploy the same flake.
        if vm.definition.stop_timeout_ms.is_none() && state.has(Feature::LongerStopTimeout) && !keeps_timeout
        {
            vm.spec.stop_timeout_ms = Some(STOP_TIMEOUT_MS);
        }
        // Another limit would restart a guest that otherwise keeps running, too.
        let kept =
            deployed.or_else(|| running.filter(|spec| spec.runner.boot_parts == vm.spec.runner.boot_parts));
        let drops_network = |spec: &Definition| spec.network.is_some() && vm.spec.network.is_none();
        let was_written = |spec: &Definition| spec.network.is_some() && !has_former_egress(state, &vm.vm);
        if !kept.is_some_and(|spec| spec.egress().is_all() && !drops_network(spec) && !was_written(spec)) {
            limit_egress(state, vm, kept.is_some());
        }
        // The first release has stored `stop` as the default.
        if vm.spec.placement.on_partition == OnPartition::Auto {
            vm.spec.placement.on_partition = OnPartition::Stop;
            if deployed != Some(&vm.spec) {
                vm.spec.placement.on_partition = OnPartition::Auto;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::Definition;
    use blixard_model::settings::Protection;

    use super::*;
    use crate::cluster::state::version::StateMachineVersion;
    use crate::data::state::Protected;
    use crate::deploy::tests::{parsed, validated};
    use crate::fixture::{Cluster, policy, spec, vm};

    fn deployed_as(state: &ClusterState, runner: &str, stop_timeout_ms: Option<u64>) -> Definition {
        let mut spec =
            Definition { stop_timeout_ms: stop_timeout_ms.or(Some(FORMER_STOP_TIMEOUT_MS)), ..spec(100) };
        spec.placement.on_partition = OnPartition::Auto;
        let definition = Definition { stop_timeout_ms, ..spec.clone() };
        let mut vms = [ValidatedVm { spec, ..validated("db", runner, definition) }];
        apply(state, &mut vms);
        vms[0].spec.clone()
    }

    fn cluster() -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("db", "a", spec(100));
        cluster
    }

    /// A VM with a volume and these keys.
    fn evaluated(runner: &str, keys: &str) -> [ValidatedVm; 1] {
        let json = format!(
            r#"{{"schema":1,"resources":{{"vcpus":1,"memoryMib":64}},"volumes":[{{"name":"a","image":"a","sizeMib":8}}]{keys}}}"#
        );
        let definition = Definition::parse(&serde_json::from_str(&json).unwrap()).unwrap();
        [parsed("db", runner, definition)]
    }

    fn egress(cluster: &Cluster, runner: &str, keys: &str) -> Egress {
        let mut vms = evaluated(runner, keys);
        apply(&cluster.state, &mut vms);
        vms[0].spec.egress()
    }

    #[test]
    fn new_runner_reaches_no_private_network() {
        let user = r#","interfaces":[{"kind":"user","id":"u","mac":"02:00:00:00:00:01"}]"#;
        let tap = user.replace("user", "tap");
        for keys in [r#","identity":{},"network":{}"#, user, &tap] {
            assert_eq!(
                ["a", "b"].map(|runner| egress(&cluster(), runner, keys)),
                [Egress::All, Egress::Internet]
            );
        }
        assert_eq!(egress(&cluster(), "b", r#","identity":{},"network":{"egress":"all"}"#), Egress::All);
    }

    #[test]
    fn removed_egress_keeps_its_access_only_if_that_was_the_default() {
        let mut cluster = cluster();
        let network = r#","identity":{},"network":{}"#;
        let [open] = evaluated("b", r#","identity":{},"network":{"egress":"all"}"#);
        cluster.deploy("db", "b", open.spec);
        assert_eq!(egress(&cluster, "b", network), Egress::Internet);
        cluster.state.private_egress_since = cluster.state.applied.revision();
        assert_eq!(egress(&cluster, "b", network), Egress::All);
    }

    #[test]
    fn switching_guest_keeps_its_access_until_it_reboots() {
        let keys = |kernel| {
            let switch = r#","identity":{},"network":{},"agent":{"transport":"serial"},"update":{"strategy":"switch"}"#;
            format!(r#"{switch},"labels":{{"blixard/boot.kernel":"{kernel}"}}"#)
        };
        let mut cluster = cluster();
        let [open] = evaluated("b", &keys("old"));
        cluster.deploy("db", "b", open.spec);
        cluster.state.private_egress_since = cluster.state.applied.revision();
        assert_eq!(egress(&cluster, "c", &keys("old")), Egress::All);
        assert_eq!(egress(&cluster, "c", &keys("new")), Egress::Internet);
    }

    #[test]
    fn runner_without_an_interface_gets_the_limit_of_its_tenant() {
        let mut cluster = cluster();
        assert_eq!(egress(&cluster, "b", ""), Egress::All);
        cluster.ok(policy(r#"{"tenants":{"default":{"allow":{"egress":"none"}}}}"#));
        assert_eq!(egress(&cluster, "b", ""), Egress::None);
    }

    fn protection(cluster: &Cluster, keys: &str) -> Protection {
        let mut vms = evaluated("b", keys);
        protect(&cluster.state, &mut vms);
        vms[0].definition.protection()
    }

    fn with_repositories(cluster: &mut Cluster, names: &[&str]) {
        let repository = |name| format!(r#""{name}":{{"url":"/srv/{name}","secret":"restic"}}"#);
        let all: Vec<_> = names.iter().map(repository).collect();
        cluster.ok(policy(&format!(r#"{{"backupRepositories":{{"default":{{{}}}}}}}"#, all.join(","))));
    }

    #[test]
    fn data_of_a_single_service_is_rolled_back() {
        let is_automatic = |keys| protection(&cluster(), keys).auto_rollback_data;
        assert!(is_automatic(""));
        for keys in [
            r#","replicas":2"#,
            r#","kind":"task""#,
            r#","update":{"rollback":false}"#,
            r#","update":{"rollbackData":false}"#,
        ] {
            assert!(!is_automatic(keys), "{keys}");
        }
    }

    #[test]
    fn deployed_runner_keeps_its_kind_of_rollback() {
        let mut cluster = cluster();
        let settings = protection(&cluster, "");
        cluster.deploy("db", "b", spec(100));
        assert!(!protection(&cluster, "").auto_rollback_data);
        cluster.state.data.protected.insert(vm("db"), Protected { settings, backups: <_>::default() });
        assert!(protection(&cluster, "").auto_rollback_data);
    }

    #[test]
    fn only_repository_is_the_default_and_stays_so() {
        let repository =
            |cluster: &Cluster, keys| protection(cluster, keys).backup.map(|backup| backup.to.to_string());
        let mut cluster = cluster();
        with_repositories(&mut cluster, &["one"]);
        assert_eq!(repository(&cluster, r#","autoBackup":false"#), None);
        let settings = protection(&cluster, "");
        with_repositories(&mut cluster, &["another", "one"]);
        assert_eq!(repository(&cluster, ""), None);
        cluster.state.data.protected.insert(vm("db"), Protected { settings, backups: <_>::default() });
        assert_eq!(repository(&cluster, "").as_deref(), Some("one"));
    }

    #[test]
    fn held_cluster_stores_no_default_protection() {
        let mut cluster = cluster();
        with_repositories(&mut cluster, &["one"]);
        cluster.state.machine_version = StateMachineVersion::V12;
        assert_eq!(protection(&cluster, ""), Protection::default());
    }

    #[test]
    fn unchanged_vm_keeps_the_former_defaults() {
        assert_eq!(deployed_as(&cluster().state, "a", None), spec(100));
    }

    #[test]
    fn new_runner_gets_the_current_defaults() {
        let mut cluster = cluster();
        let changed = deployed_as(&cluster.state, "b", None);
        assert_eq!((changed.placement.on_partition, changed.stop_timeout()), (OnPartition::Auto, 120_000));
        cluster.deploy("db", "b", changed.clone());
        assert_eq!(deployed_as(&cluster.state, "b", None), changed);
    }

    #[test]
    fn held_cluster_keeps_the_former_stop_timeout() {
        let mut cluster = cluster();
        cluster.state.machine_version = StateMachineVersion::V12;
        assert_eq!(deployed_as(&cluster.state, "b", None).stop_timeout(), FORMER_STOP_TIMEOUT_MS);
    }

    #[test]
    fn written_stop_timeout_is_never_replaced() {
        for (runner, written) in [("a", STOP_TIMEOUT_MS), ("b", FORMER_STOP_TIMEOUT_MS)] {
            assert_eq!(deployed_as(&cluster().state, runner, Some(written)).stop_timeout(), written);
        }
    }
}
