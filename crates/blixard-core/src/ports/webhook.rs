//! Requests to the receivers of notifications and heartbeats.

use super::BoxFuture;
use crate::notify::message::Message;

pub trait Webhook: Send + Sync + 'static {
    /// Posts the message, or gets the URL if there is none. It succeeds on a status of 2xx, and ends within 15 s. The
    /// error has the cause and a fix, and no part of the URL.
    fn send<'a>(&'a self, url: &'a str, message: Option<&'a Message>) -> BoxFuture<'a, Result<(), String>>;
}
