//! Names of Nix GC roots.
//!
//! ```text
//! builds/<deployment>/<tenant>/<name>    by the builder, before the deployment is proposed
//! vms/<tenant>/<name>/<generation>       by the host, before the generation is started
//! uploads/<upload>/<path>                by the builder, for the duration of the upload call
//! ```
//! Out of scope: when a root is created or removed.

use blixard_model::{DeploymentId, GenerationNumber, StorePath, UploadId, VmId};

const BUILDS: &str = "builds";
const VMS: &str = "vms";
const UPLOADS: &str = "uploads";

/// The name of the GC root that keeps a deployment's build of a VM on the builder.
pub fn build_root(deployment: DeploymentId, vm: &VmId) -> RootName {
    RootName(format!("{BUILDS}/{deployment}/{}/{}", vm.tenant(), vm.name()))
}

/// Parses the deployment and the VM from the name of a builder's GC root.
pub fn build_of(root: &RootName) -> Option<(DeploymentId, VmId)> {
    let (deployment, vm) = root.0.strip_prefix(BUILDS)?.strip_prefix('/')?.split_once('/')?;
    Some((deployment.parse().ok()?, vm.parse().ok()?))
}

/// The name of the GC root that keeps a VM generation's closure on a host.
pub fn generation_root(vm: &VmId, generation: GenerationNumber) -> RootName {
    RootName(format!("{VMS}/{}/{}/{generation}", vm.tenant(), vm.name()))
}

/// Parses the VM and the generation from the name of a host's GC root.
pub fn generation_of(root: &RootName) -> Option<(VmId, GenerationNumber)> {
    let (vm, generation) = root.0.strip_prefix(VMS)?.strip_prefix('/')?.rsplit_once('/')?;
    Some((vm.parse().ok()?, GenerationNumber(generation.parse().ok()?)))
}

/// The name of the GC root that keeps an uploaded flake source.
pub fn upload_root(upload: UploadId, path: &StorePath) -> RootName {
    RootName(format!("{UPLOADS}/{upload}/{}", path.basename()))
}

/// Parses the upload ID from the name of an uploaded source's GC root.
pub fn upload_of(root: &RootName) -> Option<UploadId> {
    let (upload, _) = root.0.strip_prefix(UPLOADS)?.strip_prefix('/')?.split_once('/')?;
    upload.parse().ok()
}

/// The name of a Blixard GC root: a path relative to the directory of roots.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RootName(pub String);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_root_round_trips() {
        let vm: VmId = "tenant/web".parse().unwrap();
        let root = generation_root(&vm, GenerationNumber(12));
        assert_eq!(root.0, "vms/tenant/web/12");
        assert_eq!(generation_of(&root), Some((vm, GenerationNumber(12))));
        for other in ["builds/00/default/web", "vms/web", "vms/a/b/c/1", "vms/a/b/x", "vms"] {
            assert_eq!(generation_of(&RootName(other.to_owned())), None, "{other}");
        }
    }

    #[test]
    fn build_root_round_trips() {
        let vm = "tenant/web".parse::<VmId>().unwrap();
        let deployment = DeploymentId([7; 16]);
        let root = build_root(deployment, &vm);
        assert_eq!(root.0, format!("builds/{deployment}/tenant/web"));
        assert_eq!(build_of(&root), Some((deployment, vm)));
        for other in ["vms/tenant/web/12", "builds/x/tenant/web", "builds", "builds/a"] {
            assert_eq!(build_of(&RootName(other.to_owned())), None, "{other}");
        }
    }

    #[test]
    fn upload_root_round_trips() {
        let path = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source".parse().unwrap();
        let root = upload_root(UploadId([7; 16]), &path);
        assert_eq!(root.0, format!("uploads/{}/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source", "07".repeat(16)));
        assert_eq!(upload_of(&root), Some(UploadId([7; 16])));
        for other in ["uploads", "uploads/a/b", "builds/00/default/web"] {
            assert_eq!(upload_of(&RootName(other.to_owned())), None, "{other}");
        }
    }
}
