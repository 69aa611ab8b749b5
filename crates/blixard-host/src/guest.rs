//! The connections to the agents and consoles of this host's guests. See docs/design/guest-agent.md.
//!
//! Guests are untrusted. Each has its own task, and the host agent never waits for one.

mod console;
mod journal;
mod link;
mod query;
mod service;
mod shutdown;
mod usage;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_core::host::unit::{ENV_RUNTIME_DIR, ENV_STATE_DIR, ENV_VOLUMES};
use blixard_core::ports::meter::{GuestMeter, GuestReading};
use blixard_core::ports::units::ObservedUnit;
use blixard_guest::handshake::{Client, STREAMS_MAX};
use blixard_guest::stream;
use blixard_guest::wire::{COMMAND_TIMEOUT_S, Control, Frame, HealthQuery, HealthReport, Request};
use blixard_model::VmId;
use blixard_model::definition::{ENV_AGENT, failed_units};
use blixard_model::text::one_line;
use journal::Journals;
use link::AgentLink;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use usage::Usage;

pub use service::{GuestApi, service};

const HEALTH_TIMEOUT_S: u64 = 5;
/// Maximum number of users' sessions per guest. The remaining streams are for health checks, usage and the journal.
const SESSIONS_MAX: usize = STREAMS_MAX as usize - 8;
/// Maximum number of characters that are kept of an error or a state that a guest sends.
const GUEST_TEXT_MAX: usize = 300;

/// Why an operation in a guest failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("the guest agent has not connected")]
    NotConnected,
    #[error("the guest agent did not respond within {0} s")]
    Timeout(u64),
    #[error("the connection to the guest agent failed: {0}")]
    Broken(io::Error),
    /// The agent returned an error. Its text is not kept, because the reason for a VM's health is replicated.
    #[error("the guest agent cannot query the guest's systemd; check that D-Bus runs in the guest")]
    Failed,
}

/// The running guests. The default value stores no journals.
#[derive(Clone, Default)]
pub struct Guests {
    /// The guests that have an agent.
    running: Arc<Mutex<BTreeMap<VmId, Guest>>>,
    /// The directory of each running VM's console socket.
    runtime_directories: Arc<Mutex<BTreeMap<VmId, PathBuf>>>,
    journals: Arc<Journals>,
    names: Arc<Mutex<BTreeMap<VmId, VmId>>>,
}

/// One run of a VM's hypervisor.
struct Guest {
    main_pid: Option<u32>,
    /// A switch changes it.
    generation: Arc<AtomicU64>,
    handle: Handle,
    usage: Arc<Usage>,
    /// Dropping this ends the connection.
    _link: JoinSet<()>,
}

#[derive(Clone)]
struct Handle {
    /// `None` while the agent is not connected.
    client: watch::Receiver<Option<Client>>,
    sessions: Arc<Semaphore>,
}

impl Handle {
    /// Waits for the agent. `None` if the guest has ended.
    async fn connected(&mut self) -> Option<Client> {
        self.client.wait_for(Option::is_some).await.ok()?.clone()
    }
}

impl Guests {
    /// Records under which VM's name the figures of each instance are shown.
    pub(crate) fn set_names(&self, names: &BTreeMap<VmId, VmId>) {
        self.names.lock().clone_from(names);
    }

    /// `state_dir` is the setting `host.state_dir`, below which the guests' journals are stored.
    pub fn new(state_dir: &Path) -> Self {
        Self { journals: Arc::new(Journals::new(state_dir.join("journals"))), ..Self::default() }
    }

    /// Connects to the agent of every running unit that has one, and disconnects from all others.
    pub fn sync(&self, units: &BTreeMap<VmId, ObservedUnit>) {
        let alive = || units.iter().filter(|(_, unit)| unit.main_pid.is_some());
        let directories = alive()
            .filter_map(|(vm, unit)| Some((vm.clone(), unit.environment.get(ENV_RUNTIME_DIR)?.into())));
        *self.runtime_directories.lock() = directories.collect();
        let mut running = self.running.lock();
        running.retain(|vm, guest| units.get(vm).is_some_and(|unit| unit.main_pid == guest.main_pid));
        for (vm, unit) in alive() {
            if !running.contains_key(vm)
                && let Some(link) = self.link_to(unit)
            {
                let (publish, client) = watch::channel(None);
                let (mut task, usage) = (JoinSet::new(), Arc::clone(&link.usage));
                let generation = Arc::clone(&link.generation);
                task.spawn(link.maintain(publish));
                let handle = Handle { client, sessions: Arc::new(Semaphore::new(SESSIONS_MAX)) };
                let guest = Guest { main_pid: unit.main_pid, generation, handle, usage, _link: task };
                running.insert(vm.clone(), guest);
            }
        }
    }

    /// Sets the generation under which the guest's next journal entries are stored.
    pub(crate) fn set_generation(&self, vm: &VmId, generation: u64) {
        if let Some(guest) = self.running.lock().get(vm) {
            guest.generation.store(generation, Ordering::Relaxed);
        }
    }

