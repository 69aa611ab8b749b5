//! Maps the shares of a spec to the units that serve them on this host.
//!
//! Code from a flake never runs as root: the host's own virtiofsd is started, with arguments built here. The hypervisor
//! serves 9p shares itself, with the permissions of its account.

use blixard_model::definition::{Share, ShareProtocol};
use blixard_model::unit::FilesUnitName;
use blixard_model::{Epoch, VmId, VolumeName};

use crate::fencing::assignment::RunIntent;
use crate::host::paths::HostLayout;
use crate::model::{NoShare, ShareRequirement};
use crate::ports::units::{FilesUnit, TransientUnit};

/// The `blixard-lease` subcommand that shares host directories with a guest over virtiofs.
pub const SERVE: &str = "serve";

/// Environment variable: the host's directory that a hypervisor with relative 9p shares sees as [`SHARES_DIR`].
pub const ENV_SHARES: &str = "BLIXARD_SHARES";
pub const SHARES_DIR: &str = "/run/blixard-shares";

/// Has a VM's relative shares. In the VM's own directory, its runner could replace one with a link.
pub fn shares_dir(state_dir: &str, vm: &VmId) -> String {
    format!("{state_dir}/shares/{vm}")
}

pub fn share_name(volume: &VolumeName, instance: Epoch) -> String {
    format!("{volume}.{instance}")
}

/// Adds a VM's shared host directories to the systemd unit that runs the VM. Fails if the host policy forbids one of
/// the shares.
pub fn with_shares(
    mut unit: TransientUnit,
    vm: &VmId,
    run: &RunIntent,
    layout: &HostLayout,
) -> Result<TransientUnit, NoShare> {
    layout.sharing.grants(&ShareRequirement::of(&run.spec))?;
    let home = shares_dir(&layout.state_dir, vm);
    let mut shares = run.spec.shares.clone();
    for share in shares.iter_mut().filter(|share| !share.backing().is_in_place()) {
        let volume =
            run.spec.volume_of(share).and_then(|volume| run.volumes.get_key_value(&volume.volume_name()?));
        let (name, instance) = volume.ok_or_else(|| NoShare::NotNamed { directory: share.source.clone() })?;
        share.source = format!("{home}/{}", share_name(name, instance.epoch));
    }
    if shares
        .extract_if(.., |share| share.protocol == ShareProtocol::NineP && share.source.starts_with(&home))
        .count()
        > 0
    {
        unit.environment.insert(ENV_SHARES.to_owned(), home);
    }
    let by = |protocol: ShareProtocol| shares.iter().filter(move |share| share.protocol == protocol);
    let served: Vec<&Share> = by(ShareProtocol::Virtiofs).collect();
    let written_by_hypervisor = by(ShareProtocol::NineP).filter_map(written);
    let writable = unit.writable.iter().cloned().chain(written_by_hypervisor).collect();
    let files = (!served.is_empty()).then(|| FilesUnit {
        name: FilesUnitName::of(vm),
        argv: argv(&unit, &served, layout),
        writable: served.iter().copied().filter_map(written).collect(),
    });
    Ok(TransientUnit { writable, files, ..unit })
}

/// A share's source directory on the host, if the guest may write to it.
fn written(share: &Share) -> Option<String> {
    (!share.read_only && !share.is_store()).then(|| share.source.clone())
}

/// Builds the command line of virtiofsd. Like the VM itself, it is started through `blixard-lease run`, which checks
/// that the VM may still start.
fn argv(unit: &TransientUnit, served: &[&Share], layout: &HostLayout) -> Vec<String> {
    let guard = unit.argv.split_last().map_or_default(|(_, guard)| guard.to_vec());
    let serve = [layout.lease_program.clone(), SERVE.to_owned(), layout.virtiofsd.clone()];
    let directories = served.iter().flat_map(|share| {
        let access = if written(share).is_some() { "write" } else { "read" };
        [access, share.socket.as_deref().unwrap_or_default(), &share.source].map(str::to_owned)
    });
    guard.into_iter().chain(serve).chain(directories).collect()
}

#[cfg(test)]
mod tests {
    use blixard_model::Definition;

    use super::*;
    use crate::fixture::{run_intent, share, spec, vm};
    use crate::host::unit::run_unit;
    use crate::model::{DirectoryUse, Sharing};

    fn unit_of(shares: Vec<Share>, layout: &HostLayout) -> Result<TransientUnit, NoShare> {
        let vm = vm("web");
        let run = run_intent(1, Definition { shares, ..spec(100) });
        with_shares(run_unit(&vm, Epoch(7), &run, layout, None), &vm, &run, layout)
    }

    fn host() -> HostLayout {
        let directories =
            [("/srv/media".to_owned(), DirectoryUse::Read), ("/srv/work".to_owned(), DirectoryUse::Write)];
        let sharing = Sharing { virtiofs: true, directories: directories.into() };
        HostLayout { sharing, ..HostLayout::default() }
    }

    #[test]
    fn virtiofs_unit_is_guarded_and_respects_read_only() {
        let media = Share { read_only: true, ..share("/srv/media", ShareProtocol::Virtiofs) };
        let all = ["/nix/store", "/srv/work"].map(|source| share(source, ShareProtocol::Virtiofs));
        let files = unit_of([&all[..], &[media]].concat(), &host()).unwrap().files.unwrap();
        assert_eq!(files.name.as_str(), "blixard-vm-default-web-fs.service");
        assert_eq!(files.writable, ["/srv/work"]);
        let words = "/usr/local/bin/blixard-lease run alone /run/blixard-epochs/blixard-vm-default-web-run.service 7 \
                     /usr/local/bin/blixard-lease serve /usr/libexec/virtiofsd read share.sock /nix/store \
                     write share.sock /srv/work read share.sock /srv/media";
        assert_eq!(files.argv.join(" "), words);
    }

    #[test]
    fn hypervisor_serves_9p_shares_without_unit() {
        let all = ["/nix/store", "/srv/work"].map(|source| share(source, ShareProtocol::NineP));
        let unit = unit_of(all.into(), &host()).unwrap();
        assert_eq!((unit.files, unit.writable), (None, vec!["/srv/work".to_owned()]));
    }

    #[test]
    fn host_policy_is_enforced_at_start() {
        for protocol in [ShareProtocol::NineP, ShareProtocol::Virtiofs] {
            let refused = unit_of(vec![share("/etc", protocol)], &host()).unwrap_err();
            assert_eq!(refused, NoShare::NotNamed { directory: "/etc".to_owned() });
        }
        let refused = unit_of(vec![share("/srv/media", ShareProtocol::Virtiofs)], &host()).unwrap_err();
        assert_eq!(refused, NoShare::NotWritable { directory: "/srv/media".to_owned() });
    }
}
