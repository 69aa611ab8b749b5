//! `blixard volume choose`.

use blixard_api::v1::ChooseDataRequest;
use blixard_api::v1::choose_data_request::Choice;
use blixard_model::{NodeName, VmId};
use clap::{ArgGroup, Args};
use serde_json::json;

use crate::error::Result;
use crate::session::{Session, call, request_id};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("choice").required(true))]
pub(crate) struct ChooseArgs {
    /// VM name: `tenant/name`, or `name` in your only tenant or in `default`.
    #[arg(value_name = "VM")]
    vm: VmId,
    /// Start with empty volumes.
    #[arg(long, group = "choice")]
    empty: bool,
    /// Start with the volumes as they are, also after you have moved their files on the host.
    #[arg(long, group = "choice")]
    current: bool,
    /// Start with the images that this host has reported after a recovery, and abandon the others.
    #[arg(long, value_name = "NODE", group = "choice")]
    node: Option<NodeName>,
    /// Confirm that those images were written with the VM's generated secrets, or do not depend on them.
    #[arg(long, conflicts_with_all = ["empty", "current"])]
    same_secrets: bool,
}

pub(super) async fn run(
    session: &mut Session<'_>,
    ChooseArgs { vm, empty, current, node, same_secrets }: &ChooseArgs,
) -> Result {
    session.announce_target();
    let (choice, data) = match node {
        Some(node) => (Choice::Node(node.to_string()), format!("the images on {node}")),
        None if *empty => (Choice::Empty(true), "empty volumes".to_owned()),
        None => (Choice::Current(true), "its current volumes".to_owned()),
    };
    let request = ChooseDataRequest {
        request_id: request_id()?,
        vm: vm.to_string(),
        choice: Some(choice),
        same_secrets: *same_secrets,
    };
    session.volumes().choose(call(request)).await?;
    session.print_line(
        &json!({ "vm": vm, "empty": empty, "current": current, "node": node }),
        format_args!("{vm}: starts with {data}"),
    )
}
