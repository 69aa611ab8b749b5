//! `blixard vm delete`.

use std::time::Duration;

use blixard_api::v1::{DeleteVmRequest, DeleteVmResponse, Snapshot};
use blixard_api::view::one_line;
use blixard_model::codec::HasBacking;
use blixard_model::{Backing, VmId};
use clap::Args;
use serde::Serialize;

use super::targets::{self, ChangeArgs, Target};
use crate::error::{Failure, Result};
use crate::output::repeats::{VmLine, condense_equal};
use crate::output::{json, list};
use crate::resources::copies;
use crate::resources::vm::{self, Vm};
use crate::resources::volume::{self, CEPH, Volume};
use crate::session::{Session, millis, request_id, unconfirmed, unconfirmed_with, waiting_call};

/// The most VMs that a hint names.
const NAMED_MAX: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(crate) change: ChangeArgs,
    /// Also delete the VM's volumes, its snapshots and all other files in its state directory. Requires `--confirm`.
    #[arg(long)]
    pub(crate) volumes: bool,
    /// Show what would be deleted, without deleting it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Confirm `--volumes` or `--selector`, which otherwise only show what would be deleted.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: &DeleteArgs) -> Result {
    if args.dry_run {
        return preview(session, args).await.map(drop);
    }
    // Require `--confirm` to delete volumes, or to delete by label selector, which can match more VMs than the user
    // expects.
    if !args.confirm && (args.volumes || !args.change.selector.is_empty()) {
        let names = preview(session, args).await?;
        // The selector may match more VMs by then.
        return Err(if args.change.selector.is_empty() || names.len() > NAMED_MAX {
            unconfirmed()
        } else {
            unconfirmed_with(&format!("`{}` in place of the selector,", names.join(" ")))
        });
    }
    delete(session, args).await
}

async fn delete(session: &mut Session<'_>, args: &DeleteArgs) -> Result {
    let no_wait = args.change.no_wait;
    let targets = targets::resolve(session, &args.change, !no_wait).await?;
    warn_of_snapshots(session, args, &targets).await?;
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
    let mut errors = Vec::new();
    for (target, result) in targets.iter().zip(results) {
        match result.map(tonic::Response::into_inner) {
            Ok(response) => {
                warn_of_references(session, &targets, &target.id, &response.warnings);
                deleted.push(outcome(&target.id, response, &kept));
            }
            Err(status) => errors.push((target.id.to_string(), status)),
        }
    }
    let mut failures = targets::failures(errors, "delete", targets.len() > 1);
    let kept_files = deleted.iter().filter_map(kept_lines).collect();
    for lines in condense_equal(kept_files, session.out.wide) {
        lines.lines().for_each(|line| session.reporter.line(line));
    }
    let mut lines = Vec::new();
    for Deleted { vm, gone, .. } in &deleted {
        if *gone || no_wait {
            let text = format!("{vm}: {}", if *gone { "deleted" } else { "deleting" });
            lines.push(VmLine { vm, node: "", text });
        } else {
            let hint = "the deletion continues in the background; check it with `blixard vm list`";
            failures.push(Failure::unfinished(format!("VM {vm} is still stopping")).hint(hint));
        }
    }
    let written = targets::print(session, &args.change, &deleted, lines);
    Failure::all(failures).and(written)
}

/// A warning begins with the VM or group that refers to this one. It is void if the command also deletes that.
fn warn_of_references(session: &mut Session<'_>, deleted: &[Target], vm: &VmId, warnings: &[String]) {
    let names =
        || deleted.iter().flat_map(|target| target.group.iter().cloned().chain([target.id.to_string()]));
    let is_void = |warning: &str| names().any(|other| warning.starts_with(&format!("{other} ")));
    for warning in warnings.iter().filter(|warning| !is_void(warning)) {
        session.reporter.warning(format_args!("{vm}: {}", one_line(warning)));
    }
}

async fn warn_of_snapshots(session: &mut Session<'_>, args: &DeleteArgs, targets: &[Target]) -> Result {
    if !args.volumes {
        return Ok(());
    }
    for Snapshot { vm, name, .. } in copies::snapshots(session).await? {
        if targets.iter().any(|target| target.id.to_string() == vm) {
            session
                .reporter
                .warning(format_args!("{vm}: `--volumes` also deletes snapshot {}", one_line(&name)));
        }
    }
    Ok(())
}

