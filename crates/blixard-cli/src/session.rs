//! What a command needs to call the daemon and to print the result.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write};
use std::pin::pin;
use std::time::Duration;

use blixard_api::v1::{self, WhoAmIRequest};
use blixard_model::StateMachineVersion;
use bytes::Bytes;
use serde::Serialize;

use crate::connect::{Channel, Target};
use crate::environment::Interrupt;
use crate::error::{Failure, Result, too_old};
use crate::flake::Nix;
use crate::output::{Format, Out, json};
use crate::terminal::progress::Reporter;

/// Timeout of a call, in addition to any time that the call asks the daemon to wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The time within which the daemon normally refuses a call.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// A command that crashes the daemon must not do so forever.
const REPEATS_MAX: u32 = 2;

/// The daemon connection and the streams of one command.
pub(crate) struct Session<'a> {
    pub(crate) target: &'a Target,
    pub(crate) channel: Channel,
    pub(crate) format: Format,
    /// Whether list commands print only names (`--quiet`).
    pub(crate) quiet: bool,
    pub(crate) poll_interval: Duration,
    pub(crate) nix: &'a Nix,
    pub(crate) input: Box<dyn Read + Send>,
    pub(crate) input_is_terminal: bool,
    /// Whether a user sees standard error and can answer a question.
    pub(crate) can_ask: bool,
    pub(crate) out: &'a mut Out<'a>,
    /// The file to which `out` is redirected.
    pub(crate) out_file: Option<&'a std::path::Path>,
    pub(crate) reporter: Reporter<'a>,
    pub(crate) interrupt: Interrupt,
}

