//! A fake receiver of notifications.

use async_trait::async_trait;
use blixard_core::notify::message::Message;
use blixard_core::ports::webhook::{Webhook, WebhookError};
use parking_lot::Mutex;

/// Accepts every request, unless its URL ends in `/down`.
#[derive(Debug, Default)]
pub struct FakeWebhook(Mutex<Vec<String>>);

impl FakeWebhook {
    /// The bodies of the accepted messages since the last call.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

#[async_trait]
impl Webhook for FakeWebhook {
    async fn send(&self, url: &str, message: Option<&Message>) -> Result<(), WebhookError> {
        if url.ends_with("/down") {
            return Err(WebhookError::Unreachable);
        }
        self.0.lock().extend(message.map(|one| one.body.clone()));
        Ok(())
    }
}
