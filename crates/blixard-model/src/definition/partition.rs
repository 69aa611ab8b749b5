//! The default and the limits of `placement.onPartition`.

use super::input::rule_broken;
use super::{Definition, OnPartition, SpecError, VmKind, VolumeKind};

impl Definition {
    /// Whether the VM keeps running when its host is cut off from the cluster.
    pub fn keeps_in_partition(&self) -> bool {
        self.placement.on_partition == OnPartition::Keep
    }

    /// Keeps `auto` only where it differs from `stop`, so that other VMs keep the definitions of the first release.
    pub(crate) fn resolve_on_partition(&mut self) {
        let can_move = !self.has_volume(VolumeKind::Local) || self.has_volume(VolumeKind::Shared);
        if self.placement.on_partition == OnPartition::Auto && can_move {
            self.placement.on_partition = OnPartition::Stop;
        }
    }

    /// Checks that a VM with an RBD volume can fail over.
    pub(super) fn check_rbd(&self) -> Result<(), SpecError> {
        let Some(at) = self.disks.iter().position(|volume| volume.kind == VolumeKind::Rbd) else {
            return Ok(());
        };
        let rule = if self.hypervisor != super::Hypervisor::Qemu {
            "only QEMU can use such a volume; set `hypervisor` to `qemu`"
        } else if self.has_volume(VolumeKind::Local) {
            "a local volume would keep the VM on one host; give all persistent volumes the same kind"
        } else if self.placement.on_partition != OnPartition::Stop {
            "the VM must stop when its host is cut off; remove `placement.onPartition`"
        } else {
            return Ok(());
        };
        rule_broken(format!("volumes[{at}].kind"), &"rbd", rule)
    }

    /// Checks that two instances of a VM with `onPartition = "replace"` can run at the same time without harm.
    pub(super) fn check_replace(&self) -> Result<(), SpecError> {
        let rule = if self.placement.on_partition != OnPartition::Replace {
            return Ok(());
        } else if self.kind == VmKind::Task {
            "a task must not run twice; use `stop`"
        } else if self.has_volume(VolumeKind::Local) || self.has_volume(VolumeKind::Shared) {
            "two instances cannot use one local or shared volume; make the volume `ephemeral`, or use `auto`"
        } else if self.host_interfaces().next().is_some() {
            "two instances would have the same MAC address; use an interface of kind `user`, or use `stop`"
        } else if self.is_on_lan() {
            "two instances would have the same MAC address on the LAN; use only the cluster network, or use `stop`"
        } else {
            return Ok(());
        };
        rule_broken("placement.onPartition".to_owned(), &"replace", rule)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(policy: Option<&str>, volumes: &[&str], extra: &Value) -> Result<Definition, SpecError> {
        let volume =
            |kind: &&str| json!({ "name": kind, "image": format!("{kind}.img"), "sizeMib": 8, "kind": kind });
        let volumes: Vec<Value> = volumes.iter().map(volume).collect();
        let mut spec =
            json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "volumes": volumes });
        if let Some(policy) = policy {
            spec["placement"] = json!({ "onPartition": policy });
        }
        spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        crate::legacy::read(&spec)
    }

    #[test]
    fn vm_with_rbd_volume_must_be_able_to_fail_over() {
        assert_eq!(
            parse(None, &["rbd", "ephemeral"], &json!({})).unwrap().placement.on_partition,
            OnPartition::Stop
        );
        for (policy, volumes, extra, words) in [
            (Some("keep"), &["rbd"][..], json!({}), "must stop"),
            (Some("replace"), &["rbd"], json!({}), "must stop"),
            (None, &["local", "rbd"], json!({}), "the same kind"),
            (None, &["rbd"], json!({ "hypervisor": "firecracker" }), "only QEMU"),
        ] {
            let error = parse(policy, volumes, &extra).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn auto_is_stored_only_for_vm_that_cannot_move() {
        let stored = |policy, volumes| parse(policy, volumes, &json!({})).unwrap().placement.on_partition;
        for policy in [None, Some("auto")] {
            assert_eq!(stored(policy, &["local"]), OnPartition::Auto);
            for volumes in [&[][..], &["ephemeral"], &["shared"], &["local", "shared"]] {
                assert_eq!(stored(policy, volumes), OnPartition::Stop, "{volumes:?}");
            }
        }
        assert_eq!(stored(Some("stop"), &["local"]), OnPartition::Stop);
    }

    #[test]
    fn replace_is_refused_where_two_instances_collide() {
        let network =
            |kind| json!({ "interfaces": [{ "kind": kind, "id": "vm-a", "mac": "02:00:00:00:00:01" }] });
        parse(Some("replace"), &["ephemeral"], &network("user")).unwrap();
        for (volumes, extra, words) in [
            (&[][..], json!({ "kind": "task" }), "a task"),
            (&["local"], json!({}), "volume"),
            (&["shared"], json!({}), "volume"),
            (&[], network("tap"), "MAC address"),
        ] {
            let error = parse(Some("replace"), volumes, &extra).unwrap_err().to_string();
            assert!(error.starts_with("placement.onPartition: ") && error.contains(words), "{error}");
        }
    }
}
