//! The machine's binary cache settings.
//!
//! A Nix client that finds no network interface turns substitution off, also for the builds that it requests from
//! nix-daemon. Sandboxed clients have no network, so they are given the machine's value of `substitute` explicitly.

use std::path::Path;

use serde::Deserialize;

use crate::command::NixCommand;

/// The settings `substitute` and `substituters` of nix.conf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caches {
    substitute: bool,
    substituters: Vec<String>,
}

#[derive(Deserialize)]
struct Settings {
    substitute: Setting<bool>,
    substituters: Setting<Vec<String>>,
}

#[derive(Deserialize)]
struct Setting<T> {
    value: T,
}

impl Default for Caches {
    fn default() -> Self {
        Self { substitute: true, substituters: Vec::new() }
    }
}

impl Caches {
    /// Reads the machine's binary cache settings from Nix. If that fails, returns Nix's defaults: the next Nix command
    /// then reports what is broken.
    pub(crate) async fn of_machine(nix: &Path) -> Self {
        let command = NixCommand::new(nix, "config show")
            .args(["config", "show", "--json"])
            .args(["--extra-experimental-features", "nix-command"]);
        let caches = command.run(|_| ()).await.ok().and_then(|finished| Self::parse(&finished.stdout));
        caches.unwrap_or_else(|| {
            tracing::warn!("`nix config show --json` failed; assuming `substitute = true`");
            Self::default()
        })
    }

    fn parse(json: &[u8]) -> Option<Self> {
        let Settings { substitute, substituters } = serde_json::from_slice(json).ok()?;
        Some(Self { substitute: substitute.value, substituters: substituters.value })
    }

    /// The arguments that pass these binary cache settings to a sandboxed Nix client.
    pub(crate) fn arguments(&self) -> [&'static str; 3] {
        ["--option", "substitute", if self.substitute { "true" } else { "false" }]
    }

    /// The warning for a flake whose `nixConfig` lists the binary caches in `requested`, separated by spaces. `None` if
    /// this machine already uses all of them.
    pub(crate) fn warning(&self, requested: &str) -> Option<String> {
        let is_used =
            |url: &str| self.substituters.iter().any(|substituter| address(substituter) == address(url));
        let ignored: Vec<&str> = requested.split_whitespace().filter(|url| !is_used(url)).collect();
        (!ignored.is_empty()).then(|| {
            format!(
                "warning: the builder ignores the substituters in the flake's nixConfig: {}\n\
                 hint: add them to `substituters` and their keys to `trusted-public-keys` in the builder's nix.conf \
                 (`nix.settings` on NixOS)",
                ignored.join(" ")
            )
        })
    }
}

/// A store URL without parameters such as `?priority=10`.
fn address(url: &str) -> &str {
    url.split_once('?').map_or(url, |(address, _)| address).trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caches(substitute: bool) -> Caches {
        let json = serde_json::json!({
            "substitute": { "value": substitute, "defaultValue": true },
            "substituters": { "value": ["https://a.example/?priority=10"] },
        });
        Caches::parse(json.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn sandboxed_client_inherits_substitute_setting() {
        assert_eq!(caches(true).arguments(), ["--option", "substitute", "true"]);
        assert_eq!(caches(false).arguments(), ["--option", "substitute", "false"]);
    }

    #[test]
    fn only_unused_substituters_get_a_warning() {
        assert_eq!(caches(true).warning("https://a.example"), None);
        let warning = caches(true).warning("https://a.example https://b.example").unwrap();
        assert!(warning.contains("nixConfig: https://b.example\nhint: "), "{warning}");
    }
}
