//! Writers that call a daemon over its socket as fast as it responds, and keep retrying when it fails.
//!
//! Each writer has its own VM. A write sets the VM's desired state, and keeps its request ID until it is acknowledged.
//! In the end the cluster's count of desired-state requests must equal the acknowledged count; otherwise a write was
//! lost or applied twice. The scenario and this program communicate through files in a directory:
//!
//! | file | written by | meaning |
//! |---|---|---|
//! | `acknowledged` | this program | the number of acknowledged writes, updated continuously |
//! | `pause` | the scenario | start no new write |
//! | `idle` | this program | paused, and every started write is acknowledged |
//! | `end` | the scenario | exit once every write is acknowledged |
//! | `result` | this program, on exit | one line per VM: name, request count and last desired state |

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::{Desired, GetVmRequest, SetDesiredRequest};
use clap::Args;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

/// A call without a response is retried after this time.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Delay after a failed call, and between checks of the directory.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const REPORT_INTERVAL: Duration = Duration::from_millis(40);

#[derive(Args)]
pub(crate) struct Arguments {
    /// Directory for the status and control files
    #[arg(long)]
    dir: PathBuf,
    /// Alternate between start and stop, instead of repeating stop
    #[arg(long)]
    toggle: bool,
    /// The VMs, one per writer
    vms: Vec<String>,
}

#[derive(Default)]
struct Seen {
    acknowledged: AtomicUsize,
    /// Number of writers with a write in progress.
    busy: AtomicUsize,
}

pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let Arguments { dir, toggle, vms } = arguments;
    fs::create_dir_all(&dir)?;
    let seen = Arc::new(Seen::default());
    let channel = Endpoint::from_shared("unix:///run/blixard/blixardd.sock")?.connect_lazy();
    let mut writers = JoinSet::new();
    for vm in vms {
        let writer = Writer {
            client: VmServiceClient::new(channel.clone()),
            vm,
            toggle,
            dir: dir.clone(),
            seen: Arc::clone(&seen),
        };
        writers.spawn(writer.run());
    }
    let mut lines = Vec::new();
    loop {
        tokio::select! {
            ended = writers.join_next() => match ended {
                Some(line) => lines.push(line??),
                None => break,
            },
            () = sleep(REPORT_INTERVAL) => show(&dir, &seen)?,
        }
    }
    show(&dir, &seen)?;
    replace(&dir.join("result"), &lines.concat())
}

fn show(dir: &Path, seen: &Seen) -> anyhow::Result<()> {
    let pausing = dir.join("pause").exists();
    let idle = pausing && seen.busy.load(Ordering::SeqCst) == 0;
    replace(&dir.join("acknowledged"), &seen.acknowledged.load(Ordering::SeqCst).to_string())?;
    if idle {
        replace(&dir.join("idle"), "")?;
    }
    Ok(())
}

/// Writes a file atomically.
fn replace(path: &Path, text: &str) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, text)?;
    Ok(fs::rename(&new, path)?)
}

struct Writer {
    client: VmServiceClient<Channel>,
    vm: String,
    toggle: bool,
    dir: PathBuf,
    seen: Arc<Seen>,
}

impl Writer {
    async fn run(mut self) -> anyhow::Result<String> {
        let mut wishes = self.known().await;
        let mut wish = Desired::Unspecified;
        loop {
            if self.dir.join("end").exists() {
                return Ok(format!("{} {wishes} {}\n", self.vm, wish.as_str_name()));
            }
            // Increment before checking for `pause`, so that `idle` cannot be reported while a write is starting.
            self.seen.busy.fetch_add(1, Ordering::SeqCst);
            if self.dir.join("pause").exists() {
                self.seen.busy.fetch_sub(1, Ordering::SeqCst);
                sleep(RETRY_DELAY).await;
                continue;
            }
            let start = self.toggle && wish == Desired::Stopped;
            wish = if start { Desired::Running } else { Desired::Stopped };
            self.write(wish).await?;
            wishes += 1;
            self.seen.acknowledged.fetch_add(1, Ordering::SeqCst);
            self.seen.busy.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Returns the VM's current count of desired-state requests.
    async fn known(&mut self) -> u64 {
        loop {
            let vm = GetVmRequest { vm: self.vm.clone(), stale: false };
            if let Ok(Ok(vm)) = timeout(TIMEOUT, self.client.get(vm)).await {
                return vm.into_inner().wishes;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Retries the write until it is acknowledged.
    async fn write(&mut self, wish: Desired) -> anyhow::Result<()> {
        let mut id = [0; 16];
        fs::File::open("/dev/urandom")?.read_exact(&mut id)?;
        let request = SetDesiredRequest {
            request_id: id.to_vec().into(),
            vm: self.vm.clone(),
            desired: wish.into(),
            wait_ms: 0,
            force: false,
        };
        loop {
            if let Ok(Ok(_)) = timeout(TIMEOUT, self.client.set_desired(request.clone())).await {
                return Ok(());
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
