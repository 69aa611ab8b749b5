//! Puts the settings back into a spec.

use super::{Auth, Backup, HttpRoute, Rollout, Route, Settings, UpdateStrategy};
use crate::definition::{self, Definition, OnPartition, Port, Update};

impl Settings {
    /// The whole definition. The keys on which only a deployment acts have their defaults.
    pub fn definition(&self, spec: &Definition) -> Definition {
        let Self { rollout, data, .. } = self;
        let backup =
            rollout.protection.backup.clone().map(|Backup { to, schedule, keep }| definition::Backup {
                to,
                schedule,
                keep,
                start_empty: data.starts_empty,
                omit_shares: Vec::new(),
                verify: data.verify.clone(),
            });
        let ports = spec.ports.iter().map(|(name, port)| (name.clone(), self.port(spec, name, port)));
        let mut definition = Definition {
            health: spec.health.with_options(&self.check_options),
            update: update(&spec.update, rollout),
            ports: ports.collect(),
            replicas: rollout.replicas,
            backup,
            renamed_from: data.renamed_from.as_ref().map(|former| former.name().to_string()),
            autostart: data.starts_stopped.then_some(false),
            ..spec.clone()
        };
        if data.has_auto_partition {
            definition.placement.on_partition = OnPartition::Auto;
        }
        for disk in &mut definition.disks {
            let Some(name) = disk.storage().volume_name() else { continue };
            disk.renamed_from = data.renamed_volumes.get(&name).cloned();
            disk.mount_point = data.mount_points.get(&name).cloned();
        }
        for share in &mut definition.shares {
            share.disposable = data.disposable.contains(&share.source);
            if share.state
                && let Some(name) = share.storage().volume_name()
            {
                share.renamed_from = data.renamed_volumes.get(&name).map(ToString::to_string);
                share.mount_point = data.mount_points.get(&name).cloned();
            }
        }
        definition
    }

    fn port(&self, spec: &Definition, name: &str, port: &Port) -> Port {
        let Route { domains, allow_clients, prefer_local } =
            self.rollout.routes.get(name).cloned().unwrap_or_default();
        let HttpRoute { paths, redirect_from, response_headers, speaks, auth } =
            self.data.http.get(name).cloned().unwrap_or_default();
        let guarded = self.guarded_paths.get(name).cloned().unwrap_or_default();
        let auth = auth.map(|Auth { vm, port, path, headers, except }| definition::Auth {
            vm,
            port,
            path,
            headers,
            except,
            only: guarded.auth,
            allow_preflight: guarded.allow_preflight,
            allow_other_interfaces: !spec.interfaces.is_empty() || spec.is_on_lan(),
        });
        let allow_clients_on = guarded.clients;
        Port {
            domains,
            allow_clients,
            allow_clients_on,
            prefer_local,
            paths,
            redirect_from,
            response_headers,
            speaks,
            auth,
            ..*port
        }
    }
}

fn update(stored: &Update, rollout: &Rollout) -> Update {
    Update {
        rollback: stored.rollback,
        rollback_data: rollout.protection.rollback_data.then_some(true),
        auto_rollback_data: rollout.protection.auto_rollback_data,
        max_parallel: rollout.max_parallel,
        canary: rollout.canary,
        promote: rollout.promote,
        min_healthy_ms: rollout.min_healthy_ms,
        after: rollout.after.iter().map(|vm| vm.name().to_string()).collect(),
        strategy: match rollout.strategy {
            UpdateStrategy::Surge => definition::UpdateStrategy::Surge,
            UpdateStrategy::Restart => stored.strategy,
        },
    }
}
