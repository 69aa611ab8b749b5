//! Reads restic's progress, its summary and its errors.

use blixard_core::data::state::{Backend, Repository};
use blixard_core::ports::copies::CopyError;
use blixard_model::text::one_line;
use serde::Deserialize;

use super::session::{DIRECTORY, FILES};
use crate::places::shown;

/// The exit statuses of restic 0.17.1 and later.
const INCOMPLETE: i32 = 3;
const NO_REPOSITORY: i32 = 10;
const LOCKED: i32 = 11;
const WRONG_PASSWORD: i32 = 12;

/// How many lines with errors are kept. The first ones have the cause.
const ERRORS_MAX: usize = 16;
const REASON_MAX: usize = 400;

/// Up to version 0.18, restic prints these and still exits with 0.
const IGNORED_FAILURES: [&str; 2] = ["unable to remove ", "unable to modify the tags"];

const FULL: [&str; 5] =
    ["no space left", "quota exceeded", "insufficient storage", "storage full", "no writable volumes"];
const DAMAGED: [&str; 11] = [
    "contains errors",
    "unexpected pack id",
    "unexpected file size",
    "ciphertext verification failed",
    "not found",
    "does not exist",
    "no such file",
    "invalid data",
    "too short",
    "unexpected eof",
    "wrong data returned",
];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Summary {
    pub(super) snapshot_id: String,
    pub(super) data_added_packed: u64,
    pub(super) files_unmodified: u64,
    pub(super) total_files_processed: u64,
    pub(super) total_bytes_processed: u64,
    pub(super) backup_start: Option<jiff::Timestamp>,
    /// The first file that restic has left out.
    #[serde(skip)]
    pub(super) file_error: Option<FileFailure>,
}

/// An error of a file on this host, and not of the repository.
#[derive(Debug, Clone)]
pub(super) struct FileFailure {
    /// Below the top of the backup.
    path: String,
    reason: String,
    is_restore: bool,
}

impl FileFailure {
    /// A restore also reports each file whose data it cannot load, but then the message has no local path.
    fn of(during: &str, item: &str, message: &str) -> Option<Self> {
        let is_restore = during == "restore";
        if item.is_empty() || is_restore && !message.contains(FILES) {
            return None;
        }
        let path = item.trim_start_matches(FILES).trim_start_matches('/').to_owned();
        // The system's error is last.
        let reason = message.rsplit(": ").next().unwrap_or(message);
        let reason = if message.contains("xattr") {
            format!("its extended attributes: {reason}")
        } else {
            reason.to_owned()
        };
        Some(Self { path, reason: one_line(&reason), is_restore })
    }

    pub(super) fn into_error(self) -> CopyError {
        let file = match self.path.split_once(".files/") {
            Some((share, path)) => format!("{} of the share {}", shown(path.as_bytes()), one_line(share)),
            None => shown(self.path.as_bytes()),
        };
        let (action, remedy) = if self.is_restore {
            ("write", "check the file system that receives the download")
        } else {
            ("read", "the backup was discarded, so repair or remove that file")
        };
        CopyError::File { action, file, reason: self.reason, remedy }
    }
}

#[derive(Deserialize)]
#[serde(tag = "message_type", rename_all = "snake_case")]
enum Message {
    Status {
        #[serde(default, alias = "bytes_restored")]
        bytes_done: u64,
        #[serde(default)]
        total_bytes: u64,
    },
    Summary(Summary),
    Error {
        error: Text,
        #[serde(default)]
        during: String,
        #[serde(default)]
        item: String,
    },
    ExitError(Text),
}

#[derive(Deserialize)]
struct Text {
    #[serde(default)]
    message: String,
}

#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) summary: Summary,
    /// The bytes that are done, and their total.
    pub(super) progress: Option<(u64, u64)>,
    /// The seconds that restic waits before its latest retry.
    pub(super) retry_delay: f64,
    /// Whether the latest error is about storing a lock.
    pub(super) cannot_lock: bool,
    /// Whether restic has stopped trying to store some data, so that it can only fail.
    pub(super) cannot_succeed: bool,
    /// The first file that restic has failed to delete or to replace.
    ignored_failure: Option<String>,
    pub(super) file_error: Option<FileFailure>,
    /// Whether a restore has failed to load data. It then also fails to set the owners of files that it has not written.
    lacks_data: bool,
    errors: Vec<String>,
}

