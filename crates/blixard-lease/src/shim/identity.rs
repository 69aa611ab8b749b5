//! Writes a VM's identity disk before its runner starts.
//!
//! The disk is a tar archive of the directory `@initrd`, with one file per systemd credential. The guest unpacks it in
//! `/run/credentials`. It is written inside the VM's unit, so the daemon never reads a secret, and it is in the unit's
//! runtime directory, which is in memory and is removed when the unit stops.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use blixard_model::definition::{
    ARGUMENTS_CREDENTIAL, ENV_ARGUMENTS, ENV_IDENTITY, IDENTITY_DISK, arguments_credential,
};
use tar::{Builder, EntryType, Header};

/// systemd sets this variable to the unit's runtime directory.
const ENV_RUNTIME_DIRECTORY: &str = "RUNTIME_DIRECTORY";
/// systemd sets this variable for a unit that has credentials.
const ENV_CREDENTIALS_DIRECTORY: &str = "CREDENTIALS_DIRECTORY";

/// The archive's first entry. Guests recognise the disk by this name, because Firecracker has no disk serial numbers.
const DIRECTORY: &str = "@initrd/";

/// The disk's size is a multiple of this, and therefore of every sector and page size. Hypervisors ignore or reject a
/// partial sector.
const SIZE_STEP: u64 = 64 << 10;

/// The guest's systemd skips credentials beyond this total size.
const CONTENT_MAX: usize = 1 << 20;

/// The content of each credential, by name.
type Credentials = BTreeMap<OsString, Vec<u8>>;

/// The identity disk cannot be written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("cannot write the identity disk: {ENV_RUNTIME_DIRECTORY} is not set")]
    NoRuntimeDirectory,
    #[error("cannot write the identity disk: {0:?} in {ENV_IDENTITY} is not `name=value`")]
    Value(String),
    #[error("cannot write the identity disk: {ENV_ARGUMENTS} is not a JSON array of strings")]
    Arguments,
    #[error("cannot read the VM's credentials in {}: {cause}", path.display())]
    Read { path: PathBuf, cause: io::Error },
    #[error("the VM's credentials, host name and machine ID have {0} bytes, above systemd's limit of 1 MiB")]
    TooLarge(usize),
    #[error("cannot write the identity disk {}: {cause}", path.display())]
    Write { path: PathBuf, cause: io::Error },
}

/// Writes the identity disk that the environment describes. Does nothing for a VM without one.
pub(crate) fn write_disk() -> Result<(), IdentityError> {
    let Ok(values) = env::var(ENV_IDENTITY) else { return Ok(()) };
    let directory = env::var_os(ENV_RUNTIME_DIRECTORY).ok_or(IdentityError::NoRuntimeDirectory)?;
    let secrets = env::var_os(ENV_CREDENTIALS_DIRECTORY).map(PathBuf::from);
    let mut credentials = collect(&values, secrets.as_deref())?;
    if let Ok(arguments) = env::var(ENV_ARGUMENTS) {
        let content = arguments_credential(&arguments).ok_or(IdentityError::Arguments)?;
        credentials.insert(ARGUMENTS_CREDENTIAL.into(), content);
    }
    check_size(&credentials)?;
    let path = Path::new(&directory).join(IDENTITY_DISK);
    write_archive(&path, &credentials).map_err(|cause| IdentityError::Write { path, cause })
}

/// Merges the non-secret values with the files in `secrets`. A file replaces a value of the same name.
fn collect(values: &str, secrets: Option<&Path>) -> Result<Credentials, IdentityError> {
    let mut credentials = Credentials::new();
    for pair in values.split_whitespace() {
        let (name, value) = pair.split_once('=').ok_or_else(|| IdentityError::Value(pair.to_owned()))?;
        credentials.insert(name.into(), value.into());
    }
    if let Some(path) = secrets {
        let files = read_files(path).map_err(|cause| IdentityError::Read { path: path.to_owned(), cause })?;
        credentials.extend(files);
    }
    Ok(credentials)
}

fn check_size(credentials: &Credentials) -> Result<(), IdentityError> {
    let size: usize = credentials.values().map(Vec::len).sum();
    if size > CONTENT_MAX { Err(IdentityError::TooLarge(size)) } else { Ok(()) }
}

fn read_files(directory: &Path) -> io::Result<Credentials> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name(), fs::read(entry.path())?));
    fs::read_dir(directory)?.map(|entry| entry.and_then(read)).collect()
}

/// The runtime directory is empty at each start, so the file is always new.
fn write_archive(path: &Path, credentials: &Credentials) -> io::Result<()> {
    let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o400).open(path)?;
    let mut archive = Builder::new(file);
    archive.append_data(&mut header(EntryType::Directory, 0o700, 0), DIRECTORY, io::empty())?;
    for (name, content) in credentials {
        let mut header = header(EntryType::Regular, 0o400, content.len() as u64);
        archive.append_data(&mut header, Path::new(DIRECTORY).join(name), content.as_slice())?;
    }
    let file = archive.into_inner()?;
    file.set_len(file.metadata()?.len().next_multiple_of(SIZE_STEP))
}

fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn secrets(files: &[(&str, &[u8])]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, content) in files {
            fs::write(directory.path().join(name), content).unwrap();
        }
        directory
    }

    #[test]
    fn disk_unpacks_to_values_and_secrets() {
        let long_name = "n".repeat(255);
        let files = secrets(&[("key", b"\0\xff\n"), (&long_name, b"")]);
        let credentials = collect("system.hostname=web a=b=c", Some(files.path())).unwrap();
        assert_eq!(credentials.len(), 4);
        assert_eq!(credentials[&OsString::from("a")], b"b=c");

        let guest = tempfile::tempdir().unwrap();
        let disk = guest.path().join(IDENTITY_DISK);
        write_archive(&disk, &credentials).unwrap();
        tar::Archive::new(fs::File::open(disk).unwrap()).unpack(guest.path()).unwrap();
        assert_eq!(read_files(&guest.path().join("@initrd")).unwrap(), credentials);
    }

    #[test]
    fn disk_is_private_padded_and_recognisable() {
        let directory = tempfile::tempdir().unwrap();
        let disk = directory.path().join(IDENTITY_DISK);
        write_archive(&disk, &collect("a=b", None).unwrap()).unwrap();
        let metadata = disk.metadata().unwrap();
        assert_eq!((metadata.mode() & 0o777, metadata.len()), (0o400, 65_536));
        assert!(fs::read(disk).unwrap().starts_with(b"@initrd/"));
    }

    #[test]
    fn secret_replaces_value_of_same_name() {
        let files = secrets(&[("system.hostname", b"own")]);
        let credentials = collect("system.hostname=web", Some(files.path())).unwrap();
        assert_eq!(credentials, [("system.hostname".into(), b"own".to_vec())].into());
    }

    #[test]
    fn content_above_guest_limit_is_rejected() {
        let files = secrets(&[("key", &vec![0; CONTENT_MAX - 1])]);
        let check = |values| check_size(&collect(values, Some(files.path())).unwrap());
        check("a=1").unwrap();
        assert_matches!(check("a=12"), Err(IdentityError::TooLarge(1_048_577)));
    }
}
