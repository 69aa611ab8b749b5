//! Rebuilds a definition from the three released types.

use crate::Spec;
use crate::spec::{self as released, DataSettings, HttpRoute, OnPartition, Rollout, Route};

use super::{SpecLabels, encode, labels};
use crate::definition::{
    Auth, Backup, CheckOptions, Definition, Health, Lan, Network, Port, Share, Update, UpdateStrategy, Volume,
};

/// A definition with the defaults for every key that is stored outside the spec.
pub fn decode_spec(spec: &Spec) -> Definition {
    decode(spec, &Rollout::default(), &DataSettings::default())
}

pub fn decode(spec: &Spec, rollout: &Rollout, settings: &DataSettings) -> Definition {
    let (volumes, shares) = storage(spec, settings);
    let mut placement = spec.placement.clone();
    if settings.has_auto_partition {
        placement.on_partition = OnPartition::Auto;
    }
    let ports = spec.ports.iter().map(|(name, stored)| {
        (name.clone(), port(spec, *stored, rollout.routes.get(name), settings.http.get(name)))
    });
    let backup = rollout.protection.backup.clone().map(|released::Backup { to, schedule, keep }| Backup {
        to,
        schedule,
        keep,
        start_empty: settings.starts_empty,
        // Only the deployment acts on this key.
        omit_shares: Vec::new(),
        verify: settings.verify.clone(),
    });

    Definition {
        schema: spec.schema,
        tenant: spec.tenant.clone(),
        kind: spec.kind,
        resources: spec.resources,
        hypervisor: spec.hypervisor,
        kvm: spec.kvm,
        notify: spec.notify,
        can_shutdown: spec.can_shutdown,
        live_migration: spec.live_migration,
        stop_timeout_ms: Some(spec.stop_timeout_ms),
        health: Health::new(&spec.health, &CheckOptions::new()),
        restart: spec.restart,
        account: spec.account.clone(),
        interfaces: spec.interfaces.clone(),
        vsock_cid: spec.vsock_cid,
        devices: spec.devices.clone(),
        credentials: spec.credentials.clone(),
        agent: spec.agent.clone(),
        identity: spec.identity.clone(),
        secrets: spec.secrets.clone(),
        host_key: spec.host_key,
        schedule: spec.schedule.clone(),
        timeout_ms: spec.timeout_ms,
        arguments: spec.arguments.clone(),
        isolated: spec.isolated,
        placement,
        update: update(spec, rollout),
        volumes,
        shares,
        labels: labels::of_user(spec),
        network: network(spec),
        ports: ports.collect(),
        replicas: rollout.replicas,
        backup,
        // Only the deployment acts on this key.
        auto_backup: true,
        renamed_from: settings.renamed_from.as_ref().map(|former| former.name().to_string()),
        autostart: settings.starts_stopped.then_some(false),
        runner: spec.runner_facts(),
        generated_secrets: [].into(),
        ignored: Vec::new(),
    }
}

fn update(spec: &Spec, rollout: &Rollout) -> Update {
    Update {
        rollback: spec.update.rollback,
        rollback_data: rollout.protection.rollback_data.then_some(true),
        auto_rollback_data: rollout.protection.auto_rollback_data,
        max_parallel: rollout.max_parallel,
        canary: rollout.canary,
        promote: rollout.promote,
        min_healthy_ms: rollout.min_healthy_ms,
        after: rollout.after.iter().map(|vm| vm.name().to_string()).collect(),
        strategy: match rollout.strategy {
            released::UpdateStrategy::Surge => UpdateStrategy::Surge,
            released::UpdateStrategy::Restart if spec.switches() => UpdateStrategy::Switch,
            released::UpdateStrategy::Restart => UpdateStrategy::Restart,
        },
    }
}

fn network(spec: &Spec) -> Option<Network> {
    let released::Network { mode, allow_from, multi_queue, egress, allow_to } = spec.network.clone()?;
    let lans =
        spec.lans().map(|(name, mac)| (name.to_owned(), Lan { mac: mac.map(str::to_owned) })).collect();
    Some(Network {
        mode,
        allow_from,
        multi_queue,
        egress: Some(egress),
        allow_to,
        lans,
        ipv6: spec.has_ipv6(),
    })
}

fn port(spec: &Spec, stored: released::Port, route: Option<&Route>, http: Option<&HttpRoute>) -> Port {
    let released::Port { port, publish, protocol } = stored;
    let Route { domains, allow_clients, prefer_local } = route.cloned().unwrap_or_default();
    let HttpRoute { paths, redirect_from, response_headers, speaks, auth, .. } =
        http.cloned().unwrap_or_default();
    Port {
        port,
        publish,
        protocol,
        domains,
        allow_clients,
        prefer_local,
        paths,
        redirect_from,
        response_headers,
        speaks,
        allow_clients_on: [].into(),
        auth: auth.map(|released::Auth { vm, port, path, headers, except, .. }| Auth {
            vm,
            port,
            path,
            headers,
            except,
            only: [].into(),
            allow_preflight: false,
            allow_other_interfaces: !spec.interfaces.is_empty() || spec.is_on_lan(),
        }),
    }
}

/// The volumes of the shares that hold state are last, in the order of the shares. One that a flake has spelled out with
/// other values stays a volume, so that it encodes to the same bytes.
fn storage(spec: &Spec, settings: &DataSettings) -> (Vec<Volume>, Vec<Share>) {
    let mut disks = spec.volumes.clone();
    let mut shares: Vec<_> = spec.shares.iter().map(|stored| share(stored.clone(), settings)).collect();
    for share in shares.iter_mut().rev() {
        if let Some(stored) = disks.pop_if(|last| *last == encode::volume(share.storage())) {
            let Volume { renamed_from, mount_point, .. } = volume(stored, settings);
            share.state = true;
            share.renamed_from = renamed_from.map(|name| name.to_string());
            share.mount_point = mount_point;
        }
    }
    (disks.into_iter().map(|stored| volume(stored, settings)).collect(), shares)
}

fn volume(stored: released::Volume, settings: &DataSettings) -> Volume {
    let key = stored.volume_name();
    let renamed_from = key.as_ref().and_then(|key| settings.renamed_volumes.get(key)).cloned();
    let mount_point = key.as_ref().and_then(|key| settings.mount_points.get(key)).cloned();
    let released::Volume { name, image, size_mib, kind, fs_type, label } = stored;
    Volume { name, image, size_mib, kind, fs_type, label, renamed_from, mount_point }
}

fn share(stored: released::Share, settings: &DataSettings) -> Share {
    let released::Share { tag, source, protocol, read_only, socket } = stored;
    let disposable = settings.disposable.contains(&source);
    Share {
        tag,
        source,
        protocol,
        read_only,
        socket,
        state: false,
        renamed_from: None,
        mount_point: None,
        disposable,
    }
}
