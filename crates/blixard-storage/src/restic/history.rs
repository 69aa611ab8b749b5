//! Tags backups with their origin, lists them, checks them, and removes them.
//!
//! The tags are `cluster:ID`, `data:VOLUME=ID` for each volume, `recovery:N`, `sequence:N`, `reused:N` or `files:N`, `secrets` and `pinned`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use blixard_core::data::backups::{self, ListedBackup};
use blixard_core::fencing::assignment::data::Upload;
use blixard_core::ports::copies::{BackupQuery, CopyError, RepositoryAccess};
use blixard_core::time::UnixMillis;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Restic;
use super::output::Summary;
use super::session::{Call, RESTIC, ResticSession};
use crate::disk::failed;

const PINNED: &str = "pinned";
pub(super) const HAS_SECRETS: &str = "secrets";
const SEQUENCE: &str = "sequence:";
/// Pruning reads the whole index and locks the repository, so it is rarer than a backup.
const PRUNE_INTERVAL_MS: u64 = 23 * 3_600_000;
/// The parent of a backup is among this many of the newest, or else the backup begins a new base.
const RECENT: usize = 32;
const RETENTION_WAIT: Duration = Duration::from_mins(5);
/// How long a command that a user waits for waits for a lock.
const COMMAND_WAIT: Duration = Duration::from_mins(1);

/// One of restic's snapshots.
#[derive(Deserialize)]
struct Listed {
    id: String,
    original: Option<String>,
    time: jiff::Timestamp,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    summary: Summary,
}

impl Listed {
    fn taken(&self) -> UnixMillis {
        UnixMillis(self.time.as_millisecond().try_into().unwrap_or_default())
    }

    fn sequence(&self) -> u64 {
        self.tag(SEQUENCE).unwrap_or(self.taken().0)
    }

    /// The first valid value after this prefix.
    fn tag<T: FromStr>(&self, prefix: &str) -> Option<T> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(prefix)?.parse().ok())
    }

    /// Whether restic has read a placeholder, or has left a file out.
    fn is_incomplete(&self) -> bool {
        let differs = |prefix: &str, found: u64| {
            let mut counts = self.tags.iter().filter_map(|tag| tag.strip_prefix(prefix));
            counts.any(|count| count.parse() != Ok(found))
        };
        self.summary.backup_start.is_some()
            && (differs("reused:", self.summary.files_unmodified)
                || differs("files:", self.summary.total_files_processed))
    }
}

fn cluster_tag(upload: &Upload) -> String {
    format!("cluster:{}", upload.cluster)
}

/// The value of `--tag` for a new backup. `previous` is the highest sequence number of its series.
pub(super) fn tags(upload: &Upload, proof: String, previous: u64) -> String {
    // restic stores whole seconds.
    let is_misdated = upload.taken.0 / 1000 * 1000 < previous;
    let sequence = is_misdated.then(|| format!("{SEQUENCE}{}", previous.saturating_add(1)));
    let data = upload.history.identities.iter().map(|(volume, id)| format!("data:{volume}={id}"));
    let pin = upload.history.is_pinned.then(|| PINNED.to_owned());
    let recovery = upload.history.recovery.map(|number| format!("recovery:{number}"));
    let tags =
        [cluster_tag(upload), proof].into_iter().chain(data).chain(pin).chain(recovery).chain(sequence);
    tags.collect::<Vec<_>>().join(",")
}

fn parse<T: DeserializeOwned + Default>(output: &[u8]) -> Result<T, CopyError> {
    let parsed = if output.is_empty() { Ok(T::default()) } else { serde_json::from_slice(output) };
    parsed.map_err(|_| RESTIC.failed("its list of snapshots is invalid"))
}

/// Oldest first.
fn backups_of(mut listed: Vec<Listed>) -> Vec<ListedBackup> {
    listed.retain(|backup| !backup.is_incomplete());
    listed.sort_by_key(|backup| (backup.sequence(), backup.summary.backup_start));
    let identity = |tag: &String| {
        let (volume, id) = tag.strip_prefix("data:")?.split_once('=')?;
        Some((volume.parse().ok()?, id.parse().ok()?))
    };
    let backup = |listed: Listed| ListedBackup {
        taken: listed.taken(),
        sequence: listed.sequence(),
        cluster: listed.tag("cluster:"),
        recovery: listed.tag("recovery:"),
        first_id: listed.original,
        id: listed.id,
        added_bytes: listed.summary.data_added_packed,
        vm: listed.hostname.parse().ok(),
        identities: listed.tags.iter().filter_map(identity).collect(),
        has_secrets: listed.tags.iter().any(|tag| tag == HAS_SECRETS),
        is_pinned: listed.tags.iter().any(|tag| tag == PINNED),
    };
    listed.into_iter().map(backup).collect()
}

