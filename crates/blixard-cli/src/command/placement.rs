//! `blixard rebalance` and `blixard cluster preemption`.

use std::io::Write as _;
use std::time::Duration;

use blixard_proto::v1::{RebalanceRequest, SetPreemptionRequest, StatusRequest};
use blixard_view::duration;

use super::status::read_status;
use super::{Session, call, millis, request_id, waiting_call};
use crate::args::cluster::{RebalanceArgs, Switch};
use crate::error::{ErrorKind, Failure};
use crate::output::placement::{self, Rebalance};
use crate::output::{Format, json};

/// How long `blixard rebalance` waits for the VMs to move.
const WAIT: Duration = Duration::from_mins(30);

pub(super) async fn rebalance(session: &mut Session<'_>, args: &RebalanceArgs) -> Result<(), Failure> {
    let waits = !(args.dry_run || args.no_wait || args.stop);
    let wait = if waits { WAIT } else { Duration::ZERO };
    let request = RebalanceRequest {
        request_id: request_id()?,
        dry_run: args.dry_run,
        max_parallel: args.max_parallel,
        wait_ms: millis(wait),
        stop: args.stop,
    };
    if waits {
        session
            .reporter
            .line(format_args!("waiting up to {} for the moved VMs to become healthy", duration(wait)));
    }
    let response = session.placement().rebalance(waiting_call(request, wait)).await?.into_inner();
    let result = Rebalance::from(response);
    match session.format {
        Format::Json => json::write(session.out, &result)?,
        Format::Table if args.stop => {
            writeln!(session.out, "rebalance cancelled; moves in progress will finish")?;
        }
        Format::Table => placement::rebalance(session.out, &result, args.dry_run)?,
    }
    if !waits || result.is_done() {
        return Ok(());
    }
    let error = result.still_under_way();
    Err(Failure::new(ErrorKind::Unfinished, error)
        .hint("the rebalance continues when they are healthy; cancel it with `blixard rebalance --stop`"))
}

/// Turns preemption (evicting VMs to free capacity for others) on or off, or shows the setting if `to` is `None`.
pub(super) async fn preemption(session: &mut Session<'_>, to: Option<Switch>) -> Result<(), Failure> {
    let on = if let Some(to) = to {
        let request = SetPreemptionRequest { request_id: request_id()?, on: to == Switch::On };
        session.placement().set_preemption(call(request)).await?.into_inner().on
    } else {
        let status = read_status(session, StatusRequest::default()).await?;
        status.preemption.ok_or_else(|| {
            Failure::new(ErrorKind::Refused, "this server does not report the preemption setting")
                .hint("upgrade blixardd")
        })?
    };
    let text = if on {
        "preemption is on: VMs with `placement.preempts` may stop VMs of lower priority"
    } else {
        "preemption is off"
    };
    session.print_line(&serde_json::json!({ "on": on }), text)
}
