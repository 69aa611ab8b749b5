//! Converts a flake's name and commit to and from their form in the Raft log.

use blixard_core::model::{FlakeCommit, NamedFlake};

use super::{ConvertError, envelope};
use crate::parse;

pub(super) fn named_to(named: &NamedFlake) -> envelope::NamedFlake {
    let commit = |FlakeCommit { rev, time, count }| envelope::FlakeCommit { rev, time, count };
    envelope::NamedFlake { name: named.name.to_string(), commit: named.commit.clone().map(commit) }
}

pub(super) fn named_from(named: envelope::NamedFlake) -> Result<NamedFlake, ConvertError> {
    let commit = |envelope::FlakeCommit { rev, time, count }| FlakeCommit { rev, time, count };
    Ok(NamedFlake { name: parse("name", &named.name)?, commit: named.commit.map(commit) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_flake_round_trips() {
        for commit in [None, Some(FlakeCommit { rev: "a".repeat(40), time: 7, count: Some(3) })] {
            let named = NamedFlake { name: "infra".parse().unwrap(), commit };
            assert_eq!(named_from(named_to(&named)).unwrap(), named);
        }
        named_from(envelope::NamedFlake::default()).unwrap_err();
    }
}
