//! Filters the progress of an evaluation that may run in several processes.
//!
//! Each process repeats the warnings and traces of the one before it. The caller should see them once.

use std::collections::BTreeSet;
use std::sync::Arc;

use blixard_core::ports::nix::{NixProgress, ProgressSink};
use blixard_model::Sha256Hash;
use parking_lot::Mutex;

use super::call::SUBSTITUTERS_TRACE;
use crate::caches::Caches;

/// Maximum number of distinct Nix messages remembered to filter out repeats. A flake can print millions.
const REMEMBERED_MAX: usize = 1000;

/// Wraps a progress callback: drops repeated Nix messages, and warns if the flake's `nixConfig` lists binary caches
/// that this machine does not use.
pub(crate) fn filtered(progress: ProgressSink, caches: Caches) -> ProgressSink {
    let seen = Mutex::new(BTreeSet::new());
    let is_new = move |text: &String| {
        let hash = Sha256Hash::of(text.as_bytes());
        let mut seen = seen.lock();
        if seen.len() < REMEMBERED_MAX { seen.insert(hash) } else { !seen.contains(&hash) }
    };
    Arc::new(move |event| match event {
        NixProgress::Message { text } => {
            let requested =
                text.strip_prefix("trace: ").and_then(|rest| rest.strip_prefix(SUBSTITUTERS_TRACE));
            let text = match requested {
                Some(requested) => caches.warning(requested),
                None => Some(text),
            };
            if let Some(text) = text.filter(&is_new) {
                progress(NixProgress::Message { text });
            }
        }
        // Drop this event: Nix reports a count of zero builds whenever it looks for a store path.
        NixProgress::Builds { expected: 0, .. } => {}
        other => progress(other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_message_is_forwarded_once() {
        let received = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&received);
        let sink = filtered(Arc::new(move |event| log.lock().push(event)), Caches::default());
        let message = |text: &str| NixProgress::Message { text: text.to_owned() };
        for text in ["trace: a", "trace: b", "trace: a"] {
            sink(message(text));
        }
        assert_eq!(*received.lock(), [message("trace: a"), message("trace: b")]);
    }
}
