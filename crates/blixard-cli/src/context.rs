//! Contexts, which are named addresses of daemons, and the choice of the one that a command uses.

mod file;
mod url;

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use blixard_pki::AccessToken;

use crate::args::{GlobalArgs, Origin};
use crate::error::{ErrorKind, Failure, Result};
pub(crate) use file::{Contexts, ContextsFile, Entry};
pub(crate) use url::SshUrl;

/// The built-in context: the daemon's socket on this machine.
pub(crate) const LOCAL: &str = "local";
pub(crate) const TOKEN_VARIABLE: &str = "BLIXARD_TOKEN";
const NAME_MAX: usize = 63;

/// The name of a context. It is safe to use in a shell command without quotes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContextName(String);

impl ContextName {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ContextName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = text.len() <= NAME_MAX
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        is_valid.then(|| Self(text.to_owned())).ok_or(
            "a context name has 1 to 63 letters, digits, `.`, `_` and `-`, and starts with a letter or digit",
        )
    }
}

impl fmt::Display for ContextName {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.0)
    }
}

/// The parts of the user's environment that remote access depends on.
pub(crate) struct RemoteAccess {
    pub(crate) contexts: ContextsFile,
    /// The value of `BLIXARD_TOKEN`.
    pub(crate) token: Option<OsString>,
    /// The SSH client.
    pub(crate) ssh: PathBuf,
    /// Arguments that precede Blixard's own.
    pub(crate) ssh_arguments: Vec<OsString>,
}

impl RemoteAccess {
    pub(crate) fn from_environment() -> Self {
        let contexts = ContextsFile::locate(std::env::var_os("XDG_CONFIG_HOME"), std::env::var_os("HOME"));
        Self {
            contexts,
            token: std::env::var_os(TOKEN_VARIABLE),
            ssh: "ssh".into(),
            ssh_arguments: Vec::new(),
        }
    }
}

/// The context that the options and the environment select, or `None` if the contexts file decides.
pub(crate) fn requested(global: &GlobalArgs) -> Result<Option<&str>> {
    // Scripts clear a variable by setting it to the empty string. An empty `--context` is an error.
    let is_set = |name: &&str| !name.is_empty() || global.context_origin == Origin::CommandLine;
    match global.context.as_deref().filter(is_set) {
        Some(LOCAL) => Ok(Some(LOCAL)),
        Some(_) if global.socket_origin.min(global.context_origin) == Origin::CommandLine => {
            Err(Failure::usage("--socket and --context cannot be used together")
                .hint("put the path of a remote socket in the context's URL: `ssh://HOST/PATH`"))
        }
        Some(name) if global.context_origin >= global.socket_origin => Ok(Some(name)),
        _ => Ok((global.socket_origin != Origin::Default).then_some(LOCAL)),
    }
}

/// The token in `BLIXARD_TOKEN`, unless an option selects another daemon.
pub(crate) fn token_in_environment(
    global: &GlobalArgs,
    access: &RemoteAccess,
) -> Result<Option<AccessToken>> {
    if global.socket_origin.max(global.context_origin) == Origin::CommandLine {
        return Ok(None);
    }
    let Some(text) = &access.token else { return Ok(None) };
    let text = text.to_string_lossy();
    // Using another context instead could deploy to the wrong cluster.
    if text.trim().is_empty() {
        return Err(Failure::usage("BLIXARD_TOKEN is set but empty").hint(
            "in CI, check that the secret exists and that this job may read it; otherwise unset the variable",
        ));
    }
    if global.context.as_ref().is_some_and(|name| !name.is_empty()) {
        return Err(Failure::usage("BLIXARD_TOKEN and BLIXARD_CONTEXT are both set")
            .hint("unset one of them, or pass `--context`"));
    }
    text.parse().map(Some).map_err(|error| {
        Failure::new(ErrorKind::Permission, format!("invalid BLIXARD_TOKEN: {error}"))
            .hint("set it to the whole output of `blixard token create USER`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage;

    #[test]
    fn options_override_the_environment() {
        use Origin::{CommandLine, Default, Environment};
        for (socket_origin, context, context_origin, expected) in [
            (Default, None, Default, Ok(None)),
            (Default, Some(""), Environment, Ok(None)),
            (Default, Some(""), CommandLine, Ok(Some(""))),
            (Environment, None, Default, Ok(Some(LOCAL))),
            (Environment, Some("prod"), Environment, Ok(Some("prod"))),
            (Environment, Some("prod"), CommandLine, Ok(Some("prod"))),
            (CommandLine, Some("prod"), Environment, Ok(Some(LOCAL))),
            (CommandLine, Some(LOCAL), CommandLine, Ok(Some(LOCAL))),
            (CommandLine, Some("prod"), CommandLine, Err(ErrorKind::Usage)),
        ] {
            let mut global = usage::parse(&["blixard".into(), "status".into()], None).unwrap().global;
            global.context = context.map(str::to_owned);
            (global.socket_origin, global.context_origin) = (socket_origin, context_origin);
            assert_eq!(requested(&global).map_err(|failure| failure.kind), expected, "{global:?}");
        }
    }
}
