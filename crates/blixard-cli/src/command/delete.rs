//! `blixard vm delete`.

use std::io::Write as _;
use std::time::Duration;

use blixard_proto::v1::{DeleteVmRequest, DeleteVmResponse};
use blixard_types::VmId;
use blixard_view::one_line;

use super::targets::{self, Target};
use super::{Session, millis, request_id, unconfirmed, vm, volume, waiting_call};
use crate::args::vm::DeleteArgs;
use crate::error::{ErrorKind, Failure};
use crate::output::json::{self, Deleted, Vm, VolumeFile, WouldDelete};
use crate::output::volume::Volume;
use crate::output::{Format, text};

pub(super) async fn run(session: &mut Session<'_>, args: &DeleteArgs) -> Result<(), Failure> {
    if args.dry_run {
        return preview(session, args).await;
    }
    // Require `--confirm` to delete volumes, or to delete by label selector, which can match more VMs than the user
    // expects.
    if !args.confirm && (args.volumes || !args.change.selector.is_empty()) {
        return preview(session, args).await.and(Err(unconfirmed()));
    }
    delete(session, args).await
}

async fn delete(session: &mut Session<'_>, args: &DeleteArgs) -> Result<(), Failure> {
    let no_wait = args.change.no_wait;
    let targets = targets::resolve(session, &args.change, !no_wait).await?;
    let wait = |target: &Target| if no_wait { Duration::ZERO } else { target.stop_wait() };
    let mut calls = Vec::new();
    for target in &targets {
        let request = DeleteVmRequest {
            request_id: request_id()?,
            vm: target.id.to_string(),
            wait_ms: millis(wait(target)),
            discard_files: args.volumes,
        };
        let mut client = session.vms();
        let request = waiting_call(request, wait(target));
        calls.push(async move { client.delete(request).await });
    }
    targets::announce(session, &targets, wait, "be deleted");
    let results = targets::call_all(session, &targets, calls).await?;
    // The VMs are already deleted, so a failure to list their volumes must not fail the command.
    let kept = if args.volumes { Vec::new() } else { volumes(session, args).await.unwrap_or_default() };
    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for (target, result) in targets.iter().zip(results) {
        match result.map(tonic::Response::into_inner) {
            Ok(response) => deleted.push(outcome(&target.id, response, &kept)),
            Err(status) => failures.push(status.into()),
        }
    }
    for vm in &deleted {
        report_kept(session, vm);
        if !vm.gone && !no_wait {
            let failure = Failure::new(ErrorKind::Unfinished, format!("VM {} is still stopping", vm.vm));
            failures.push(
                failure.hint("the deletion continues in the background; check it with `blixard vm list`"),
            );
        }
    }
    let written = match session.format {
        Format::Json => targets::write_json(session.out, &args.change, &deleted),
        Format::Table => deleted.iter().filter(|vm| vm.gone || no_wait).try_for_each(|vm| {
            Ok(writeln!(session.out, "{}: {}", vm.vm, if vm.gone { "deleted" } else { "deleting" })?)
        }),
    };
    Failure::all(failures).and(written)
}

fn outcome(vm: &VmId, response: DeleteVmResponse, volumes: &[Volume]) -> Deleted {
    let DeleteVmResponse { gone, kept_on, state_dirs } = response;
    let file = |volume: &Volume| VolumeFile {
        volume: volume.volume.clone(),
        node: volume.node.clone(),
        image: volume.image.clone(),
        path: state_dirs.get(&volume.node).map(|dir| format!("{dir}/{}", volume.image)),
    };
    Deleted {
        vm: vm.to_string(),
        gone,
        kept_directory: state_dirs.get(&kept_on).cloned(),
        kept_on: json::some(kept_on),
        kept_volumes: volumes_of(volumes, vm).map(|volume| volume.volume.clone()).collect(),
        kept_volume_files: volumes_of(volumes, vm).map(file).collect(),
    }
}

/// Prints the files that remain after a VM is deleted. The path is relative if their host is unreachable or runs an
/// older version.
fn report_kept(session: &mut Session<'_>, deleted: &Deleted) {
    let vm = &deleted.vm;
    if let Some(node) = &deleted.kept_on {
        let dir =
            deleted.kept_directory.clone().unwrap_or_else(|| format!("vms/{vm} of the state directory"));
        session.reporter.line(format_args!("kept on {node}: any files in {}", one_line(&dir)));
    }
    for VolumeFile { volume, node, image, path } in &deleted.kept_volume_files {
        let path = path.clone().unwrap_or_else(|| format!("vms/{vm}/{image} of the state directory"));
        session.reporter.line(format_args!(
            "kept volume {volume} on {node}: {}; delete it with `blixard volume delete {volume} --confirm`, which destroys its data",
            one_line(&path)
        ));
    }
}

/// Shows what deleting the VMs would remove.
async fn preview(session: &mut Session<'_>, args: &DeleteArgs) -> Result<(), Failure> {
    let removed = if args.volumes { volumes(session, args).await? } else { Vec::new() };
    let mut vms: Vec<(Vm, Vec<Volume>)> = Vec::new();
    for target in targets::resolve(session, &args.change, false).await? {
        let vm = vm::get(session, &target.id, false).await?;
        let prefix = format!("{}:", target.id);
        vms.push((
            vm.into(),
            removed.iter().filter(|volume| volume.volume.starts_with(&prefix)).cloned().collect(),
        ));
    }
    match session.format {
        Format::Json => {
            let previews: Vec<_> =
                vms.iter().map(|(vm, removed)| WouldDelete::of(vm, args.volumes, removed)).collect();
            targets::write_json(session.out, &args.change, &previews)
        }
        Format::Table => Ok(vms
            .iter()
            .try_for_each(|(vm, removed)| text::would_delete(session.out, vm, args.volumes, removed))?),
    }
}

async fn volumes(session: &Session<'_>, args: &DeleteArgs) -> Result<Vec<Volume>, Failure> {
    let tenant = args.change.single().map(VmId::tenant).or(args.change.tenant.as_ref());
    Ok(volume::read_all(session, tenant, false).await?.volumes)
}

/// A VM's current volumes. Those abandoned with `volume forget` are left out, because deleting by name does not affect
/// them.
fn volumes_of<'a>(all: &'a [Volume], vm: &VmId) -> impl Iterator<Item = &'a Volume> {
    let prefix = format!("{vm}:");
    all.iter().filter(move |volume| {
        volume.volume.starts_with(&prefix) && !matches!(volume.status, "abandoned" | "deleting")
    })
}
