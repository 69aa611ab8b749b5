//! `blixard vm delete`.

use blixard_proto::v1::{DeleteVmRequest, ListVolumesRequest};

use super::vm::{announce, get, stop_wait};
use super::{Session, call, millis, request_id, waiting_call};
use crate::args::DeleteArgs;
use crate::error::{ErrorKind, Failure};
use crate::output::json::{self, Deleted, Vm};
use crate::output::volume::Volume;
use crate::output::{Format, text};

#[derive(Debug, thiserror::Error)]
#[error("VM {0} is still stopping")]
struct StillThere(String);

pub(super) async fn run(session: &mut Session<'_>, args: &DeleteArgs) -> Result<(), Failure> {
    let wait = stop_wait(session, &args.change).await?;
    announce(session, &args.change, wait);
    let vm = args.change.vm.vm.to_string();
    let request = DeleteVmRequest {
        request_id: request_id()?.to_vec().into(),
        vm: vm.clone(),
        wait_ms: millis(wait),
        discard_files: args.volumes,
    };
    let answer = session.vms().delete(waiting_call(request, wait)).await?.into_inner();
    let (gone, kept_on) = (answer.gone, json::some(answer.kept_on));
    let done = gone || args.change.no_wait;
    if let Some(node) = &kept_on {
        let dir = format!("vms/{vm} of its state directory");
        session.reporter.line(format_args!("files of its guest, if there are any, stay on {node} in {dir}"));
    }
    let written = match session.format {
        Format::Json => json::write(session.out, &Deleted { vm: vm.clone(), gone, kept_on }),
        Format::Table if done => {
            let word = if gone { "deleted" } else { "deleting" };
            writeln!(session.out, "{vm}: {word}").map_err(Failure::from)
        }
        Format::Table => Ok(()),
    };
    if done {
        return written;
    }
    let hint = "the deletion continues in the background; check it with `blixard vm list`";
    Err(Failure::new(ErrorKind::Unfinished, StillThere(vm)).hint(hint))
}

/// Shows what deleting a VM would remove.
pub(super) async fn preview(session: &mut Session<'_>, args: &DeleteArgs) -> Result<(), Failure> {
    let vm = Vm::from(get(session, &args.change.vm.vm, false).await?);
    let removed = if args.volumes { volumes(session, args).await? } else { Vec::new() };
    match session.format {
        Format::Json => json::write(session.out, &json::WouldDelete::of(&vm, args.volumes, &removed)),
        Format::Table => Ok(text::would_delete(session.out, &vm, args.volumes, &removed)?),
    }
}

async fn volumes(session: &Session<'_>, args: &DeleteArgs) -> Result<Vec<Volume>, Failure> {
    let vm = &args.change.vm.vm;
    let request = ListVolumesRequest { tenant: vm.tenant().to_string(), stale: false };
    let answer = session.volumes().list(call(request)).await?.into_inner();
    let prefix = format!("{vm}:");
    let volumes = answer.volumes.into_iter().filter(|volume| volume.volume.starts_with(&prefix));
    Ok(volumes.map(Volume::from).collect())
}
