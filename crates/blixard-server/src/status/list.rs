//! Lists in error messages.

/// Formats the items of a list in an error, and counts those for which a gRPC status has no room.
pub(crate) fn listed(items: impl ExactSizeIterator<Item = impl std::fmt::Display>) -> Vec<String> {
    const LISTED_MAX: usize = 20;
    let more = items.len().checked_sub(LISTED_MAX + 1).map(|more| format!("and {} more", more + 1));
    items.take(LISTED_MAX).map(|item| item.to_string()).chain(more).collect()
}
