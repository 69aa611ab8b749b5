//! The API tokens that a recovery revokes. The recovered state cannot know of later revocations.

use std::fmt;

use blixard_model::Sha256Hash;
use blixard_model::text::count;

use crate::access::state::{ApiToken, token_id};
use crate::model::ClusterState;
use crate::model::command::{AccessCommand, Command};
use crate::time::UnixMillis;

/// The API tokens of a recovered state that have not expired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredTokens {
    tokens: Vec<(Sha256Hash, ApiToken)>,
    /// Whether the recovery revokes them.
    pub revoke: bool,
}

impl RecoveredTokens {
    pub(super) fn of(state: &ClusterState, now: UnixMillis) -> Self {
        let valid = state.access.tokens.iter().filter(|(_, token)| now < token.expires);
        let mut tokens: Vec<_> = valid.map(|(hash, token)| (*hash, token.clone())).collect();
        tokens.sort_by_key(|(_, token)| token.created);
        Self { tokens, revoke: true }
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = Command> {
        let revoked = self.tokens.iter().filter(|_| self.revoke);
        revoked.map(|&(hash, _)| Command::Access(AccessCommand::RevokeToken { hash }))
    }

    /// The step that follows the recovery.
    pub(super) fn next_step(&self) -> Option<String> {
        let step = if self.revoke {
            "blixard token create USER  # for each listed API token that is still needed"
        } else {
            "blixard token revoke ID  # for each listed API token that must not be valid"
        };
        (!self.tokens.is_empty()).then(|| step.to_owned())
    }
}

impl fmt::Display for RecoveredTokens {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.tokens.is_empty() {
            return Ok(());
        }
        let tokens = count(self.tokens.len(), "API token");
        if self.revoke {
            writeln!(out, "{tokens} will be revoked, unless you pass --keep-tokens:")?;
        } else {
            writeln!(out, "{tokens} will be valid, even if revoked since:")?;
        }
        self.tokens.iter().try_for_each(|(hash, ApiToken { user, note, .. })| {
            writeln!(out, "{}", format!("  {}  {user}  {note}", token_id(*hash)).trim_end())
        })
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::NodeId;

    use super::*;
    use crate::access::state::UserName;
    use crate::cluster::recovery::{Recovery, plan};
    use crate::fixture::Cluster;

    /// Recovers a cluster with one valid and one expired token.
    fn recover(keeps_tokens: bool) -> (Recovery, Cluster) {
        let mut cluster = Cluster::with_hosts(&[(1, 4096)]);
        for (byte, ttl_ms) in [(0xaa, 5000), (0xbb, 1000)] {
            let hash = Sha256Hash([byte; 32]);
            let user = UserName::ADMIN;
            let note = "laptop".to_owned();
            cluster.ok(Command::Access(AccessCommand::CreateToken { hash, user, ttl_ms, note }));
        }
        let mut recovery = plan(&cluster.state, NodeId(1), UnixMillis(1000)).unwrap();
        recovery.tokens.revoke &= !keeps_tokens;
        for command in recovery.commands() {
            cluster.ok(command);
        }
        (recovery, cluster)
    }

    #[test]
    fn valid_tokens_are_kept_on_request() {
        let (recovery, cluster) = recover(true);
        assert!(recovery.to_string().contains("revoked since:\n  aaaaaaaaaaaa  admin  laptop\n"));
        assert!(!recovery.to_string().contains("bbbb"), "the expired token is listed");
        assert!(recovery.next_steps().iter().any(|step| step.starts_with("blixard token revoke")));
        assert_eq!(cluster.state.access.tokens.len(), 2);
    }

    #[test]
    fn valid_tokens_are_revoked() {
        let (recovery, cluster) = recover(false);
        assert!(
            recovery
                .to_string()
                .contains("1 API token will be revoked, unless you pass --keep-tokens:\n  aaaaaaaaaaaa")
        );
        assert_eq!(cluster.state.access.tokens.into_keys().collect::<Vec<_>>(), [Sha256Hash([0xbb; 32])]);
    }
}