impl Output {
    pub(super) fn read(&mut self, line: &str) {
        let text = match serde_json::from_str(line) {
            Ok(Message::Status { bytes_done, total_bytes }) => {
                return self.progress = Some((bytes_done, total_bytes));
            }
            Ok(Message::Summary(summary)) => return self.summary = summary,
            Ok(Message::Error { error, during, item }) => {
                if self.file_error.is_none() && !self.lacks_data {
                    self.file_error = FileFailure::of(&during, &item, &error.message);
                    self.lacks_data = self.file_error.is_none() && during == "restore";
                }
                error.message
            }
            Ok(Message::ExitError(text)) => text.message,
            Err(_) => line.to_owned(),
        };
        if text.contains("retrying after ") || text.contains("unable to create lock") {
            self.cannot_lock = text.contains("Save(<lock/") || text.contains("unable to create lock");
        }
        self.cannot_succeed |= text.starts_with("Save(<data/") && text.contains(">) failed: ");
        if IGNORED_FAILURES.iter().any(|start| text.starts_with(start)) {
            self.ignored_failure.get_or_insert_with(|| text.clone());
        }
        let retry = text.split_once("retrying after ").and_then(|(_, rest)| rest.split_once(": "));
        if let Some((delay, _)) = retry {
            let seconds = delay.strip_suffix('s').and_then(|seconds| seconds.parse().ok());
            self.retry_delay = seconds.unwrap_or(if delay.ends_with("ms") { 0.0 } else { f64::MAX });
            // The cause of an earlier retry may have passed.
            self.errors.clear();
        }
        if self.errors.len() < ERRORS_MAX && !text.is_empty() {
            self.errors.push(retry.map_or(text.as_str(), |(_, cause)| cause).to_owned());
        }
    }

    /// restic retries without a bucket too, although `restic init` would create it.
    pub(super) fn lacks_bucket(&self) -> bool {
        self.errors.iter().any(|text| text.contains("bucket does not exist"))
    }

    /// Whether the latest error is one that waiting does not cure.
    pub(super) fn is_permanent(&self) -> bool {
        let phrases = || FULL.iter().chain(&["denied", "does not exist", "no such file"]);
        self.errors.iter().any(|text| phrases().any(|phrase| text.to_lowercase().contains(phrase)))
    }

    pub(super) const fn has_failed(&self, status: i32) -> bool {
        // The summary of an incomplete backup shows what it lacks.
        status != 0 && (status != INCOMPLETE || self.summary.snapshot_id.is_empty())
            || self.ignored_failure.is_some()
    }

