//! The parts that pages are made of. maud escapes every value, and no code here passes it raw HTML.
//!
//! Links are relative to the `<base>` element, so the dashboard works below any path.

pub(crate) mod chart;
pub(crate) mod format;
pub(crate) mod layout;
pub(crate) mod listing;
pub(crate) mod status;
pub(crate) mod widget;
