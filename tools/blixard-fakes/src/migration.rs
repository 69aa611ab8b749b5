//! A hypervisor that can pause its guest for a move, but cannot send it.

use std::future::ready;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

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

impl Migrations for FakeMigrations {
    fn state(&self, _: RunningGuest) -> Pending<'_, GuestState> {
        Box::pin(ready(Ok(if self.is_halted.load(Ordering::SeqCst) {
            GuestState::Halted
        } else {
            GuestState::Active
        })))
    }

    fn halt(&self, _: RunningGuest, is_immediate: bool) -> Pending<'_, ()> {
        self.is_halted.store(is_immediate, Ordering::SeqCst);
        Box::pin(ready(Ok(())))
    }

    fn release(&self, guest: RunningGuest) -> Pending<'_, ()> {
        self.halt(guest, false)
    }

    fn send(&self, _: RunningGuest, _: OwnedFd) -> Pending<'_, ()> {
        no_socket()
    }

    fn progress(&self, _: RunningGuest) -> Pending<'_, MigrationProgress> {
        no_socket()
    }

    fn allow_pause(&self, _: RunningGuest, _: u64) -> Pending<'_, ()> {
        no_socket()
    }

    fn cpu_limits(&self, _: RunningGuest) -> Pending<'_, Vec<String>> {
        no_socket()
    }

    fn complete(&self, _: RunningGuest) -> Pending<'_, u64> {
        no_socket()
    }

    fn receive(&self, _: RunningGuest, _: OwnedFd) -> Pending<'_, ()> {
        no_socket()
    }
}
