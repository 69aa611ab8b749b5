//! The text that `blixardd recover` prints: the consequences of a recovery, and the steps that follow it.

use std::collections::BTreeSet;
use std::fmt;

use blixard_model::text::count;
use blixard_model::{NodeName, VmId, VolumeId};

use super::{BackupSource, Recovery};
use crate::data::state::LastBackup;
use crate::vm::state::pending::{backup_note, restore_command, restore_hint};

fn list<'a>(names: impl IntoIterator<Item = &'a NodeName>) -> String {
    names.into_iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Recovery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_source(out)?;
        if !self.cut_off.is_empty() {
            writeln!(
                out,
                "These nodes will be cut off, and their certificates revoked: {}. Make sure \
                 that none of them is still running: this server does not see what they commit, so a VM \
                 could run twice. A node returns with its volumes through `blixardd rejoin`.",
                list(&self.cut_off)
            )?;
        }
        if self.backup.is_some() {
            writeln!(
                out,
                "Warning: the backup cannot know of a later pause of failover, or of later nodes and VMs. Such VMs \
                 may run without a deadline, so every other machine of the cluster must be off or disconnected."
            )?;
        }
        let placed = count(self.placed, "VM");
        match self.quarantine_ms.div_ceil(1000) {
            0 => writeln!(out, "{placed} will be rescheduled at once, because no other node is running.")?,
            seconds => writeln!(
                out,
                "{placed} will be rescheduled, at the earliest {seconds} s after this server becomes the leader. \
                 With --node-off for every other node, there is no wait."
            )?,
        }
        for (vm, node) in self.kept.iter().filter(|(_, node)| !self.is_off(node)) {
            writeln!(
                out,
                "{vm} may still run on {node} without a deadline. It waits until you confirm that {node} is off."
            )?;
        }
        for node in self.unfenced.iter().filter(|node| !self.is_off(node)) {
            writeln!(
                out,
                "{node} has no lease deadline. No VM starts until you confirm that {node} is off."
            )?;
        }
        if !self.ended.is_empty() {
            writeln!(
                out,
                "This work may have been completed since, and will be ended: {}.",
                self.ended.join(", ")
            )?;
        }
        for (volume, node) in &self.volumes {
            writeln!(out, "Volume {volume} is on {node}. Its VM waits until {node} rejoins.")?;
        }
        if self.off.iter().any(|node| node.removed) {
            let removed = self.off.iter().filter(|node| node.removed).map(|node| &node.name);
            writeln!(out, "These nodes are confirmed to be off, and will be removed: {}.", list(removed))?;
        }
        if self.cut_off.iter().any(|node| !self.is_off(node)) {
            let unconfirmed = list(self.cut_off.iter().filter(|node| !self.is_off(node)));
            writeln!(
                out,
                "These nodes stay listed as lost, unless you pass --node-off NAME for each: {unconfirmed}."
            )?;
        }
        self.tokens.fmt(out)
    }
}

impl Recovery {
    fn is_off(&self, name: &NodeName) -> bool {
        self.off.iter().any(|node| node.name == *name)
    }

    fn backup_of(&self, vm: &VmId) -> &LastBackup {
        static UNKNOWN: LastBackup = LastBackup::Unknown;
        self.backups.get(vm).unwrap_or(&UNKNOWN)
    }

    fn write_source(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(BackupSource { age_ms, name, replaces }) = &self.backup else {
            let newest = self
                .newest_ms
                .map_or_else(|| "of unknown age".to_owned(), |ms| format!("{} s old", ms / 1000));
            return writeln!(
                out,
                "The newest event on this server is {newest}. Changes that were committed without this server \
                 are lost."
            );
        };
        writeln!(out, "The backup is {} s old. Later changes are lost.", age_ms / 1000)?;
        if !replaces {
            return writeln!(out, "This machine becomes the new node {name}.");
        }
        writeln!(
            out,
            "This machine replaces the node {name}. This requires --node-off {name}, which confirms that no other \
             machine is running as {name}."
        )?;
        self.own_volumes.iter().try_for_each(|volume| {
            let restore = restore_hint(&volume.vm, self.backup_of(&volume.vm));
            writeln!(out, "Volume {volume} must be on this machine. If it is lost, {restore}. Otherwise `blixard volume forget {volume}` gives its VM an empty one.")
        })
    }

    /// The commands that the operator runs after the recovery, one per line, with comments.
    pub fn next_steps(&self) -> Vec<String> {
        let mut steps = vec!["systemctl start blixardd".to_owned()];
        steps.extend(self.tokens.next_step());
        steps.extend(
            self.has_policy
                .then(|| "blixard cluster apply  # restores later changes of the policy".to_owned()),
        );
        let listed = |name: &&NodeName| !self.off.iter().any(|node| node.name == **name && node.removed);
        for node in self.cut_off.iter().filter(listed) {
            let lost = format!("blixard node lost {node} --confirm  # only once {node} is off");
            let volumes = self.volumes.iter().filter(|(_, on)| on == node);
            let vms: BTreeSet<&VmId> = volumes.clone().map(|(volume, _)| &volume.vm).collect();
            let restores = vms.into_iter().map(|vm| match self.backup_of(vm) {
                backup @ LastBackup::OnlyOn(_) => {
                    format!("# {vm} cannot be restored: {}", backup_note(backup))
                }
                backup => format!("{}  # {}", restore_command(vm, backup), backup_note(backup)),
            });
            let forget = |(volume, _): &(VolumeId, _)| {
                format!(
                    "blixard volume forget {volume} --confirm  # only without a backup; the VM gets an empty volume"
                )
            };
            let forget: Vec<String> = volumes.map(forget).collect();
            let has_data = !forget.is_empty();
            let lost = (!self.is_off(node)).then_some(lost);
            let removal =
                lost.into_iter().chain(restores).chain(forget).chain([format!("blixard node remove {node}")]);
            if has_data {
                // The steps that abandon data are comments, so that pasting the whole list loses nothing.
                steps.push(format!("blixard cluster token create --node {node}"));
                steps.push(format!(
                    "# On {node}, which keeps its volumes: systemctl stop blixardd; blixardd rejoin TOKEN; systemctl start blixardd"
                ));
                steps.push(format!("# Only if the disks of {node} are lost, instead:"));
                steps.extend(removal.map(|step| format!("#   {step}")));
            } else {
                steps.extend(self.backup.as_ref().map(|_| format!("# If {node} has received volumes since the backup, keep them with `blixardd rejoin`. Otherwise:")));
                steps.extend(removal);
            }
        }
        for node in self.off.iter().filter(|node| node.removed) {
            steps.push(format!(
                "# If {0} is repaired, boot it, and follow `blixard status` on {0} and here.",
                node.name
            ));
        }
        for (flake, vms) in &self.flakes {
            // A flake at the same local path on another node counts as a different flake, so deploying it needs
            // `--take-over`.
            let flag = if flake.is_local() { " --take-over" } else { "" };
            // Waiting for a VM whose host has not rejoined would fail.
            let wait = if self.volumes.is_empty() { "" } else { " --no-wait" };
            let vms: Vec<String> = vms.iter().map(ToString::to_string).collect();
            let quoted = flake.as_str().replace('\'', r"'\''");
            steps.push(format!("blixard deploy '{quoted}'{flag}{wait}  # rebuilds {}", vms.join(", ")));
        }
        steps
    }
}
