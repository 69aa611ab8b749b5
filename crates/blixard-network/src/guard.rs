//! Keeps the `nft` process that owns the table of [`blixard_core::network::guard`].

use blixard_core::network::guard;
use blixard_core::ports::host_network::HostNetworkError;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Child;

use crate::command::{failure, run, spawn};

const OWNER: &str = "nft --interactive";

/// Dropping it removes the table.
#[derive(Default)]
pub(crate) enum Guard {
    #[default]
    Absent,
    Held(Child),
    /// The kernel or `nft` lacks something that the table needs.
    Unsupported,
}

impl Guard {
    /// Loads the table unless it exists. The host's other tables must have been loaded.
    pub(crate) async fn ensure(&mut self) {
        let loaded = match self {
            Self::Absent => load().await,
            Self::Held(owner) => match owner.try_wait() {
                Ok(Some(status)) if status.code().is_none() => load().await,
                Ok(Some(status)) => Err(failure(OWNER, &status)),
                Ok(None) | Err(_) => return,
            },
            Self::Unsupported => return,
        };
        *self = loaded.map_or_else(
            |error| {
                tracing::warn!(%error, "a flush of the nftables rules will reset connections and suspend isolation");
                Self::Unsupported
            },
            Self::Held,
        );
    }
}

async fn load() -> Result<Child, HostNetworkError> {
    if !lists_owned_tables(&run("nft --version", "").await?) {
        return Err(HostNetworkError("nftables is older than 1.1".to_owned()));
    }
    let table = guard::table();
    // An interactive `nft` does not exit after an error.
    run("nft --check -f -", &table).await?;
    let mut owner = spawn(OWNER)?;
    if let Some(input) = &mut owner.stdin {
        input.write_all(table.as_bytes()).await.map_err(|cause| failure(OWNER, &cause))?;
    }
    Ok(owner)
}

/// With an owned table, an older `nft --json list ruleset` reads freed memory. That would break other programs.
fn lists_owned_tables(version: &str) -> bool {
    !["nftables v0.", "nftables v1.0."].iter().any(|old| version.starts_with(old))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_needs_nftables_1_1() {
        assert!(!lists_owned_tables("nftables v1.0.9 (Old Doc Yak #3)"));
        assert!(lists_owned_tables("nftables v1.1.3 (Commodore Bullmoose #4)"));
    }
}