    /// Explains a failure.
    pub(super) fn error(&self, status: i32, repository: &Repository, reads_backup: bool) -> CopyError {
        if let Some(failure) = self.file_error.clone().filter(|failure| failure.is_restore) {
            return failure.into_error();
        }
        let url = repository.url.clone();
        let find = |phrases: &[&str]| {
            self.errors.iter().find(|text| phrases.iter().any(|phrase| text.to_lowercase().contains(phrase)))
        };
        let reason = |text: Option<&String>| {
            let Some(text) = text else { return format!("restic exited with status {status}") };
            let text = text.replace(DIRECTORY, &url);
            // restic names the repository once for each level of its error.
            let line = text.lines().next().unwrap_or_default();
            let line = line.rsplit_once(&format!("repository at {url}: ")).map_or(line, |(_, cause)| cause);
            let line = line.trim_start_matches("Fatal: ").trim_start_matches("subprocess ");
            let letters = line.trim_end_matches('.').chars();
            letters.filter(|letter| !letter.is_control()).take(REASON_MAX).collect::<String>()
        };
        let chown = format!("if another user has run restic there, run `chown -R blixard-backup: {url}`");
        let denied = find(&["permission denied"]);
        let remedy = match repository.backend() {
            Backend::Directory if denied.is_some_and(|text| !text.contains("create repository")) => &chown,
            Backend::Directory => {
                "its parent must exist, and the directory must be missing, empty or belong to the user blixard-backup"
            }
            Backend::Sftp => "check the server, `hostKey` and the key in `loginSecret`",
            Backend::S3 => "check the server, the bucket and the keys in `loginSecret`",
        };
        match status {
            NO_REPOSITORY => CopyError::NoRepository { url },
            _ if self.lacks_bucket() => CopyError::NoRepository { url },
            LOCKED => CopyError::Locked { url },
            WRONG_PASSWORD => CopyError::WrongPassword { url, secret: repository.secret.clone() },
            _ if find(&FULL).is_some() => CopyError::RepositoryFull { url },
            _ if self.ignored_failure.is_some() => {
                let cause = reason(self.ignored_failure.as_ref());
                CopyError::Repository { url, reason: format!("{cause}; check that its files may be deleted") }
            }
            _ if reads_backup && find(&DAMAGED).is_some() => {
                CopyError::Damaged { reason: reason(find(&DAMAGED)) }
            }
            _ => {
                let telling = match repository.backend() {
                    Backend::Sftp => None,
                    Backend::Directory | Backend::S3 => {
                        find(&["host key verification", "permission denied", "fatal: "])
                    }
                };
                let cause = reason(telling.or(self.errors.first()));
                CopyError::Repository { url, reason: format!("{cause}; {remedy}") }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(lines: &[&str]) -> Output {
        let mut output = Output::default();
        for line in lines {
            output.read(line);
        }
        output
    }

    fn error(lines: &[&str], reads_backup: bool) -> String {
        let repository = serde_json::from_str(r#"{"url": "/srv/backups", "secret": "restic"}"#).unwrap();
        output(lines).error(1, &repository, reads_backup).to_string()
    }

    #[test]
    fn only_the_last_attempt_to_store_data_is_final() {
        let mut output = Output::default();
        output.read("Save(<data/00c1621952>) returned error, retrying after 1s: connection refused");
        output.read("Save(<lock/5e1c0ffee0>) failed: connection refused");
        assert!(!output.cannot_succeed);
        output
            .read("Save(<data/00c1621952>) failed: write /repository/data/00/00c1: no space left on device");
        assert!(output.cannot_succeed);
    }

    #[test]
    fn retry_delay_has_any_unit() {
        for (delay, seconds) in [("552.3ms", 0.0), ("16.5s", 16.5), ("1m4.2s", f64::MAX)] {
            let line = format!("Stat(<config/>) returned error, retrying after {delay}: connection refused");
            assert_eq!(output(&[&line]).retry_delay.to_bits(), seconds.to_bits());
        }
    }

    #[test]
    fn error_has_the_real_path_and_no_control_characters() {
        let line = format!(
            r#"{{"message_type":"exit_error","code":1,"message":"Fatal: open {DIRECTORY}/keys: \u001b[2Jpermission denied\nmore"}}"#
        );
        let text = error(&[&line], false);
        assert!(text.contains(": open /srv/backups/keys: [2Jpermission denied; if another user"));
    }

    #[test]
    fn file_that_stays_is_a_failure_despite_status_0() {
        let line = "unable to remove snapshot/e0592ed7 from the repository";
        assert!(output(&[line]).has_failed(0) && !output(&["removed 1 snapshots"]).has_failed(0));
        assert!(error(&[line], false).ends_with("from the repository; check that its files may be deleted"));
    }

    #[test]
    fn local_error_names_the_file_and_not_the_repository() {
        let line = |message: &str| {
            format!(
                r#"{{"message_type":"error","error":{{"message":"{message}"}},"during":"restore","item":"/nas.files/letter"}}"#
            )
        };
        let local =
            line(&format!("xattr.LSet {FILES}/nas.files/letter user.stream: no space left on device"));
        let text = error(&[&local], true);
        assert!(
            text.starts_with("cannot write ./letter of the share nas: its extended attributes: no space")
        );
        assert!(error(&[&line("ReadFull(<data/1f>): not found")], true).starts_with("the backup is damaged"));
    }

    #[test]
    fn missing_data_is_damage_only_in_a_backup() {
        let line = "Load(<data/1f>, 5, 0) failed: no such file or directory";
        assert!(error(&[line], true).starts_with("the backup is damaged"));
        assert!(error(&[line], false).starts_with("cannot use the repository"));
    }
}
