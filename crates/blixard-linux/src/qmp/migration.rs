//! Live migration over a socket that QEMU gets as a file descriptor, and the pause at the end of a move.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::host::convergence::FIRST_PAUSE_MS;
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::migration::{GuestState, MigrationProgress, Migrations};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::{Qmp, QmpSession};

const SOCKET_NAME: &str = "blixard-memory";
/// The daemons limit the rate, so QEMU's default of 128 MiB/s is lifted.
const BYTES_PER_S: u64 = 1 << 40;
/// Pausing a guest waits for its disks, and the last pages may pass a rate limit.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// How often one call asks whether the guest is paused.
const POLLS: u32 = 40;

#[derive(Deserialize, Default)]
#[serde(default)]
struct Migration {
    status: String,
    ram: Memory,
    downtime: u64,
    #[serde(rename = "cpu-throttle-percentage")]
    throttle: u64,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Memory {
    total: u64,
    remaining: u64,
    transferred: u64,
}

impl Migration {
    fn has_ended(&self) -> bool {
        matches!(self.status.as_str(), "" | "none" | "completed" | "failed" | "cancelled")
    }
}

fn broken() -> io::Error {
    io::Error::other("the migration has failed, or the VM has restarted")
}

#[async_trait]
impl Migrations for Qmp {
    async fn state(&self, guest: RunningGuest) -> Result<GuestState, HypervisorError> {
        self.call(guest, super::TIMEOUT, async |session| {
            Ok(match session.status().await?.as_str() {
                "inmigrate" => GuestState::Incoming,
                "paused" | "shutdown" | "postmigrate" => GuestState::Halted,
                _ => GuestState::Active,
            })
        })
        .await
    }

    async fn halt(&self, guest: RunningGuest, is_immediate: bool) -> Result<(), HypervisorError> {
        self.call(guest, TIMEOUT, async move |session| {
            if is_immediate {
                session.order("stop", json!({})).await
            } else {
                session.order("set-action", json!({ "shutdown": "pause" })).await
            }
        })
        .await
    }

    async fn send(&self, guest: RunningGuest, socket: OwnedFd) -> Result<(), HypervisorError> {
        self.call(guest, TIMEOUT, async move |session| {
            // `auto-converge` slows a guest down that changes its memory faster than it is sent.
            let enabled = ["pause-before-switchover", "auto-converge"]
                .map(|name| json!({ "capability": name, "state": true }));
            session.order("migrate-set-capabilities", json!({ "capabilities": enabled })).await?;
            let limits = json!({ "max-bandwidth": BYTES_PER_S, "downtime-limit": FIRST_PAUSE_MS });
            session.order("migrate-set-parameters", limits).await?;
            session.migrate("migrate", &socket).await
        })
        .await
    }

    async fn progress(&self, guest: RunningGuest) -> Result<MigrationProgress, HypervisorError> {
        self.call(guest, TIMEOUT, QmpSession::migration_progress).await
    }

    async fn allow_pause(&self, guest: RunningGuest, pause_ms: u64) -> Result<(), HypervisorError> {
        self.call(guest, TIMEOUT, async move |session| {
            session.order("migrate-set-parameters", json!({ "downtime-limit": pause_ms })).await
        })
        .await
    }

    async fn cpu_limits(&self, guest: RunningGuest) -> Result<Vec<String>, HypervisorError> {
        self.call(guest, TIMEOUT, QmpSession::cpu_limits).await
    }

    async fn complete(&self, guest: RunningGuest) -> Result<u64, HypervisorError> {
        self.call(guest, TIMEOUT, async |session| {
            session.order("migrate-continue", json!({ "state": "pre-switchover" })).await?;
            let ended = session.ended_migration().await?;
            if ended.status == "completed" { Ok(ended.downtime) } else { Err(broken()) }
        })
        .await
    }

    async fn receive(&self, guest: RunningGuest, socket: OwnedFd) -> Result<(), HypervisorError> {
        self.call(guest, TIMEOUT, async move |session| session.migrate("migrate-incoming", &socket).await)
            .await
    }

    async fn release(&self, guest: RunningGuest) -> Result<(), HypervisorError> {
        self.call(guest, TIMEOUT, async |session| {
            session.order("migrate_cancel", json!({})).await?;
            session.ended_migration().await?;
            session.order("set-action", json!({ "shutdown": "poweroff" })).await?;
            match session.status().await?.as_str() {
                "shutdown" => session.quit().await,
                "paused" | "postmigrate" => session.resume().await,
                _ => Ok(()),
            }
        })
        .await
    }
}

impl QmpSession {
    pub(super) async fn status(&mut self) -> io::Result<String> {
        #[derive(Deserialize)]
        struct Status {
            status: String,
        }
        Ok(self.execute::<Status>("query-status").await?.status)
    }

    pub(super) async fn activate(&mut self) -> io::Result<bool> {
        match self.status().await?.as_str() {
            "inmigrate" => self.quit().await.map(|()| false),
            "paused" => self.resume().await.map(|()| true),
            _ => Ok(false),
        }
    }

    async fn cpu_limits(&mut self) -> io::Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Cpu {
            #[serde(rename = "qom-path")]
            path: String,
            target: String,
        }
        let cpus: Vec<Cpu> = self.execute("query-cpus-fast").await?;
        let Some(cpu) = cpus.first().filter(|cpu| cpu.target == "x86_64") else { return Ok(Vec::new()) };
        let property = |name: &str| json!({ "path": cpu.path, "property": name });
        let mut limits: Vec<String> = self.request("qom-get", property("unavailable-features"), None).await?;
        limits.push(self.request("qom-get", property("vendor"), None).await?);
        Ok(limits)
    }

    async fn quit(&mut self) -> io::Result<()> {
        // QEMU may close the connection before it responds.
        drop(self.execute::<IgnoredAny>("quit").await);
        Ok(())
    }

    async fn migrate(&mut self, command: &'static str, socket: &OwnedFd) -> io::Result<()> {
        self.request::<IgnoredAny>("getfd", json!({ "fdname": SOCKET_NAME }), Some(socket.as_fd())).await?;
        self.order(command, json!({ "uri": format!("fd:{SOCKET_NAME}") })).await
    }

    async fn migration_progress(&mut self) -> io::Result<MigrationProgress> {
        let mut progress = MigrationProgress::default();
        for _ in 0..POLLS {
            let migration: Migration = self.execute("query-migrate").await?;
            if migration.has_ended() {
                return Err(broken());
            }
            let Memory { total, remaining, transferred } = migration.ram;
            let is_paused = migration.status == "pre-switchover";
            progress = MigrationProgress {
                total_bytes: total,
                remaining_bytes: remaining,
                sent_bytes: transferred,
                is_throttled: migration.throttle > 0,
                is_paused,
            };
            if is_paused {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(progress)
    }

    async fn ended_migration(&mut self) -> io::Result<Migration> {
        let mut delay = POLL_INTERVAL;
        loop {
            let migration: Migration = self.execute("query-migrate").await?;
            if migration.has_ended() {
                return Ok(migration);
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 9 / 8).min(POLL_INTERVAL_MAX);
        }
    }
}
