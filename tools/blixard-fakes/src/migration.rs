//! A hypervisor that can pause its guest for a move, but cannot send it.

use std::future::ready;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::migration::{GuestState, MigrationProgress, Migrations};

type Pending<'a, T> = BoxFuture<'a, Result<T, HypervisorError>>;

/// Clones share one guest.
#[derive(Debug, Clone, Default)]
pub struct FakeMigrations {
    pub is_halted: Arc<AtomicBool>,
}

fn no_socket<T: Send + 'static>() -> Pending<'static, T> {
    Box::pin(ready(Err(HypervisorError::NoSocket)))
}

#[async_trait]
impl Migrations for FakeMigrations {
    async fn state(&self, _: RunningGuest) -> Result<GuestState, HypervisorError> {
        Ok(if self.is_halted.load(Ordering::SeqCst) { GuestState::Halted } else { GuestState::Active })
    }

    async fn halt(&self, _: RunningGuest, is_immediate: bool) -> Result<(), HypervisorError> {
        self.is_halted.store(is_immediate, Ordering::SeqCst);
        Ok(())
    }

    async fn release(&self, guest: RunningGuest) -> Result<(), HypervisorError> {
        self.halt(guest, false).await
    }

    async fn send(&self, _: RunningGuest, _: OwnedFd) -> Result<(), HypervisorError> {
        no_socket().await
    }

    async fn progress(&self, _: RunningGuest) -> Result<MigrationProgress, HypervisorError> {
        no_socket().await
    }

    async fn allow_pause(&self, _: RunningGuest, _: u64) -> Result<(), HypervisorError> {
        no_socket().await
    }

    async fn cpu_limits(&self, _: RunningGuest) -> Result<Vec<String>, HypervisorError> {
        no_socket().await
    }

    async fn complete(&self, _: RunningGuest) -> Result<u64, HypervisorError> {
        no_socket().await
    }

    async fn receive(&self, _: RunningGuest, _: OwnedFd) -> Result<(), HypervisorError> {
        no_socket().await
    }
}
