//! One live connection to systemd, with a method for each D-Bus call that this crate uses.

use std::sync::Arc;

use futures_util::future::try_join_all;
use serde::de::DeserializeOwned;
use serde::ser::Serialize;
use systemd_zbus::{ManagerProxy, Mode};
use tokio::sync::Semaphore;
use zbus::Connection;
use zbus::proxy::CacheProperties;
use zbus::zvariant::{DynamicType, OwnedFd, OwnedObjectPath, OwnedValue, Type};

use super::jobs::{JobEvent, Jobs, Ticket};
use super::signal::{BUS, MANAGER, PROPERTIES, RULES, SYSTEMD};
use crate::systemd::error::CallError;
use crate::systemd::observed::UnitProperties;
use crate::systemd::settings::Setting;

const SERVICE: &str = "org.freedesktop.systemd1.Service";

const LOGIND: &str = "org.freedesktop.login1";
const LOGIND_MANAGER: &str = "org.freedesktop.login1.Manager";

const MANAGER_PATH: &str = "/org/freedesktop/systemd1";

/// An entry of `ListUnitsByPatterns`: name, description, load, active and sub state, followed unit, object path, job
/// ID, job type, job path. `systemd_zbus::Unit` has enums for the states, so a new state would break the whole list.
type ListedUnit =
    (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);

/// The D-Bus object path of a systemd job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobPath(String);

impl JobPath {
    /// The job's ID, which systemd puts at the end of its object path.
    fn id(&self) -> Option<u32> {
        self.0.rsplit('/').next()?.parse().ok()
    }
}

/// How a systemd job ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JobEnd {
    /// The job's result from systemd's `JobRemoved` signal, such as `done` or `failed`.
    Result(String),
    /// The job's result is unknown, because it ended while D-Bus signals were lost.
    Missed,
}

/// An auxiliary systemd unit, such as a VM's virtiofsd, created together with the unit that needs it.
#[derive(Debug)]
pub(crate) struct Companion {
    pub(crate) name: String,
    pub(crate) settings: Vec<Setting>,
}

/// Limit on concurrent D-Bus calls. The bus allows 128 pending replies per connection (`max_replies_per_connection` of
/// dbus-daemon), and half of that already saturates PID 1.
const CALLS_AT_ONCE: usize = 64;

/// A D-Bus connection to systemd, with the tasks that wait for its jobs.
#[derive(Debug, Clone)]
pub(crate) struct BusLink {
    connection: Connection,
    manager: ManagerProxy<'static>,
    calls: Arc<Semaphore>,
    jobs: Arc<Jobs>,
}

impl BusLink {
    pub(super) async fn new(connection: Connection) -> Result<Self, CallError> {
        let manager =
            ManagerProxy::builder(&connection).cache_properties(CacheProperties::No).build().await?;
        Ok(Self {
            connection,
            manager,
            calls: Arc::new(Semaphore::new(CALLS_AT_ONCE)),
            jobs: Arc::new(Jobs::new()),
        })
    }

    pub(super) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Subscribes to systemd's signals and returns its unique bus name.
    pub(super) async fn listen(&self) -> Result<String, CallError> {
        for rule in RULES {
            let () = self.call(BUS, "/org/freedesktop/DBus", BUS, "AddMatch", &rule).await?;
        }
        self.subscribe().await?;
        self.call(BUS, "/org/freedesktop/DBus", BUS, "GetNameOwner", &SYSTEMD).await
    }

    /// Asks systemd to emit D-Bus signals, which it does only once a client has subscribed.
    pub(super) async fn subscribe(&self) -> Result<(), CallError> {
        match self.limited(self.manager.subscribe()).await {
            Err(CallError::AlreadySubscribed) => Ok(()),
            result => result,
        }
    }

    /// Registers for events about this unit's systemd jobs. Call it before creating the job.
    pub(crate) fn expect_job(&self, unit: &str) -> Ticket {
        self.jobs.expect(unit)
    }

    pub(crate) async fn start_transient(
        &self,
        unit: &str,
        settings: &[Setting],
        auxiliary: &[Companion],
    ) -> Result<JobPath, CallError> {
        let auxiliary: Vec<_> =
            auxiliary.iter().map(|unit| (unit.name.as_str(), unit.settings.as_slice())).collect();
        // With `Mode::Fail`, the call fails instead of replacing a job that is already queued for the unit.
        let call = self.manager.start_transient_unit(unit, Mode::Fail, settings, &auxiliary);
        Ok(JobPath(self.limited(call).await?.to_string()))
    }

    /// Starts a systemd unit that has a unit file, as opposed to a transient one.
    pub(crate) async fn start(&self, unit: &str) -> Result<JobPath, CallError> {
        let call = self.manager.start_unit(unit, Mode::Replace);
        Ok(JobPath(self.limited(call).await?.to_string()))
    }

    pub(crate) async fn stop(&self, unit: &str) -> Result<JobPath, CallError> {
        let call = self.manager.stop_unit(unit, Mode::Replace);
        Ok(JobPath(self.limited(call).await?.to_string()))
    }

    pub(crate) async fn reset_failed(&self, unit: &str) -> Result<(), CallError> {
        self.limited(self.manager.reset_failed_unit(unit)).await
    }

