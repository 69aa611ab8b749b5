//! Maps a definition to the three released types.

use std::collections::BTreeSet;

use crate::Spec;
use crate::spec::{
    self as released, DataSettings, HttpRoute, OnPartition, Placement, Protection, Rollout, Route, Routes,
    VolumeKind,
};
use blixard_types::VolumeName;

use super::labels;
use super::storage::DIRECTORY_SIZE_MIB;
use crate::definition::{Auth, Definition, Network, Port, Share, Storage, Update, UpdateStrategy};

/// The part that hosts receive, and whose digest identifies a generation.
pub fn encode_spec(definition: &Definition) -> Spec {
    let storage = definition.storage();
    Spec {
        schema: definition.schema,
        tenant: definition.tenant.clone(),
        kind: definition.kind,
        resources: definition.resources,
        hypervisor: definition.hypervisor,
        kvm: definition.kvm,
        notify: definition.notify,
        can_shutdown: definition.can_shutdown,
        live_migration: definition.live_migration,
        // A deployment raises this default, unless the VM's runner is unchanged.
        stop_timeout_ms: definition.stop_timeout_ms.unwrap_or(crate::definition::FORMER_STOP_TIMEOUT_MS),
        health: definition.health.released(),
        restart: definition.restart,
        account: definition.account.clone(),
        interfaces: definition.interfaces.clone(),
        vsock_cid: definition.vsock_cid,
        devices: definition.devices.clone(),
        credentials: definition.credentials.clone(),
        agent: definition.agent.clone(),
        identity: definition.identity.clone(),
        secrets: definition.secrets.clone(),
        host_key: definition.host_key,
        schedule: definition.schedule.clone(),
        timeout_ms: definition.timeout_ms,
        arguments: definition.arguments.clone(),
        isolated: definition.isolated,
        placement: placement(&definition.placement, &storage),
        update: released::Update { rollback: definition.update.rollback },
        volumes: storage.into_iter().map(volume).collect(),
        shares: definition.shares.iter().map(share).collect(),
        labels: labels::stored(definition),
        network: definition.network.as_ref().map(network),
        ports: definition.ports.iter().map(|(name, written)| (name.clone(), port(written))).collect(),
    }
}

/// `auto` is stored only where it differs from `stop`, so that other specs keep the digests of the first release.
fn placement(written: &Placement, storage: &[Storage<'_>]) -> Placement {
    let has = |kind| storage.iter().any(|volume| volume.kind == kind);
    let can_move = !has(VolumeKind::Local) || has(VolumeKind::Shared);
    let mut placement = written.clone();
    if placement.on_partition == OnPartition::Auto && can_move {
        placement.on_partition = OnPartition::Stop;
    }
    placement
}

pub(super) fn volume(storage: Storage<'_>) -> released::Volume {
    released::Volume {
        name: storage.name,
        image: storage.backing.encode(),
        size_mib: storage.size_mib.unwrap_or(DIRECTORY_SIZE_MIB),
        kind: storage.kind,
        fs_type: storage.fs_type,
        label: storage.label.map(str::to_owned),
    }
}

fn share(share: &Share) -> released::Share {
    let Share { tag, source, protocol, read_only, socket, .. } = share.clone();
    released::Share { tag, source, protocol, read_only, socket }
}

fn network(network: &Network) -> released::Network {
    let Network { mode, allow_from, multi_queue, allow_to, .. } = network.clone();
    released::Network { mode, allow_from, multi_queue, egress: network.stored_egress(), allow_to }
}

const fn port(&Port { port, publish, protocol, .. }: &Port) -> released::Port {
    released::Port { port, publish, protocol }
}

/// The replicas and the update rules, with the [protection](encode_protection) and the [routes](encode_routes).
pub fn encode_rollout(definition: &Definition) -> Rollout {
    let update = &definition.update;
    let after: BTreeSet<_> = update.after.iter().filter_map(|name| definition.resolve(name)).collect();
    Rollout {
        replicas: definition.replicas,
        max_parallel: update.max_parallel,
        canary: update.canary,
        promote: update.promote,
        min_healthy_ms: update.min_healthy_ms,
        after: after.into_iter().collect(),
        strategy: match update.strategy {
            UpdateStrategy::Restart | UpdateStrategy::Switch => released::UpdateStrategy::Restart,
            UpdateStrategy::Surge => released::UpdateStrategy::Surge,
        },
        protection: encode_protection(definition),
        routes: encode_routes(definition),
    }
}

pub fn encode_protection(definition: &Definition) -> Protection {
    let backup = definition.backup.clone().map(|backup| released::Backup {
        to: backup.to,
        schedule: backup.schedule,
        keep: backup.keep,
    });
    let Update { rollback_data, auto_rollback_data, .. } = definition.update;
    Protection { backup, rollback_data: rollback_data == Some(true), auto_rollback_data }
}

/// Omits the ports that have only defaults.
pub fn encode_routes(definition: &Definition) -> Routes {
    let routes = definition.ports.iter().map(|(name, port)| {
        let Port { domains, allow_clients, prefer_local, .. } = port.clone();
        (name.clone(), Route { domains, allow_clients, prefer_local })
    });
    routes.filter(|(_, route)| *route != Route::default()).collect()
}

/// The keys of state machine version 11 that hosts do not receive.
pub fn encode_data_settings(definition: &Definition) -> DataSettings {
    let mut settings = DataSettings {
        renamed_from: definition.former_id(),
        starts_stopped: definition.starts_stopped(),
        ..DataSettings::default()
    };
    if let Some(backup) = &definition.backup {
        settings.starts_empty = backup.start_empty;
        settings.verify.clone_from(&backup.verify);
    }
    for storage in definition.storage().into_iter().filter(Storage::is_recorded) {
        let name = storage.name.parse::<VolumeName>().ok();
        settings.mount_points.extend(name.clone().zip(storage.mount_point.map(str::to_owned)));
        settings.renamed_volumes.extend(name.zip(storage.renamed_from));
    }
    let disposable = definition.shares.iter().filter(|share| share.disposable);
    settings.disposable = disposable.map(|share| share.source.clone()).collect();
    settings.has_auto_partition = definition.placement.on_partition == OnPartition::Auto
        && definition.shares.iter().any(Share::is_writable);
    let routes = definition.ports.iter().map(|(name, port)| (name.clone(), http_route(port.clone())));
    settings.http = routes.filter(|(_, route)| *route != HttpRoute::default()).collect();
    settings
}

fn http_route(port: Port) -> HttpRoute {
    let Port { paths, redirect_from, response_headers, speaks, auth, .. } = port;
    let auth = auth.map(|Auth { vm, port, path, headers, except, .. }| released::Auth {
        vm,
        port,
        path,
        headers,
        except,
    });
    HttpRoute { paths, redirect_from, response_headers, speaks, auth }
}
