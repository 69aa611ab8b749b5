//! Decisions about the backups in a repository: which belong to a VM, which retention spares, and which a restore takes.

use std::collections::BTreeSet;

use blixard_model::{ClusterId, VmId, VolumeName};
use serde::{Deserialize, Serialize};

use super::state::{DataId, Identities, NameSpan};
use crate::time::UnixMillis;

/// A backup as its repository lists it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedBackup {
    pub id: String,
    /// Its ID before it was pinned or unpinned.
    pub first_id: Option<String>,
    pub taken: UnixMillis,
    /// Its place in its series. That is `taken`, unless an earlier backup had a later date, as after a wrong clock.
    pub sequence: u64,
    /// How much it added to the repository.
    pub added_bytes: u64,
    /// The name that its VM had.
    pub vm: Option<VmId>,
    /// `None` if its tag was removed.
    pub cluster: Option<ClusterId>,
    /// Empty if it was made before state machine version 11.
    pub identities: Identities,
    pub is_pinned: bool,
    /// Whether it has the generated secrets of its VM.
    pub has_secrets: bool,
    /// Its cluster's incarnation, if that had been recovered.
    pub recovery: Option<u64>,
}

impl ListedBackup {
    pub fn has_had_id(&self, prefix: &str) -> bool {
        self.first_id.iter().chain([&self.id]).any(|id| id.starts_with(prefix))
    }

    pub fn belongs_to(&self, series: &[NameSpan]) -> bool {
        series.iter().any(|span| {
            self.vm.as_ref() == Some(&span.vm)
                && span.after < self.taken
                && span.until.is_none_or(|until| self.taken <= until)
        })
    }

    fn original(&self) -> Option<DataId> {
        if !self.identities.is_empty() {
            return None;
        }
        Some(DataId::original(self.cluster?, self.vm.as_ref()?))
    }

    pub fn identity_of(&self, volume: &VolumeName) -> Option<DataId> {
        self.identities.get(volume).copied().or_else(|| self.original())
    }

    /// The distinct IDs of its data.
    pub fn data(&self) -> BTreeSet<DataId> {
        self.identities.values().copied().chain(self.original()).collect()
    }

    /// Whether one of the two has other data in the place of the other's.
    fn conflicts_with(&self, other: &Self) -> bool {
        let differs = |(name, identity)| other.identities.get(name).is_some_and(|theirs| theirs != identity);
        self.data() != other.data()
            && (self.data().is_disjoint(&other.data()) || self.identities.iter().any(differs))
    }
}

/// Moves the backups that are dated in the future to the beginning of `all`, which is ordered by sequence.
///
/// `last` is the date of the backup that was made last. If that is in the future too, no other is known to be newer.
pub fn order_by_age(all: &mut [ListedBackup], last: Option<UnixMillis>, now: UnixMillis) {
    if !last.is_some_and(|last| last.is_future(now)) {
        all.sort_by_key(|backup| !backup.taken.is_future(now));
    }
}

/// The backups that retention may remove, of those that `is_expired` selects. `all` is ordered by sequence.
pub fn removable<'a>(
    all: &'a [ListedBackup],
    series: &[NameSpan],
    now: UnixMillis,
    is_expired: impl Fn(&ListedBackup) -> bool,
) -> Vec<&'a ListedBackup> {
    let mut volumes = BTreeSet::new();
    let mut data = BTreeSet::new();
    let mut removable = Vec::new();
    let past = all.iter().filter(|backup| !backup.taken.is_future(now));
    for backup in past.rev().filter(|backup| series.is_empty() || backup.belongs_to(series)) {
        let known = volumes.len() + data.len();
        // A recovery may forget a restore or an import, so the same identity may mean other data afterwards.
        volumes.extend(backup.identities.iter().map(|identity| (backup.recovery, identity)));
        data.extend(backup.data().into_iter().map(|data_id| (backup.recovery, data_id)));
        let is_last_copy = volumes.len() + data.len() > known;
        if is_expired(backup) && !backup.is_pinned && !is_last_copy {
            removable.push(backup);
        }
    }
    removable
}