    /// Releases the reference that keeps a systemd unit loaded, which was taken at its start (`AddRef`).
    pub(crate) async fn unreference(&self, unit: &str) -> Result<(), CallError> {
        self.limited(self.manager.unref_unit(unit)).await
    }

    /// Reads one D-Bus property of a loaded systemd service.
    pub(crate) async fn service_property<T>(&self, unit: &str, name: &str) -> Result<T, CallError>
    where
        T: TryFrom<OwnedValue, Error: std::fmt::Display>,
    {
        let path = self.limited(self.manager.get_unit(unit)).await?;
        let value: OwnedValue = self.call(SYSTEMD, &path, PROPERTIES, "Get", &(SERVICE, name)).await?;
        T::try_from(value).map_err(|cause| CallError::Refused { reason: format!("{name}: {cause}") })
    }

    /// Takes a logind sleep inhibitor, which lasts until the descriptor is closed.
    pub(crate) async fn inhibit_sleep(&self, who: &str, why: &str) -> Result<OwnedFd, CallError> {
        self.call(LOGIND, "/org/freedesktop/login1", LOGIND_MANAGER, "Inhibit", &("sleep", who, why, "block"))
            .await
    }

    /// Waits for a systemd job to end, even if its D-Bus signal is lost.
    pub(crate) async fn job_end(&self, ticket: &mut Ticket, job: &JobPath) -> Result<JobEnd, CallError> {
        loop {
            match ticket.wait_for_job(&job.0).await {
                JobEvent::Ended(result) => return Ok(JobEnd::Result(result)),
                JobEvent::SignalsLost if self.has_job(job).await? => {}
                JobEvent::SignalsLost => return Ok(JobEnd::Missed),
                JobEvent::Closed => {
                    let reason = "lost the connection while waiting for a job".to_owned();
                    return Err(CallError::Unreachable { reason });
                }
            }
        }
    }

    async fn has_job(&self, job: &JobPath) -> Result<bool, CallError> {
        let Some(id) = job.id() else { return Ok(false) };
        match self.limited(self.manager.get_job(id)).await {
            Ok(_) => Ok(true),
            Err(CallError::NoSuchJob) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The properties of a systemd unit; `None` if the unit is not loaded.
    pub(crate) async fn unit(&self, name: &str) -> Result<Option<UnitProperties>, CallError> {
        let Some(path) = self.unit_path(name).await? else { return Ok(None) };
        self.properties(&path).await
    }

    /// Whether a unit of that name is loaded.
    pub(crate) async fn is_loaded(&self, name: &str) -> Result<bool, CallError> {
        Ok(self.unit_path(name).await?.is_some())
    }

    async fn unit_path(&self, name: &str) -> Result<Option<OwnedObjectPath>, CallError> {
        match self.limited(self.manager.get_unit(name)).await {
            Err(CallError::NoSuchUnit) => Ok(None),
            path => path.map(Some),
        }
    }

    /// The names and D-Bus object paths of the loaded systemd units that match a shell pattern.
    pub(crate) async fn units(&self, pattern: &str) -> Result<Vec<(String, OwnedObjectPath)>, CallError> {
        let arguments = (Vec::<&str>::new(), vec![pattern]);
        let listed: Vec<ListedUnit> =
            self.call(SYSTEMD, MANAGER_PATH, MANAGER, "ListUnitsByPatterns", &arguments).await?;
        Ok(listed.into_iter().map(|unit| (unit.0, unit.6)).collect())
    }

    /// Returns the properties of the unit at `path`, or `None` if there is none.
    ///
    /// Uses concurrent `Get` calls, because `GetAll` makes PID 1 read a dozen cgroup files and takes five times as
    /// long. A change between two reads is signalled after both.
    pub(crate) async fn properties(
        &self,
        path: &OwnedObjectPath,
    ) -> Result<Option<UnitProperties>, CallError> {
        let read = |(interface, name): (&'static str, &'static str)| async move {
            let value: OwnedValue = self.call(SYSTEMD, path, PROPERTIES, "Get", &(interface, name)).await?;
            Ok::<_, CallError>((name, value))
        };
        loop {
            let found = try_join_all(UnitProperties::READ.map(read)).await?;
            if !UnitProperties::is_torn(&found) {
                return Ok(UnitProperties::new(found));
            }
        }
    }

    async fn call<B, R>(
        &self,
        destination: &str,
        path: &str,
        interface: &str,
        method: &str,
        body: &B,
    ) -> Result<R, CallError>
    where
        B: Serialize + DynamicType,
        R: DeserializeOwned + Type,
    {
        let call = self.connection.call_method(Some(destination), path, Some(interface), method, body);
        let reply = self.limited(call).await?;
        Ok(reply.body().deserialize()?)
    }

    /// Makes a D-Bus call once fewer than [`CALLS_AT_ONCE`] are in flight.
    async fn limited<T>(&self, call: impl Future<Output = zbus::Result<T>>) -> Result<T, CallError> {
        // Acquiring a permit fails only if the semaphore is closed, which never happens, so the result is not checked.
        let _turn = self.calls.acquire().await;
        Ok(call.await?)
    }
}