impl Restic {
    /// Only a list has a result.
    pub async fn query(
        &self,
        repository: &RepositoryAccess,
        query: &BackupQuery,
    ) -> Result<Vec<ListedBackup>, CopyError> {
        let session = ResticSession::open(self, repository)?;
        let change = match query {
            BackupQuery::List(vms) => {
                let hosts: Vec<String> = vms.iter().map(|vm| format!("--host={vm}")).collect();
                return match list(&session, &hosts).await {
                    Err(CopyError::NoRepository { url }) if lacks_parent(&url) => {
                        Err(CopyError::NoParent { url })
                    }
                    Err(CopyError::NoRepository { .. }) if !session.dir.join("used").exists() => {
                        Ok(Vec::new())
                    }
                    listed => listed,
                };
            }
            BackupQuery::Expire(vms) => {
                let all: Vec<_> = vms.iter().map(|(vm, upload)| (vm.to_string(), upload)).collect();
                return expire(&session, &all).await.map(|()| Vec::new());
            }
            BackupQuery::Check { part, parts } => {
                return check(&session, *part, *parts).await.map(|()| Vec::new());
            }
            BackupQuery::Pin(id) => Call::of(&["tag", "--add", PINNED, "--", id]),
            BackupQuery::Unpin(id) => Call::of(&["tag", "--remove", PINNED, "--", id]),
            BackupQuery::Delete(id) => Call::of(&["forget", "--quiet", "--", id]),
        };
        session.run_locked(&change, COMMAND_WAIT).await.map(|_| Vec::new())
    }
}

/// Whether a repository is a directory that could not even be created.
fn lacks_parent(url: &str) -> bool {
    /// The daemon's sandbox hides these.
    const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
    let path = Path::new(url);
    let is_visible = path.is_absolute() && !HIDDEN.iter().any(|hidden| path.starts_with(hidden));
    is_visible && path.parent().is_some_and(|parent| matches!(parent.try_exists(), Ok(false)))
}

