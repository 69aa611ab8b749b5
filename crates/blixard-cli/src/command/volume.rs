//! `blixard volume …`.

use std::time::Duration;

use blixard_proto::v1::{DeleteVolumeRequest, ForgetVolumesRequest, ListVolumesRequest};
use blixard_types::TenantName;
use blixard_view::{duration, one_line};

use super::{Session, call, millis, request_id, unconfirmed, waiting_call};
use crate::args::volume::{DeleteVolumeArgs, ForgetVolumesArgs};
use crate::error::{ErrorKind, Failure};
use crate::output::json::ReadAt;
use crate::output::volume::{self, Deletion, Forgotten, Volume, Volumes};

/// How long `volume delete` waits. A reachable host removes the file immediately.
const DELETE_WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("volume {volume} has not been removed yet by {node}{}", if *.lost { ", which is lost" } else { "" })]
struct NotRemovedYet {
    volume: String,
    node: String,
    lost: bool,
}

/// Reads the volumes of one tenant, or of all.
pub(super) async fn read_all(
    session: &Session<'_>,
    tenant: Option<&TenantName>,
    stale: bool,
) -> Result<Volumes, Failure> {
    let tenant = tenant.map(ToString::to_string).unwrap_or_default();
    let response = session.volumes().list(call(ListVolumesRequest { tenant, stale })).await?.into_inner();
    let read = ReadAt::new(response.incarnation, response.revision);
    Ok(Volumes { volumes: response.volumes.into_iter().map(Volume::from).collect(), read })
}

pub(super) async fn list(
    session: &mut Session<'_>,
    tenant: Option<TenantName>,
    stale: bool,
) -> Result<(), Failure> {
    let volumes = read_all(session, tenant.as_ref(), stale).await?;
    let names = volumes.volumes.iter().map(|volume| &volume.volume);
    session.print_list(&volumes, names, "no volumes", |out| volume::volumes(out, &volumes.volumes))
}

pub(super) async fn delete(session: &mut Session<'_>, args: &DeleteVolumeArgs) -> Result<(), Failure> {
    let dry_run = args.dry_run || !args.confirm;
    let wait = if args.no_wait || dry_run { Duration::ZERO } else { DELETE_WAIT };
    let request = DeleteVolumeRequest {
        request_id: request_id()?,
        volume: args.volume.to_string(),
        wait_ms: millis(wait),
        dry_run,
        life: args.instance,
    };
    if !wait.is_zero() {
        session.reporter.line(format_args!(
            "waiting up to {} for the host to remove {}",
            duration(wait),
            args.volume
        ));
    }
    let response = session.volumes().delete(waiting_call(request, wait)).await?.into_inner();
    let gone = response.gone;
    let deletion = Deletion { volume: Volume::from(response.volume.unwrap_or_default()), gone, dry_run };
    let done = gone || args.no_wait || dry_run;
    let written =
        session.print(&deletion, |out| if done { volume::deletion(out, &deletion) } else { Ok(()) });
    if dry_run && !args.dry_run {
        return written.and(Err(unconfirmed()));
    }
    if done {
        return written;
    }
    let Volume { volume, node, host_lost: lost, .. } = deletion.volume;
    let hint = if lost && args.instance.is_some() {
        "the host removes it when it comes back".to_owned()
    } else if lost {
        format!(
            "the host removes it when it comes back; to continue without the host, run `blixard volume \
             forget {volume}`"
        )
    } else {
        "the deletion continues in the background; check it with `blixard volume list`".to_owned()
    };
    Err(Failure::new(ErrorKind::Unfinished, NotRemovedYet { volume, node, lost }).hint(hint))
}

pub(super) async fn forget(session: &mut Session<'_>, args: &ForgetVolumesArgs) -> Result<(), Failure> {
    let dry_run = args.dry_run || !args.confirm;
    let request = ForgetVolumesRequest {
        request_id: request_id()?,
        vm: args.target.vm.to_string(),
        name: args.target.name.as_ref().map(ToString::to_string).unwrap_or_default(),
        dry_run,
    };
    let response = session.volumes().forget(call(request)).await?.into_inner();
    for warning in &response.warnings {
        session.reporter.warning(format_args!("{}", one_line(warning)));
    }
    let forgotten = Forgotten::of(response, dry_run);
    session.print(&forgotten, |out| volume::forgotten(out, &forgotten))?;
    if dry_run && !args.dry_run { Err(unconfirmed()) } else { Ok(()) }
}