impl Session<'_> {
    /// Takes the signal of Ctrl-C, so that the caller can wait for it while it uses the session.
    pub(crate) fn take_interrupt(&mut self) -> Interrupt {
        std::mem::replace(&mut self.interrupt, Box::pin(std::future::pending()))
    }

    /// For a command that now only waits. See [`Channel::survive_restarts`].
    pub(crate) fn survive_restarts(&self) {
        self.channel.survive_restarts(self.poll_interval);
    }

    /// Sends a call that waits, and prints `announcement` unless the daemon refuses the call at once.
    pub(crate) async fn announce_wait<T>(
        &mut self,
        announcement: Option<String>,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        self.survive_restarts();
        let mut call = pin!(call);
        let early_response = tokio::time::timeout(REFUSAL_TIME, &mut call).await.ok().transpose()?;
        if let Some(announcement) = announcement {
            self.reporter.line(announcement);
        }
        match early_response {
            Some(response) => Ok(response.into_inner()),
            None => Ok(call.await?.into_inner()),
        }
    }

    /// Runs work that a restart of the daemon cancels, and begins it again after such a restart.
    pub(crate) async fn repeat_after_restart<T>(
        &mut self,
        mut work: impl AsyncFnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let mut repeats = 0..REPEATS_MAX;
        loop {
            match work(self).await {
                Err(failure)
                    if failure.is_disconnection
                        && self.channel.has_responded()
                        && repeats.next().is_some() =>
                {
                    self.reporter.line("lost the connection to the daemon; trying again when it is back");
                    self.survive_restarts();
                }
                result => return result,
            }
        }
    }

    /// Fails if a server is older than this program supports. Call it before a request with a field that such a server
    /// would ignore.
    pub(crate) async fn require_supported_cluster(&self) -> Result<(), tonic::Status> {
        let caller = match self.access().who_am_i(call(WhoAmIRequest::default())).await {
            Err(status) if status.code() == tonic::Code::Unimplemented => return Err(too_old()),
            response => response?.into_inner(),
        };
        if StateMachineVersion(caller.machine_version).is_supported() { Ok(()) } else { Err(too_old()) }
    }

    /// Names a remote cluster before a command changes it.
    pub(crate) fn announce_target(&mut self) {
        if let Some(description) = self.target.description() {
            self.reporter.line(format_args!("using {description}"));
        }
    }

    /// Prints a result in the selected format.
    pub(crate) fn print(
        &mut self,
        json: &impl Serialize,
        write_text: impl FnOnce(&mut Out<'_>) -> io::Result<()>,
    ) -> Result {
        match self.format {
            Format::Json => json::write(self.out, json),
            Format::Table => Ok(write_text(self.out)?),
        }
    }

    /// Prints a result whose text is one line.
    pub(crate) fn print_line(&mut self, json: &impl Serialize, text: impl Display) -> Result {
        self.print(json, |out| writeln!(out, "{text}"))
    }

    /// Prints a list. `--quiet` prints only the names, and an empty table is replaced by a note on standard error.
    pub(crate) fn print_list(
        &mut self,
        json: &impl Serialize,
        names: impl ExactSizeIterator<Item = impl Display>,
        empty_note: &str,
        write_table: impl FnOnce(&mut Out<'_>) -> io::Result<()>,
    ) -> Result {
        match self.format {
            Format::Table if self.quiet => write_names(self.out, names),
            Format::Table if names.len() == 0 => {
                self.reporter.line(empty_note);
                Ok(())
            }
            _ => self.print(json, write_table),
        }
    }
}

/// Prints the names in a list, for `--quiet`.
pub(crate) fn write_names(out: &mut Out<'_>, mut names: impl Iterator<Item = impl Display>) -> Result {
    Ok(names.try_for_each(|name| writeln!(out, "{name}"))?)
}

/// The error returned when a destructive command only showed a preview, because `--confirm` was not given.
pub(crate) fn unconfirmed() -> Failure {
    Failure::refused("not confirmed; nothing was changed").hint("run again with `--confirm`")
}

/// Like [`unconfirmed`], for a command that could select other objects when it runs again.
pub(crate) fn unconfirmed_with(arguments: &str) -> Failure {
    unconfirmed().only_hint(format!("run again with {arguments} and `--confirm`"))
}

/// Builds a gRPC request that the daemon answers immediately.
pub(crate) fn call<T>(message: T) -> tonic::Request<T> {
    waiting_call(message, Duration::ZERO)
}

/// Builds a gRPC request that the daemon may hold for up to `wait`.
pub(crate) fn waiting_call<T>(message: T, wait: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(wait.saturating_add(TIMEOUT));
    request
}

/// Sends a call again, up to `retries` times, while the cluster is temporarily unavailable, as during an election.
pub(crate) async fn retry<T>(
    retries: u32,
    delay: Duration,
    mut send: impl AsyncFnMut() -> Result<tonic::Response<T>, tonic::Status>,
) -> Result<T> {
    let mut attempts = 0..retries;
    loop {
        match send().await.map_err(Failure::from) {
            Err(failure) if failure.is_temporary() && attempts.next().is_some() => {}
            result => return Ok(result?.into_inner()),
        }
        tokio::time::sleep(delay).await;
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Generates the request ID of a call that changes the cluster. The daemon applies each ID at most once, which makes
/// retries safe.
pub(crate) fn request_id() -> Result<Bytes> {
    let mut id = [0; 16];
    let drawn = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut id));
    drawn.map_err(Failure::internal)?;
    Ok(Bytes::copy_from_slice(&id))
}

/// Maximum size in bytes of a response from the daemon. In `vm list`, a VM with its spec and ten generations takes
/// about 10 KiB.
const RESPONSE_MAX: usize = 64 << 20;

macro_rules! clients {
    ($($name:ident: $module:ident::$client:ident,)*) => {
        impl Channel {$(
            pub(crate) fn $name(&self) -> v1::$module::$client<Self> {
                v1::$module::$client::new(self.clone()).max_decoding_message_size(RESPONSE_MAX)
            }
        )*}

        impl Session<'_> {$(
            pub(crate) fn $name(&self) -> v1::$module::$client<Channel> {
                self.channel.$name()
            }
        )*}
    };
}

clients! {
    access: access_service_client::AccessServiceClient,
    audit: audit_service_client::AuditServiceClient,
    backups: backup_service_client::BackupServiceClient,
    builds: build_service_client::BuildServiceClient,
    gitops: gitops_service_client::GitopsServiceClient,
    notifications: notification_service_client::NotificationServiceClient,
    cluster: cluster_service_client::ClusterServiceClient,
    deploy: deploy_service_client::DeployServiceClient,
    guests: guest_service_client::GuestServiceClient,
    deployments: deployment_service_client::DeploymentServiceClient,
    imports: volume_import_service_client::VolumeImportServiceClient,
    local: local_service_client::LocalServiceClient,
    monitoring: monitoring_service_client::MonitoringServiceClient,
    network: network_service_client::NetworkServiceClient,
    operations: operation_service_client::OperationServiceClient,
    volume_files: volume_file_service_client::VolumeFileServiceClient,
    snapshots: snapshot_service_client::SnapshotServiceClient,
    volume_backups: volume_backup_service_client::VolumeBackupServiceClient,
    placement: placement_service_client::PlacementServiceClient,
    secrets: secret_service_client::SecretServiceClient,
    stores: store_service_client::StoreServiceClient,
    tasks: task_service_client::TaskServiceClient,
    vms: vm_service_client::VmServiceClient,
    volumes: volume_service_client::VolumeServiceClient,
}
