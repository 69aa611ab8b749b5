//! `blixardd recover`: makes one server the only member of its cluster.
//!
//! Use it when the quorum is permanently lost, or with `--from` to restore a backup. It shows the
//! consequences, and changes nothing without `--confirm`. It fails while the daemon has the log open.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use blixard_convert::{ConvertError, encode_envelope};
use blixard_core::cluster::recovery::{self, CannotRecover, Recovery};
use blixard_core::model::command::Envelope;
use blixard_core::ports::{Clock as _, Entropy as _};
use blixard_model::{NodeName, RequestId};
use blixard_pki::{FileError, KeyFiles, RecoveryNotice};
use blixard_raft::{ForceSingleVoterError, RaftNode, RaftOptions};
use blixard_server::StateStore;
use clap::Args;

use crate::cluster_backup::{RestoreError, RestoreOptions, record_recovery, restore};
use crate::config::Config;
use crate::fail;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, check_certificate};
use crate::system::{KernelEntropy, SystemClock};

/// The exit code when `--confirm` is missing. It is the same as in the `blixard` command, and differs from clap's code
/// 2 for usage errors.
const EXIT_UNCONFIRMED: u8 = 6;

#[derive(Debug, Args)]
pub(crate) struct RecoverArguments {
    /// Perform the recovery instead of only showing its effects
    #[arg(short = 'y', long, visible_alias = "yes")]
    confirm: bool,
    /// Restore this file, which `blixard cluster backup` wrote, instead of using this server's log
    #[arg(long, value_name = "FILE", value_parser = crate::file::argument())]
    from: Option<PathBuf>,
    /// Decrypt the backup with the age private key in this file
    #[arg(long, value_name = "FILE", requires = "from", value_parser = crate::file::argument())]
    identity: Option<PathBuf>,
    /// Confirm that this node is powered off, so that its VMs may start here and it is removed. Can be repeated
    #[arg(long, value_name = "NAME")]
    node_off: Vec<NodeName>,
    /// Keep the API tokens valid, although some may have been revoked after the recovered state
    #[arg(long)]
    keep_tokens: bool,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot recover this server; stop blixardd first if it is running")]
    Log(#[from] ForceSingleVoterError),
    #[error(transparent)]
    State(#[from] CannotRecover),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("cannot record the recovery; fix the cause, and run the command again")]
    Record(#[from] FileError),
    #[error("cannot encode the recovery command")]
    Encode(#[from] ConvertError),
}

/// Prints the effects of a recovery, and performs it if confirmed.
pub(crate) fn main(config: &Config, arguments: &RecoverArguments) -> ExitCode {
    let replacement = KeyFiles::below(&config.storage.data_dir).replacement().ok().flatten();
    let summary = match recover(config, arguments) {
        Ok(summary) => summary,
        Err(error) => return fail(&error, 1),
    };
    let mut out = std::io::stdout().lock();
    if let Some(RecoveryNotice { survivor, .. }) = replacement {
        let _ = writeln!(
            out,
            "Warning: the cluster was already recovered on {survivor}. Recovering here discards every change since \
                     then. {survivor} may not learn of that, so keep its blixardd from starting until you have run \
                     `blixardd rejoin` there."
        );
    }
    let _ = write!(out, "{summary}");
    let steps = summary.next_steps().join("\n  ");
    if arguments.confirm {
        let _ = writeln!(out, "\nRecovery complete. Next steps:\n  {steps}");
        return ExitCode::SUCCESS;
    }
    let _ = writeln!(out, "\nSteps after the recovery:\n  {steps}\n");
    let _ =
        writeln!(out, "Nothing was changed. Run again with --confirm to make this server the only member.");
    ExitCode::from(EXIT_UNCONFIRMED)
}

fn recover(config: &Config, arguments: &RecoverArguments) -> Result<Recovery, RecoverError> {
    let now = SystemClock.wall();
    if let Some(file) = &arguments.from {
        let (identity, off, confirm) =
            (arguments.identity.as_deref(), &arguments.node_off, arguments.confirm);
        let no_leftovers = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(crate::compose::no_vms(config))?)
        };
        let options =
            RestoreOptions { file, identity, off, confirm, revoke_tokens: !arguments.keep_tokens, now };
        return Ok(restore(config, &options, no_leftovers)?);
    }
    let data_dir = &config.storage.data_dir;
    let node = NodeFile::read(data_dir)?.map_or(FIRST_NODE, |member| member.node);
    check_certificate(node, data_dir)?;
    let state_store = StateStore::default();
    let decide = |term| {
        let mut recovery = state_store
            .read(|state| recovery::plan(state, node, now)?.with_nodes_off(state, &arguments.node_off))?;
        recovery.tokens.revoke = !arguments.keep_tokens;
        let encode = |command| {
            encode_envelope(&Envelope { request: RequestId(KernelEntropy.id()), at: now, by: None, command })
        };
        let commands = recovery.commands().into_iter().chain(recovery.end_of_quarantine(term));
        let entries = commands.map(encode).collect::<Result<Vec<_>, _>>()?;
        Ok((recovery, entries))
    };
    let mut planned = None;
    RaftNode::force_single_voter(&RaftOptions::new(node, data_dir), &state_store, |term| {
        let (recovery, entries) = match decide(term) {
            Ok((recovery, entries)) => (Ok(recovery), if arguments.confirm { entries } else { Vec::new() }),
            Err(error) => (Err(error), Vec::new()),
        };
        planned = Some(recovery);
        entries
    })?;
    let recovery: Recovery =
        planned.unwrap_or_else(|| Err(RecoverError::from(CannotRecover::NoMember(node))))?;
    if arguments.confirm {
        record_recovery(&KeyFiles::below(data_dir), &state_store, &recovery)?;
    }
    Ok(recovery)
}
