//! Why a VM or an operation has failed: a cause for programs, and a text for people.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::legacy;

/// The causes of a failure on which behaviour depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureCause {
    /// The VM's process has exited with this status.
    Exited(i32),
    /// The guest did not shut down on request, and was killed.
    Killed,
    /// The hypervisor has paused the guest.
    Paused,
    /// A move has failed, because the hypervisor cannot mirror the guest's disks.
    NoLiveCopy,
    /// A move has failed, because the target cannot run the guest's CPU model.
    CpuDiffers,
    Other,
}

/// A failure. It dereferences to its text.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct FailureReason {
    text: String,
    /// Unknown if the failure has passed through a host, a log or a state of a version up to 12.
    cause: Option<FailureCause>,
}

impl FailureReason {
    pub fn new(cause: FailureCause, text: impl Into<String>) -> Self {
        Self { text: text.into(), cause: Some(cause) }
    }

    pub fn other(text: impl Into<String>) -> Self {
        Self::new(FailureCause::Other, text)
    }

    pub fn has_cause(&self, cause: FailureCause) -> bool {
        self.cause
            .map_or_else(|| legacy::failure::names_cause(&self.text, cause), |recorded| recorded == cause)
    }

    /// The status of [`FailureCause::Exited`].
    pub fn exit_status(&self) -> Option<i32> {
        match self.cause {
            Some(FailureCause::Exited(status)) => Some(status),
            Some(_) => None,
            None => legacy::failure::exit_status(&self.text),
        }
    }

    /// Exchanges the cause, which messages carry apart from the text so that older nodes can ignore it.
    pub fn replace_cause(&mut self, cause: Option<FailureCause>) -> Option<FailureCause> {
        std::mem::replace(&mut self.cause, cause)
    }

    /// The same failure with at most this many bytes of text.
    #[must_use]
    pub fn truncated(&self, bytes: usize) -> Self {
        let text = self.text.get(..self.text.floor_char_boundary(bytes)).unwrap_or_default();
        Self { text: text.to_owned(), cause: self.cause }
    }

    pub fn push_str(&mut self, text: &str) {
        self.text.push_str(text);
    }
}

/// A failure that every version can store. `apply` creates only these.
impl From<String> for FailureReason {
    fn from(text: String) -> Self {
        Self { text, cause: None }
    }
}

impl From<&str> for FailureReason {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

/// The cause does not count: a host must recognize its own report after an older server has dropped the cause.
impl PartialEq for FailureReason {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for FailureReason {}

impl Deref for FailureReason {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for FailureReason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Text(String),
    Typed { cause: FailureCause, text: String },
}

impl From<Stored> for FailureReason {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Text(text) => text.into(),
            Stored::Typed { cause, text } => Self::new(cause, text),
        }
    }
}

impl From<FailureReason> for Stored {
    fn from(FailureReason { text, cause }: FailureReason) -> Self {
        match cause {
            Some(cause) => Self::Typed { cause, text },
            None => Self::Text(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn text_does_not_decide_a_known_cause() {
        let failure = FailureReason::other("exited with status 3; the guest cannot be copied while it runs");
        assert_eq!(failure.exit_status(), None);
        assert!(!failure.has_cause(FailureCause::NoLiveCopy));
        assert!(FailureReason::new(FailureCause::Killed, "any words").has_cause(FailureCause::Killed));
    }

    #[test]
    fn both_stored_forms_keep_their_bytes_and_their_cause() {
        for stored in [json!("exited with status 3"), json!({ "cause": { "exited": 3 }, "text": "ended" })] {
            let failure: FailureReason = serde_json::from_value(stored.clone()).unwrap();
            assert_eq!(failure.exit_status(), Some(3));
            assert_eq!(json!(failure), stored);
        }
    }
}
