//! A fake receiver of notifications.

use blixard_core::notify::message::Message;
use blixard_core::ports::BoxFuture;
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

impl Webhook for FakeWebhook {
    fn send<'a>(
        &'a self,
        url: &'a str,
        message: Option<&'a Message>,
    ) -> BoxFuture<'a, Result<(), WebhookError>> {
        Box::pin(async move {
            if url.ends_with("/down") {
                return Err(WebhookError::Unreachable);
            }
            self.0.lock().extend(message.map(|one| one.body.clone()));
            Ok(())
        })
    }
}
