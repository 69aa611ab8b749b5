//! `blixardd recover`: makes one server the only member of its cluster.
//!
//! Use it when the quorum is permanently lost, or after restoring the data directory from a backup. It shows the
//! consequences, and changes nothing without `--confirm`. It fails while the daemon has the log open.

use std::io::Write as _;
use std::process::ExitCode;

use blixard_core::cluster::recovery::{self, CannotRecover, Recovery};
use blixard_core::ports::{Clock as _, Entropy as _};
use blixard_core::state_machine::command::Envelope;
use blixard_proto::{ConvertError, encode_envelope};
use blixard_raft::{ForceSingleVoterError, RaftNode, RaftOptions};
use blixard_server::Replica;
use blixard_types::RequestId;
use clap::Args;

use crate::config::Config;
use crate::fail;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, check_certificate};
use crate::system::{KernelEntropy, SystemClock};

/// The exit code for a missing `--confirm`, as in `blixard`. clap uses 2.
const EXIT_UNCONFIRMED: u8 = 6;

#[derive(Debug, Args)]
pub(crate) struct RecoverArguments {
    /// Perform the recovery instead of only showing its effects
    #[arg(long)]
    confirm: bool,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot recover this server; stop blixardd first if it is running")]
    Log(#[from] ForceSingleVoterError),
    #[error(transparent)]
    State(#[from] CannotRecover),
    #[error("cannot encode the recovery command")]
    Encode(#[from] ConvertError),
}

/// Prints the effects of a recovery, and performs it if confirmed.
pub(crate) fn main(config: &Config, arguments: &RecoverArguments) -> ExitCode {
    match recover(config, arguments) {
        Ok(summary) => {
            let mut out = std::io::stdout().lock();
            let _ = write!(out, "{summary}");
            let last = if arguments.confirm {
                "Recovery complete. Start blixardd."
            } else {
                "Nothing was changed. Run again with --confirm to make this server the only member."
            };
            let _ = writeln!(out, "{last}");
            if arguments.confirm { ExitCode::SUCCESS } else { ExitCode::from(EXIT_UNCONFIRMED) }
        }
        Err(error) => fail(&error, 1),
    }
}

fn recover(config: &Config, arguments: &RecoverArguments) -> Result<Recovery, RecoverError> {
    let data_dir = &config.storage.data_dir;
    let node = NodeFile::read(data_dir)?.map_or(FIRST_NODE, |member| member.node);
    check_certificate(node, data_dir)?;
    let replica = Replica::default();
    let now = SystemClock.wall();
    let mut planned = None;
    RaftNode::force_single_voter(&RaftOptions::new(node, data_dir), &replica, || {
        let decided = replica.read(|state| recovery::plan(state, node, now)).map_err(RecoverError::from);
        let decided = decided.and_then(|recovery| {
            let (request, command) = (RequestId(KernelEntropy.id()), recovery.command());
            let entry = encode_envelope(&Envelope { request, at: now, by: None, command })?;
            Ok((recovery, entry))
        });
        let (recovery, entry) = match decided {
            Ok((recovery, entry)) => (Ok(recovery), arguments.confirm.then_some(entry)),
            Err(error) => (Err(error), None),
        };
        planned = Some(recovery);
        entry
    })?;
    planned.unwrap_or_else(|| Err(CannotRecover::NoMember(node).into()))
}
