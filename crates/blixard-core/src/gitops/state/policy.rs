//! `blixard.cluster.gitops.NAME`: a branch that the cluster deploys.
//!
//! These values become arguments of git and lines of ssh's files, so each has a narrow form.

use blixard_model::SecretId;
use serde::{Deserialize, Deserializer, Serialize};

use crate::access::state::{UserName, number};
use crate::model::SourceId;

pub const REPOSITORIES_MAX: usize = 64;
const KEYS_MAX: usize = 256;
const URL_MAX: usize = 256;
const PATH_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an attribute set")]
pub struct GitopsPolicy {
    #[serde(deserialize_with = "url")]
    pub url: String,
    #[serde(default = "main")]
    pub branch: String,
    /// The directory of `flake.nix`. Empty for the root.
    #[serde(default, deserialize_with = "directory")]
    pub directory: String,
    /// The user with whose roles the commits are deployed.
    pub user: UserName,
    #[serde(default)]
    pub prune: bool,
    /// The secret with the private SSH key, or with `USER:TOKEN` for HTTPS.
    #[serde(default)]
    pub credential_secret: Option<SecretId>,
    /// Whether the flake's Git inputs on the same server are fetched with that credential.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub credential_for_inputs: bool,
    #[serde(default)]
    pub known_hosts: Vec<String>,
    /// The SSH keys of which one must have signed a commit. If there is none, signatures are not checked.
    #[serde(default)]
    pub signers: Vec<String>,
    #[serde(default = "one_minute", deserialize_with = "number::poll_interval")]
    pub interval_ms: u64,
    /// The limit for the branch's packed history, and for the files of a commit.
    #[serde(default = "default_size", deserialize_with = "number::repository_size")]
    pub max_size_mib: u64,
}

/// Also accepts the schemes of flake references.
fn url<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    Ok(text.trim_prefix("git+").to_owned())
}

/// Also accepts `.`, `./a` and `a/`. A leading slash stays, because it is probably a Nix path.
fn directory<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    Ok(text.trim_end_matches('/').split('/').filter(|name| *name != ".").collect::<Vec<_>>().join("/"))
}

fn main() -> String {
    "main".to_owned()
}

const fn one_minute() -> u64 {
    60_000
}

const fn default_size() -> u64 {
    256
}

/// The parts of a repository's URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote<'a> {
    pub is_ssh: bool,
    /// `USER@HOST:PORT`, of which only the host is required. For HTTPS, it has no user.
    pub authority: &'a str,
    pub user: Option<&'a str>,
    pub path: &'a str,
}

/// Whether the text has only letters, digits and `symbols`.
fn is_made_of(text: &str, symbols: &str) -> bool {
    text.chars().all(|char| char.is_ascii_alphanumeric() || symbols.contains(char))
}

fn is_relative_path(text: &str) -> bool {
    let is_name = |name: &str| !name.is_empty() && !name.starts_with('-') && !name.contains("..");
    text.len() <= PATH_MAX && is_made_of(text, "/._-") && text.split('/').all(is_name)
}

fn has_hidden_name(path: &str) -> bool {
    path.split('/').any(|name| name.starts_with('.'))
}

/// Forges accept a token in place of the user, but viewers can read the URL.
fn may_be_token(user: &str) -> bool {
    user.len() > 32 || user.starts_with("glpat-")
}

/// The type and the data of the key in a line of a `.pub` file or of `known_hosts`.
pub fn public_key(line: &str) -> Option<String> {
    let is_type = |word: &str| {
        ["ssh-", "ecdsa-", "sk-"].iter().any(|prefix| word.starts_with(prefix)) && is_made_of(word, "-@.")
    };
    let line = Some(line.trim()).filter(|line| !line.contains('\n') && !line.starts_with(['@', '#']))?;
    let words: Vec<&str> = line.split_whitespace().take(3).collect();
    let mut pairs = words.iter().zip(words.iter().skip(1));
    let (kind, data) =
        pairs.find(|(kind, data)| is_type(kind) && data.starts_with("AAAA") && is_made_of(data, "+/="))?;
    Some(format!("{kind} {data}"))
}

impl GitopsPolicy {
    /// `None` if the URL is invalid.
    pub fn remote(&self) -> Option<Remote<'_>> {
        let (is_ssh, (authority, path)) = match self.url.split_once("://") {
            Some((scheme @ ("ssh" | "https"), rest)) => (scheme == "ssh", rest.split_once('/')?),
            Some(_) => return None,
            None => (true, self.url.split_once(':').filter(|(login, _)| login.contains('@'))?),
        };
        let (user, host) =
            authority.split_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        let begins_well =
            |text: &str| text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[');
        let is_valid = self.url.len() <= URL_MAX
            && user.is_none_or(|user| {
                (is_ssh || !may_be_token(user)) && begins_well(user) && is_made_of(user, "._-")
            })
            && begins_well(host)
            && is_made_of(host, "._-:[]")
            && !path.is_empty()
            && !path.starts_with('-')
            && is_made_of(path, "/._-~+%");
        is_valid.then_some(Remote { is_ssh, authority: if is_ssh { authority } else { host }, user, path })
    }

    /// Whether the credential may be used for the input with this URL.
    pub fn lends_credential_to(&self, url: &str) -> bool {
        let input = Self { url: url.to_owned(), ..self.clone() };
        self.credential_for_inputs
            && self.remote().zip(input.remote()).is_some_and(|(remote, other)| {
                (remote.is_ssh, remote.authority) == (other.is_ssh, other.authority)
            })
    }

    /// The ID of the flake. It includes the branch, so that two branches do not prune each other's VMs.
    pub fn location(&self) -> Option<SourceId> {
        let Remote { is_ssh, authority, path, .. } = self.remote()?;
        let scheme = if is_ssh { "ssh" } else { "https" };
        let path = path.trim_matches('/');
        let dir = if self.directory.is_empty() { String::new() } else { format!("dir={}&", self.directory) };
        format!("git+{scheme}://{authority}/{path}?{dir}ref={}", self.branch).parse().ok()
    }

    /// The key and the text of the first problem. It never quotes the URL, which may hold a password.
    pub(crate) fn problem(&self) -> Option<(&'static str, &'static str)> {
        let Some(Remote { is_ssh, .. }) = self.remote() else {
            let forms = "expected `ssh://USER@HOST/PATH`, `USER@HOST:PATH` or `https://HOST/PATH`; a password or \
                         token belongs in `credentialSecret`";
            return Some(("url", forms));
        };
        let are_keys =
            |keys: &[String]| keys.len() <= KEYS_MAX && keys.iter().all(|key| public_key(key).is_some());
        let keys = "expected up to 256 public SSH keys, one per entry, such as `ssh-ed25519 AAAA…`";
        if !is_relative_path(&self.branch) || has_hidden_name(&self.branch) {
            Some(("branch", "expected the name of a branch, such as main"))
        } else if !self.directory.is_empty() && !is_relative_path(&self.directory) {
            Some(("directory", "expected a directory in the repository, such as nix/vms"))
        } else if is_ssh && self.credential_secret.is_none() {
            Some(("credentialSecret", "name the secret with the private SSH key"))
        } else if is_ssh && self.known_hosts.is_empty() {
            Some(("knownHosts", "list the server's public key; `ssh-keyscan HOST` prints it"))
        } else if !is_ssh && !self.known_hosts.is_empty() {
            Some(("knownHosts", "only SSH has host keys"))
        } else if !are_keys(&self.known_hosts) {
            Some(("knownHosts", keys))
        } else {
            (!are_keys(&self.signers)).then_some(("signers", keys))
        }
    }
}
