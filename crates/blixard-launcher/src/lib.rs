//! Runs Nix, git, restic, `qemu-img`, lego and curl in a sandbox.
//!
//! This crate finds a program, passes its secrets as files, and gives one with a network the daemon's proxy and certificate
//! authorities.
//!
//! Out of scope: the isolation itself, and the arguments and output of each program.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, io};

use blixard_core::ports::sandbox::{
    Access, Limits, Network, Sandbox, SandboxError, SandboxOutput, SandboxedProgram, StderrSink,
};

/// In memory, and only for root.
const SECRETS_DIR: &str = "/run/blixard/confined";

/// These are inherited in upper case too.
const PROXY_VARIABLES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "all_proxy", "no_proxy"];
/// Nix and nixpkgs' programs read the first, and other programs the second.
const CA_VARIABLES: [&str; 2] = ["NIX_SSL_CERT_FILE", "SSL_CERT_FILE"];

/// The contents of a file, and the variable that gets its path. Every user can read the environment of a unit.
pub type SecretFile = (&'static str, Vec<u8>);

/// The path of a program in one of the directories of `path`, which has the form of `PATH`.
pub fn find(path: &str, program: &str) -> Option<String> {
    let mut files = env::split_paths(path).map(|dir| dir.join(program));
    files.find(|file| file.is_absolute() && file.is_file()).map(|file| file.display().to_string())
}

/// Deletes the secrets that a killed daemon has left. Call it before the first program runs.
pub fn remove_left_secrets() {
    drop(SecretsDir(SECRETS_DIR.into()));
}

#[derive(Debug, Clone)]
pub struct Launcher {
    sandbox: Arc<dyn Sandbox>,
    path: String,
}

impl Launcher {
    /// Uses this process's `PATH`.
    pub fn new(sandbox: Arc<dyn Sandbox>) -> Self {
        Self::with_path(sandbox, env::var("PATH").unwrap_or_default())
    }

    pub fn with_path(sandbox: Arc<dyn Sandbox>, path: String) -> Self {
        Self { sandbox, path }
    }

    pub fn find(&self, program: &str) -> Option<String> {
        find(&self.path, program)
    }

    /// A program without a network or any other access.
    pub fn command(&self, purpose: &'static str, argv: Vec<String>, limits: Limits) -> SandboxedProgram {
        SandboxedProgram {
            purpose,
            argv,
            environment: [("PATH".to_owned(), self.path.clone())].into(),
            files: BTreeMap::new(),
            groups: Vec::new(),
            network: Network::None,
            limits,
            access: Access::default(),
        }
    }

    /// Dropping the future kills the program, and deletes its secrets.
    pub async fn run(
        &self,
        mut program: SandboxedProgram,
        secrets: &[SecretFile],
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, SandboxError> {
        program.environment.extend(inherited(program.network, |name| env::var(name).ok()));
        let dir = SecretsDir::below(Path::new(SECRETS_DIR));
        for secret @ (variable, _) in secrets {
            let path = dir.write(secret).map_err(|error| SandboxError::Start {
                reason: format!("cannot write to {SECRETS_DIR}: {error}"),
            })?;
            program.files.insert((*variable).to_owned(), path);
        }
        self.sandbox.run(program, stderr).await
    }
}

/// `own` looks up a variable of this process.
fn inherited(network: Network, lookup: impl Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
    if network == Network::None {
        return BTreeMap::new();
    }
    let proxies = PROXY_VARIABLES.into_iter().flat_map(|name| [name.to_owned(), name.to_uppercase()]);
    let plain = proxies.chain(["SSL_CERT_DIR".to_owned()]).map(|name| (lookup(&name), name));
    let authorities = CA_VARIABLES
        .map(|name| (lookup(name).or_else(|| CA_VARIABLES.into_iter().find_map(&lookup)), name.to_owned()));
    plain.chain(authorities).filter_map(|(value, name)| Some((name, value?))).collect()
}

/// A directory that is created with its first file, and deleted with this value.
struct SecretsDir(PathBuf);

impl SecretsDir {
    fn below(parent: &Path) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self(parent.join(format!("{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed))))
    }

    fn write(&self, (name, bytes): &SecretFile) -> io::Result<PathBuf> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let path = self.0.join(name);
        fs::write(&path, bytes).map(|()| path)
    }
}

impl Drop for SecretsDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn proxy_and_authorities_are_inherited_only_with_a_network() {
        let lookup = |name: &str| {
            ["https_proxy", "NO_PROXY", "NIX_SSL_CERT_FILE", "SECRET"].contains(&name).then(String::new)
        };
        let names = |network| inherited(network, lookup).into_keys().collect::<Vec<_>>().join(" ");
        assert_eq!(names(Network::None), "");
        assert_eq!(names(Network::Host), "NIX_SSL_CERT_FILE NO_PROXY SSL_CERT_FILE https_proxy");
    }

    #[test]
    fn secrets_are_private_and_go_with_their_program() {
        let parent = tempfile::tempdir().unwrap();
        let dir = SecretsDir::below(parent.path());
        let path = dir.write(&("KEY", b"secret".into())).unwrap();
        assert_eq!(dir.0.metadata().unwrap().mode() & 0o077, 0);
        drop(dir);
        assert!(!path.exists());
    }
}