/// Reads only the backup `wanted` if it has kept its ID, so that a long series delays no backup. A pin changes the ID.
pub(super) async fn find(
    session: &ResticSession<'_>,
    host: &str,
    wanted: Option<&str>,
) -> Result<Vec<ListedBackup>, CopyError> {
    if let Some(id) = wanted {
        let found = list(session, &["--".to_owned(), id.to_owned()]).await?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    list(session, &[format!("--host={host}"), format!("--latest={RECENT}")]).await
}

async fn list(session: &ResticSession<'_>, filters: &[String]) -> Result<Vec<ListedBackup>, CopyError> {
    let mut call = Call::list(&["snapshots", "--json", "--no-lock"]);
    call.arguments.extend(filters.iter().map(String::as_str));
    let _turn = session.restic.queries.acquire().await;
    Ok(backups_of(parse(&session.run(&call).await?.stdout)?))
}

/// Without a lock, a check delays no backup or restore. But another program's prune can then look like damage.
async fn check(session: &ResticSession<'_>, part: u32, parts: u32) -> Result<(), CopyError> {
    let subset = format!("--read-data-subset={part}/{parts}");
    let call = |more: &[&'static str]| Call {
        reads_backup: true,
        ..Call::of(&[&["check", "--quiet", &subset], more].concat())
    };
    let first = session.run(&call(&["--no-lock"])).await;
    let Err(CopyError::Damaged { reason }) = first else { return first.map(drop) };
    let url = session.access.repository.url.clone();
    let second = session.run_locked(&call(&[]), RETENTION_WAIT).await;
    second.map(drop).map_err(|_| CopyError::CheckFailed { url, reason })
}

/// Applies `keep` to each named series.
pub(super) async fn expire(session: &ResticSession<'_>, all: &[(String, &Upload)]) -> Result<(), CopyError> {
    let Some((_, upload)) = all.iter().find(|(_, upload)| upload.keep.rules().next().is_some()) else {
        return Ok(());
    };
    let mut ids = Vec::new();
    for (host, upload) in all {
        ids.extend(expired(session, host, upload).await?);
    }
    for some in ids.chunks(500) {
        let mut call = Call::of(&["forget", "--quiet", "--"]);
        call.arguments.extend(some.iter().map(String::as_str));
        session.run_locked(&call, RETENTION_WAIT).await?;
    }
    let marker = session.dir.join("pruned");
    let pruned = fs::read_to_string(&marker).ok().and_then(|text| text.parse().ok());
    if pruned.is_none_or(|at| upload.taken.0.abs_diff(at) >= PRUNE_INTERVAL_MS) {
        let prune = Call { limit_kib: upload.limit_kib, ..Call::of(&["prune", "--quiet"]) };
        session.run_locked(&prune, RETENTION_WAIT).await?;
        fs::write(&marker, upload.taken.0.to_string()).map_err(failed("write", &marker))?;
    }
    Ok(())
}

/// restic decides which backups have expired, and [`backups::removable`] which of those must stay.
async fn expired(session: &ResticSession<'_>, host: &str, upload: &Upload) -> Result<Vec<String>, CopyError> {
    if upload.keep.rules().next().is_none() {
        return Ok(Vec::new());
    }
    let series = &upload.history.series;
    let (mut all, mut expired) = (Vec::new(), BTreeSet::new());
    // All names count as one series, unless another VM's backups under one of them would take the places of this one's.
    for grouping in ["--group-by=", "--group-by=host"] {
        let mut groups = apply_rules(session, host, upload, grouping, 0).await?;
        // An incomplete backup may have taken the place of a good one, so the others wait for the next round.
        let listed = groups.iter().flat_map(Group::all);
        let incomplete: Vec<_> =
            listed.filter(|backup| backup.is_incomplete()).map(|backup| backup.id.clone()).collect();
        if !incomplete.is_empty() {
            return Ok(incomplete);
        }
        // restic takes a backup that is dated in the future for the newest, so each needs a place of its own.
        let listed = groups.iter().flat_map(Group::all);
        let future = listed.filter(|backup| backup.taken().is_future(upload.taken)).count();
        if future > 0 {
            groups = apply_rules(session, host, upload, grouping, future as u64).await?;
        }
        let removed = groups.iter().flat_map(|group| group.remove.iter().flatten());
        expired = removed.map(|backup| backup.id.clone()).collect();
        let lists = groups.into_iter().flat_map(|group| [group.keep, group.remove]);
        all = backups_of(lists.flatten().flatten().collect());
        if series.len() <= 1 || all.iter().all(|backup| backup.belongs_to(series)) {
            break;
        }
    }
    let removable = backups::removable(&all, series, upload.taken, |backup| expired.contains(&backup.id));
    Ok(removable.into_iter().map(|backup| backup.id.clone()).collect())
}

#[derive(Deserialize)]
struct Group {
    keep: Option<Vec<Listed>>,
    remove: Option<Vec<Listed>>,
}

impl Group {
    fn all(&self) -> impl Iterator<Item = &Listed> {
        self.keep.iter().chain(&self.remove).flatten()
    }
}

/// Asks restic what the rules of `keep` would remove, if each kept `extra` more backups.
async fn apply_rules(
    session: &ResticSession<'_>,
    host: &str,
    upload: &Upload,
    grouping: &str,
    extra: u64,
) -> Result<Vec<Group>, CopyError> {
    let rules =
        upload.keep.rules().map(|(rule, count)| format!("--keep-{rule}={}", u64::from(count) + extra));
    let mut options: Vec<String> = rules.collect();
    options.extend(upload.history.series.iter().map(|span| format!("--host={}", span.vm)));
    options.extend([format!("--host={host}"), format!("--tag={}", cluster_tag(upload))]);
    let mut call = Call::list(&["forget", "--dry-run", "--no-lock", "--json", grouping]);
    call.arguments.extend(options.iter().map(String::as_str));
    parse(&session.run(&call).await?.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_after_the_clock_was_set_back_is_still_the_newest() {
        let upload = |taken| Upload {
            cluster: blixard_model::ClusterId([1; 16]),
            taken: UnixMillis(taken),
            keep: blixard_model::settings::Keep::default(),
            initializes: false,
            history: blixard_core::fencing::assignment::data::History::default(),
            limit_kib: None,
        };
        let mut stored = Vec::new();
        let mut listed: Vec<ListedBackup> = Vec::new();
        for (id, taken) in [("a", 50_000), ("b", 20_000), ("c", 10_000), ("d", 60_000)] {
            let tags =
                tags(&upload(taken), "reused:0".to_owned(), listed.last().map_or(0, |last| last.sequence));
            let time = jiff::Timestamp::from_millisecond(taken.try_into().unwrap()).unwrap().to_string();
            let tags: Vec<_> = tags.split(',').collect();
            stored.insert(0, serde_json::json!({ "id": id, "time": time, "tags": tags }));
            listed = backups_of(serde_json::from_value(stored.clone().into()).unwrap());
        }
        assert_eq!(listed.iter().map(|backup| backup.id.as_str()).collect::<String>(), "abcd");
    }
}