/// The backups that a restore without an ID may mean: the newest of each cluster's and each volume's data. The cluster's own
/// come first, and stand for other clusters' backups of the same data.
pub fn candidates(all: &[ListedBackup], cluster: ClusterId) -> Vec<&ListedBackup> {
    let (local, foreign): (Vec<_>, Vec<_>) =
        all.iter().rev().partition(|backup| backup.cluster == Some(cluster));
    let mut found: Vec<&ListedBackup> = Vec::new();
    for backup in local.into_iter().chain(foreign) {
        let stands_for = |known: &&ListedBackup| {
            !known.conflicts_with(backup) && [Some(cluster), backup.cluster].contains(&known.cluster)
        };
        if !found.iter().any(stands_for) {
            found.push(backup);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::vm;

    /// Each entry has a cluster, and the identities as JSON. The IDs and the times count from 1.
    fn listed(entries: &[(u8, &str)]) -> Vec<ListedBackup> {
        let backup = |((cluster, identities), number): (&(u8, &str), u64)| ListedBackup {
            id: number.to_string(),
            taken: UnixMillis(number),
            vm: Some(vm("db")),
            cluster: Some(ClusterId([*cluster; 16])),
            identities: serde_json::from_str(identities).unwrap(),
            ..ListedBackup::default()
        };
        entries.iter().zip(1..).map(backup).collect()
    }

    fn ids(backups: &[&ListedBackup]) -> String {
        backups.iter().map(|backup| backup.id.as_str()).collect()
    }

    const NOW: UnixMillis = UnixMillis(100);
    const OLD: &str = r#"{"data":1}"#;
    const NEW: &str = r#"{"data":2}"#;
    const BOTH: &str = r#"{"data":1,"log":1}"#;

    #[test]
    fn retention_spares_pins_and_the_last_copy_of_each_volume() {
        let mut all =
            listed(&[(1, "{}"), (1, "{}"), (1, BOTH), (1, OLD), (1, OLD), (1, NEW), (1, NEW), (1, NEW)]);
        all[5].is_pinned = true;
        assert_eq!(ids(&removable(&all, &[], NOW, |_| true)), "741");
        let reused = [NameSpan { vm: vm("db"), after: UnixMillis(5), until: None }];
        assert_eq!(ids(&removable(&all, &reused, NOW, |_| true)), "7");
    }

    #[test]
    fn backup_from_the_future_is_kept_and_is_not_the_newest() {
        let mut all = listed(&[(1, OLD); 3]);
        all[2].taken = UnixMillis(3_600_000);
        assert_eq!(ids(&removable(&all, &[], NOW, |_| true)), "1");
        order_by_age(&mut all, Some(UnixMillis(3_600_000)), NOW);
        assert_eq!(ids(&candidates(&all, ClusterId([1; 16]))), "3");
        order_by_age(&mut all, Some(UnixMillis(2)), NOW);
        assert_eq!(ids(&candidates(&all, ClusterId([1; 16]))), "2");
    }

    #[test]
    fn retention_spares_the_last_backup_before_a_recovery() {
        let mut all = listed(&[(1, OLD); 4]);
        for later in &mut all[2..] {
            later.recovery = Some(7);
        }
        assert_eq!(ids(&removable(&all, &[], NOW, |_| true)), "31");
    }

    #[test]
    fn released_backups_have_the_identity_of_the_upgraded_volume() {
        let upgraded =
            serde_json::json!({ "data": DataId::original(ClusterId([1; 16]), &vm("db")) }).to_string();
        let all = listed(&[(1, "{}"), (1, &upgraded)]);
        assert_eq!(ids(&removable(&all, &[], NOW, |_| true)), "1");
        assert_eq!(ids(&candidates(&all, ClusterId([1; 16]))), "2");
    }

    #[test]
    fn restore_has_one_candidate_for_each_identity_and_cluster() {
        for (entries, expected) in [
            ([(1, OLD), (1, BOTH)], "2"),
            ([(1, OLD), (1, NEW)], "21"),
            ([(1, OLD), (2, OLD)], "1"),
            ([(2, OLD), (1, NEW)], "21"),
            ([(2, OLD), (2, OLD)], "2"),
            ([(2, OLD), (3, OLD)], "21"),
        ] {
            assert_eq!(ids(&candidates(&listed(&entries), ClusterId([1; 16]))), expected, "{entries:?}");
        }
    }
}
