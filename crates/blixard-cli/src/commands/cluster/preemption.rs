//! `blixard cluster preemption`.

use blixard_api::v1::{SetPreemptionRequest, StatusRequest};
use clap::ValueEnum;

use crate::error::Result;
use crate::resources::status::read_status;
use crate::session::{Session, call, request_id};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

/// Turns preemption (evicting VMs to free capacity for others) on or off, or shows the setting if `to` is `None`.
pub(super) async fn run(session: &mut Session<'_>, to: Option<Switch>) -> Result {
    let on = if let Some(to) = to {
        let request = SetPreemptionRequest { request_id: request_id()?, on: to == Switch::On };
        session.placement().set_preemption(call(request)).await?.into_inner().on
    } else {
        let status = read_status(session, StatusRequest::default()).await?;
        status.preemption.unwrap_or_default()
    };
    let text = if on {
        "preemption is on: VMs with `placement.preempts` may stop VMs of lower priority"
    } else {
        "preemption is off"
    };
    session.print_line(&serde_json::json!({ "on": on }), text)
}
