//! `blixard cluster init`.

use std::io::{self, Write as _};

use blixard_api::v1::InitRequest;
use data_encoding::HEXLOWER;
use serde::Serialize;

use crate::error::Result;
use crate::output::Out;
use crate::session::{Session, call};

pub(super) async fn run(session: &mut Session<'_>) -> Result {
    let response = session.cluster().init(call(InitRequest {})).await?.into_inner();
    let initialized =
        Initialized { authority: HEXLOWER.encode(&response.authority), address: response.address };
    session.print(&initialized, |out| write_text(out, &initialized))
}

/// The JSON output of `blixard cluster init`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Initialized {
    /// The SHA-256 fingerprint of the cluster's CA certificate, as 64 hex digits.
    authority: String,
    /// The address at which other nodes reach this node.
    address: String,
}

fn write_text(out: &mut Out<'_>, initialized: &Initialized) -> io::Result<()> {
    writeln!(out, "Other nodes can join at {}.", initialized.address)?;
    writeln!(out, "CA fingerprint: {}", initialized.authority)?;
    writeln!(out, "Create a join token with `blixard cluster token create`.")
}