fn outcome(vm: &VmId, response: DeleteVmResponse, volumes: &[Volume]) -> Deleted {
    let DeleteVmResponse { gone, kept_on, state_dirs, .. } = response;
    let file = |volume: &Volume| VolumeFile {
        volume: volume.volume.clone(),
        node: volume.node.clone(),
        image: if volume.rbd_image.is_empty() { volume.image.clone() } else { volume.rbd_image.clone() },
        path: match volume.backing() {
            Backing::HostImage(_) | Backing::HostDirectory(_) => Some(volume.image.clone()),
            Backing::Image(image) => state_dirs.get(&volume.node).map(|dir| format!("{dir}/{image}")),
            Backing::Directory(_) => None,
        },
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

/// The files that remain after a VM is deleted. The path is relative if their host is unreachable.
fn kept_lines(deleted: &Deleted) -> Option<VmLine<'_>> {
    let vm = &deleted.vm;
    let mut lines = Vec::new();
    if let Some(node) = &deleted.kept_on {
        let dir =
            deleted.kept_directory.clone().unwrap_or_else(|| format!("vms/{vm} of the state directory"));
        lines.push(format!("kept on {node}: any files in {}", one_line(&dir)));
    }
    for VolumeFile { volume, node, image, path } in &deleted.kept_volume_files {
        if Backing::decode(image).is_in_place() {
            let release = format!("release it with `blixard volume delete {volume} --confirm`");
            lines.push(format!("kept volume {volume} on {node}: {}; {release}", one_line(image)));
            continue;
        }
        let unknown = || {
            if node == CEPH {
                format!("the image {image}")
            } else if Backing::decode(image).is_directory() {
                format!("in shares/{vm} of the state directory")
            } else {
                format!("vms/{vm}/{image} of the state directory")
            }
        };
        let path = path.clone().unwrap_or_else(unknown);
        lines.push(format!(
            "kept volume {volume} on {node}: {}; delete it with `blixard volume delete {volume} --confirm`, which destroys its data",
            one_line(&path)
        ));
    }
    let node = deleted.kept_on.as_deref().unwrap_or_default();
    (!lines.is_empty()).then(|| VmLine { vm, node, text: lines.join("\n") })
}

/// Shows what deleting the VMs would remove.
/// Returns the names of the VMs.
async fn preview(session: &mut Session<'_>, args: &DeleteArgs) -> Result<Vec<String>> {
    let removed = if args.volumes { volumes(session, args).await? } else { Vec::new() };
    let mut vms: Vec<(Vm, Vec<Volume>)> = Vec::new();
    let targets = targets::resolve(session, &args.change, false).await?;
    warn_of_snapshots(session, args, &targets).await?;
    for target in &targets {
        let vm = vm::get(session, &target.id, false).await?;
        warn_of_references(session, &targets, &target.id, &vm.deletion_warnings);
        let prefix = format!("{}:", target.id);
        let volumes = removed.iter().filter(|volume| volume.volume.starts_with(&prefix));
        vms.push((vm.into(), volumes.cloned().collect()));
    }
    let previews: Vec<_> =
        vms.iter().map(|(vm, removed)| WouldDelete::of(vm, args.volumes, removed)).collect();
    let lines = vms.iter().map(|(vm, removed)| preview_lines(vm, args.volumes, removed)).collect();
    targets::print(session, &args.change, &previews, lines)?;
    Ok(targets.iter().map(|target| target.id.to_string()).collect())
}

async fn volumes(session: &Session<'_>, args: &DeleteArgs) -> Result<Vec<Volume>> {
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

/// The JSON output of `blixard vm delete`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Deleted {
    vm: String,
    /// Whether the VM's deletion is complete; false while it is still stopping.
    gone: bool,
    /// The node that keeps the deleted VM's files; null if they are deleted too, or if the VM has never run.
    kept_on: Option<String>,
    /// The volumes that remain after the VM is deleted.
    kept_volumes: Vec<String>,
    /// The directory with the deleted VM's remaining files, on the node `kept_on`; null if that node did not report it.
    kept_directory: Option<String>,
    /// The disk image of each volume that remains after the VM is deleted.
    kept_volume_files: Vec<VolumeFile>,
}

/// The disk image of a volume.
#[derive(Debug, Serialize)]
struct VolumeFile {
    volume: String,
    node: String,
    /// Path of the volume's disk image, relative to the VM's state directory.
    image: String,
    /// Absolute path of the volume's disk image; null for a relative share, or if the node did not report its state directory.
    path: Option<String>,
}

/// The JSON output of `blixard vm delete --dry-run`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct WouldDelete<'a> {
    vm: &'a str,
    /// The host on which the VM would be stopped; null if it is not running.
    stops_on: Option<&'a str>,
    /// The VM's generations (deployed versions) that would be deleted, with their GC roots.
    generations: Vec<u64>,
    /// Whether the VM's volumes and files would be deleted.
    volumes: bool,
    removed_volumes: &'a [Volume],
}

impl<'a> WouldDelete<'a> {
    fn of(vm: &'a Vm, volumes: bool, removed_volumes: &'a [Volume]) -> Self {
        let stops_on = vm.running_generation.and(vm.node.as_deref());
        let generations = vm.generations.iter().map(|generation| generation.number).collect();
        Self { vm: &vm.vm, stops_on, generations, volumes, removed_volumes }
    }
}

/// The text output of `blixard vm delete --dry-run`.
fn preview_lines<'a>(vm: &'a Vm, volumes: bool, removed: &[Volume]) -> VmLine<'a> {
    let name = &vm.vm;
    let mut lines = vec![match (vm.running_generation, &vm.node) {
        (Some(generation), Some(node)) => {
            format!("{name}: would be stopped on {node} (running generation {generation})")
        }
        _ => format!("{name}: is not running"),
    }];
    let numbers: Vec<_> = vm.generations.iter().map(|generation| generation.number.to_string()).collect();
    let numbers = list(&numbers, ", ");
    lines.push(format!("{name}: would be deleted (generations: {numbers})"));
    if volumes {
        lines.extend(removed_lines(name, removed));
    } else {
        lines.push(format!("{name}: its volumes would be kept"));
    }
    VmLine { vm: name, node: vm.node.as_deref().unwrap_or_default(), text: lines.join("\n") }
}

fn removed_lines(vm: &str, removed: &[Volume]) -> Vec<String> {
    let keeps_files = |volume: &Volume| volume.backing().is_in_place();
    let mut lines = vec![if removed.iter().any(keeps_files) {
        format!("{vm}: its files would be deleted, except for the volumes at absolute paths")
    } else {
        format!("{vm}: its volumes would be deleted, with all other files of the VM")
    }];
    for volume in removed {
        let detail = if keeps_files(volume) {
            format!("would be released; {} stays", one_line(&volume.image))
        } else {
            volume.size_text()
        };
        lines.push(format!("  {}: {detail} on {}", volume.volume, volume.node));
    }
    lines
}