    /// Asks a guest's agent which of the query's conditions do not hold.
    pub async fn health(&self, vm: &VmId, query: HealthQuery) -> Result<HealthReport, LinkError> {
        let client = self.handle(vm).and_then(|handle| handle.client.borrow().clone());
        let client = client.ok_or(LinkError::NotConnected)?;
        let commands = query.commands.len();
        let seconds = HEALTH_TIMEOUT_S + COMMAND_TIMEOUT_S * commands as u64;
        let answer = tokio::time::timeout(Duration::from_secs(seconds), async {
            let (_sender, mut receiver) = stream::open(client, Request::Health(query)).await?;
            receiver.receive().await
        });
        match answer.await.map_err(|_| LinkError::Timeout(seconds))?.map_err(LinkError::Broken)? {
            Frame::Control(Control::Health(report)) => Ok(sanitized(report, commands)),
            _ => Err(LinkError::Failed),
        }
    }

    /// Measures a guest now. It has no timeout, so that requests cannot pile up in a guest whose disk hangs.
    pub(crate) async fn measure(&self, vm: &VmId) -> Option<GuestReading> {
        let usage = Arc::clone(&self.running.lock().get(vm)?.usage);
        let client = self.handle(vm)?.client.borrow().clone()?;
        usage.measure(&client).await;
        usage.latest()
    }

    /// The paths of a guest's files that a restart would erase. If its agent is slow, they are those of its last report.
    pub(crate) async fn unkept_files(&self, vm: &VmId) -> Vec<String> {
        drop(tokio::time::timeout(Duration::from_secs(HEALTH_TIMEOUT_S), self.measure(vm)).await);
        self.root(vm).map_or_default(|root| root.unkept)
    }

    /// The state of a guest's root file system, once its agent has reported it.
    pub(crate) fn root(&self, vm: &VmId) -> Option<usage::RootState> {
        self.running.lock().get(vm)?.usage.root()
    }

    fn link_to(&self, unit: &ObservedUnit) -> Option<AgentLink> {
        Some(AgentLink {
            vm: unit.vm.clone(),
            generation: Arc::new(unit.generation?.0.into()),
            agent: unit.environment.get(ENV_AGENT)?.parse().ok()?,
            directory: PathBuf::from(unit.environment.get(ENV_STATE_DIR)?),
            journals: Arc::clone(&self.journals),
            usage: Arc::new(Usage::new(unit.environment.get(ENV_VOLUMES).map_or("", String::as_str))),
        })
    }

    fn runtime_directory(&self, vm: &VmId) -> Option<PathBuf> {
        self.runtime_directories.lock().get(vm).cloned()
    }

    fn handle(&self, vm: &VmId) -> Option<Handle> {
        self.running.lock().get(vm).map(|guest| guest.handle.clone())
    }
}

impl GuestMeter for Guests {
    fn names(&self) -> BTreeMap<VmId, VmId> {
        self.names.lock().clone()
    }

    fn read(&self) -> BTreeMap<VmId, GuestReading> {
        let running = self.running.lock();
        running.iter().filter_map(|(vm, guest)| Some((vm.clone(), guest.usage.latest()?))).collect()
    }
}

/// Shortens text from a guest, and escapes its control characters.
fn guest_text(text: &str) -> String {
    one_line(&text.chars().take(GUEST_TEXT_MAX).collect::<String>())
}

/// Bounds a report. A problem with invalid details remains a problem.
fn sanitized(mut report: HealthReport, commands: usize) -> HealthReport {
    report.units.truncate(64);
    report.crashes.truncate(64);
    let crashed = report.crashes.iter_mut().map(|crash| &mut crash.unit);
    for name in report.units.iter_mut().map(|unit| &mut unit.name).chain(crashed) {
        if !failed_units::is_unit_name(name) {
            "(invalid name)".clone_into(name);
        }
    }
    report.listeners.take_if(|listeners| listeners.len() > 1024);
    for unit in &mut report.units {
        unit.state = unit.state.chars().filter(char::is_ascii_lowercase).take(16).collect();
    }
    report.commands.truncate(commands);
    for command in &mut report.commands {
        command.index = command.index.min(commands - 1);
        command.outcome = guest_text(&command.outcome);
    }
    report
}

#[cfg(test)]
pub(crate) mod tests;

/// A restarted daemon needs a moment to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

impl Guests {
    /// Runs it in the guest of this hypervisor, and returns the exit status and the start of the output.
    /// The caller must limit the time.
    pub(crate) async fn run(
        &self,
        vm: &VmId,
        main_pid: Option<u32>,
        argv: Vec<String>,
    ) -> Result<(u8, String), LinkError> {
        let mut handle = match self.running.lock().get(vm) {
            Some(guest) if guest.main_pid == main_pid => guest.handle.clone(),
            _ => return Err(LinkError::NotConnected),
        };
        let client = tokio::time::timeout(CONNECT_TIMEOUT, handle.connected()).await.ok().flatten();
        let output =
            execute(client.ok_or(LinkError::NotConnected)?, argv).await.map_err(LinkError::Broken)?;
        output.ok_or_else(|| LinkError::Broken(io::Error::other("it refused a command")))
    }
}

/// Returns `None` if the agent has returned an error.
async fn execute(client: Client, argv: Vec<String>) -> io::Result<Option<(u8, String)>> {
    let (_sender, mut receiver) = stream::open(client, Request::Exec { argv, terminal: None }).await?;
    let mut output = Vec::new();
    loop {
        match receiver.receive().await? {
            Frame::Control(Control::Exit(status)) => {
                return Ok(Some((status, guest_text(String::from_utf8_lossy(&output).trim()))));
            }
            Frame::Control(_) => return Ok(None),
            Frame::Data(bytes) | Frame::Stderr(bytes) => {
                output.extend(bytes.iter().take(GUEST_TEXT_MAX - output.len()));
            }
        }
    }
}
