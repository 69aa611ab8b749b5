//! Times and untrusted text as HTML.

use std::time::{SystemTime, UNIX_EPOCH};

use blixard_api::view::{age, sanitize, utc};
use blixard_model::codec::console::split_console;
use maud::{Markup, html};

#[expect(clippy::disallowed_methods, reason = "the time is only displayed")]
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() * 1000)
}

/// A time relative to now, with the exact time as its tooltip.
pub(crate) fn time(at_ms: u64) -> Markup {
    let now = now_ms();
    let exact = utc(at_ms);
    html! {
        time datetime=(exact) title=(exact) {
            @if at_ms.abs_diff(now) < 2000 { "now" }
            @else if at_ms < now { (age(now - at_ms)) " ago" }
            @else { "in " (age(at_ms - now)) }
        }
    }
}

/// Removes terminal escape sequences from a guest's output.
pub(crate) fn plain(text: &str) -> String {
    sanitize::text(text, false)
}

/// A message of the API, with its `quoted` parts as code. A guest's console lines follow as a block of plain text.
pub(crate) fn message(text: &str) -> Markup {
    let (cause, console) = split_console(text);
    html! {
        @for (index, part) in plain(cause).split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
        @if let Some(console) = console {
            figure.console { figcaption { "Last console output" } pre { (plain(console)) } }
        }
    }
}
