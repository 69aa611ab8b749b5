//! Implements [`SleepInhibitor`] with a logind inhibitor lock, held while its descriptor is open. See
//! `org.freedesktop.login1(5)`.

use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::sleep_inhibitor::{InhibitError, InhibitGuard, SleepInhibitor};

use super::Systemd;
use super::bus::Bus;

const WHO: &str = "Blixard";
const WHY: &str = "VMs run under a lease and would briefly outlive it after resume";

/// A logind client.
#[derive(Debug)]
pub struct Logind {
    bus: Arc<Bus>,
}

impl Logind {
    /// Creates a logind client that shares the D-Bus connection of `systemd`.
    pub fn new(systemd: &Systemd) -> Self {
        Self { bus: systemd.bus() }
    }
}

#[async_trait]
impl SleepInhibitor for Logind {
    async fn keep(&self) -> Result<InhibitGuard, InhibitError> {
        let refused = |reason: String| InhibitError { reason };
        let link = self.bus.link().map_err(|error| refused(error.to_string()))?;
        let lock = link.inhibit_sleep(WHO, WHY).await.map_err(|error| refused(error.reason()))?;
        Ok(InhibitGuard::holding(lock))
    }
}
