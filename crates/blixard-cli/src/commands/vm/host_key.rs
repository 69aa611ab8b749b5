//! `blixard vm host-key`.

use std::io::Write as _;

use blixard_api::v1::{HostKeyRequest, HostKeyResponse};
use blixard_api::view::one_line;
use blixard_model::VmId;
use serde_json::{Value, json};
use tonic::Status;

use crate::error::Result;
use crate::output::Format;
use crate::resources::group::{Group, write_json};
use crate::session::{Session, call};

pub(super) async fn run(session: &mut Session<'_>, vm: &VmId) -> Result {
    let key = read(session, vm).await?;
    // The daemon derives a key for any name, but no guest gets that of a group.
    if !key.delivered
        && let Some(group) = Group::find(session.vms(), vm).await
    {
        return replica_host_keys(session, &group).await;
    }
    if !key.delivered && session.format == Format::Table {
        let warning = format!("{vm} gets this key only when deployed with `blixard.vm.hostKey = true`");
        session.reporter.warning(warning);
    }
    session.print_line(&key_json(vm, &key), one_line(&key.public_key))
}

/// Prints the key of each replica, with its name as the comment.
async fn replica_host_keys(session: &mut Session<'_>, group: &Group) -> Result {
    let mut keys = Vec::new();
    for (vm, _) in &group.replicas {
        let key = read(session, vm).await?;
        if session.format == Format::Table {
            let without_comment: Vec<&str> = key.public_key.split(' ').take(2).collect();
            writeln!(session.out, "{} {vm}", one_line(&without_comment.join(" ")))?;
        }
        keys.push(key_json(vm, &key));
    }
    if session.format == Format::Json { write_json(session.out, group, &keys) } else { Ok(()) }
}

async fn read(session: &Session<'_>, vm: &VmId) -> Result<HostKeyResponse, Status> {
    let request = HostKeyRequest { vm: vm.to_string() };
    Ok(session.secrets().host_key(call(request)).await?.into_inner())
}

fn key_json(vm: &VmId, key: &HostKeyResponse) -> Value {
    json!({ "vm": vm, "publicKey": key.public_key, "delivered": key.delivered })
}
