//! Takes the settings out of a definition.

use std::collections::BTreeSet;

use super::{
    Auth, Backup, DataSettings, GuardedPaths, GuardedPorts, HttpRoute, Protection, Rollout, Route, Routes,
    UpdateStrategy,
};
use crate::definition::{self, CheckOptions, Definition, OnPartition, Port, Share, Storage, Update};

impl Definition {
    /// The definition as a generation stores it, and as hosts receive it: without its [settings](super::Settings), without
    /// the keys on which only a deployment acts, and with one form for equal meanings.
    #[must_use]
    pub fn spec(&self) -> Self {
        let mut spec = Self {
            stop_timeout_ms: Some(self.stop_timeout()),
            health: self.health.with_options(&CheckOptions::new()),
            update: Update { rollback: self.update.rollback, ..Update::default() },
            generated_secrets: [].into(),
            replicas: None,
            backup: None,
            auto_backup: true,
            renamed_from: None,
            autostart: None,
            ignored: Vec::new(),
            ..self.clone()
        };
        if self.switches() {
            spec.update.strategy = definition::UpdateStrategy::Switch;
        }
        if let Some(network) = &mut spec.network {
            network.egress = Some(network.limit());
        }
        for port in spec.ports.values_mut() {
            *port = Port::new(port.port, port.publish, port.protocol);
        }
        for disk in &mut spec.disks {
            disk.renamed_from = None;
            disk.mount_point = None;
        }
        for (index, share) in spec.shares.iter_mut().enumerate() {
            share.state = self.declares_volume(index);
            share.renamed_from = None;
            share.mount_point = None;
            share.disposable = false;
        }
        spec.resolve_on_partition();
        spec
    }

    /// The replicas and the update rules, with the [protection](Self::protection) and the [routes](Self::routes).
    pub fn rollout(&self) -> Rollout {
        let update = &self.update;
        let after: BTreeSet<_> = update.after.iter().filter_map(|name| self.resolve(name)).collect();
        Rollout {
            replicas: self.replicas,
            max_parallel: update.max_parallel,
            canary: update.canary,
            promote: update.promote,
            min_healthy_ms: update.min_healthy_ms,
            after: after.into_iter().collect(),
            strategy: match update.strategy {
                definition::UpdateStrategy::Restart | definition::UpdateStrategy::Switch => {
                    UpdateStrategy::Restart
                }
                definition::UpdateStrategy::Surge => UpdateStrategy::Surge,
            },
            protection: self.protection(),
            routes: self.routes(),
        }
    }

    pub fn protection(&self) -> Protection {
        let backup = self.backup.clone().map(|backup| Backup {
            to: backup.to,
            schedule: backup.schedule,
            keep: backup.keep,
        });
        let Update { rollback_data, auto_rollback_data, .. } = self.update;
        Protection { backup, rollback_data: rollback_data == Some(true), auto_rollback_data }
    }

    /// Omits the ports that have only defaults.
    pub fn routes(&self) -> Routes {
        let routes = self.ports.iter().map(|(name, port)| {
            let Port { domains, allow_clients, prefer_local, .. } = port.clone();
            (name.clone(), Route { domains, allow_clients, prefer_local })
        });
        routes.filter(|(_, route)| *route != Route::default()).collect()
    }

    /// The keys about data, and the rest of the routes.
    pub fn data_settings(&self) -> DataSettings {
        let mut settings = DataSettings {
            renamed_from: self.former_id(),
            starts_stopped: self.starts_stopped(),
            ..DataSettings::default()
        };
        if let Some(backup) = &self.backup {
            settings.starts_empty = backup.start_empty;
            settings.verify.clone_from(&backup.verify);
        }
        for storage in self.storage().filter(Storage::is_recorded) {
            let name = storage.volume_name();
            settings.mount_points.extend(name.clone().zip(storage.mount_point.map(str::to_owned)));
            settings.renamed_volumes.extend(name.zip(storage.renamed_from));
        }
        let disposable = self.shares.iter().filter(|share| share.disposable);
        settings.disposable = disposable.map(|share| share.source.clone()).collect();
        settings.has_auto_partition =
            self.placement.on_partition == OnPartition::Auto && self.shares.iter().any(Share::is_writable);
        let routes = self.ports.iter().map(|(name, port)| (name.clone(), http_route(port.clone())));
        settings.http = routes.filter(|(_, route)| *route != HttpRoute::default()).collect();
        settings
    }

    pub fn guarded_paths(&self) -> GuardedPorts {
        let ports = self.ports.iter().map(|(name, port)| {
            let auth = port.auth.as_ref().map_or_default(|auth| auth.only.clone());
            let allow_preflight = port.auth.as_ref().is_some_and(|auth| auth.allow_preflight);
            (name.clone(), GuardedPaths { clients: port.allow_clients_on.clone(), auth, allow_preflight })
        });
        ports.filter(|(_, paths)| *paths != GuardedPaths::default()).collect()
    }
}

fn http_route(port: Port) -> HttpRoute {
    let Port { paths, redirect_from, response_headers, speaks, auth, .. } = port;
    let auth = auth.map(|definition::Auth { vm, port, path, headers, except, .. }| Auth {
        vm,
        port,
        path,
        headers,
        except,
    });
    HttpRoute { paths, redirect_from, response_headers, speaks, auth }
}
