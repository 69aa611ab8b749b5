//! `blixard context`. These commands only read and write the contexts file.

use std::fs::File;
use std::io::{Read, Write as _};
use std::path::{Path, PathBuf};

use blixard_api::view::one_line;
use blixard_pki::AccessToken;
use clap::Subcommand;
use serde::Serialize;
use serde_json::json;

use crate::args::GlobalArgs;
use crate::connect::token_url;
use crate::context::{
    ContextName, Contexts, Entry, LOCAL, RemoteAccess, SshUrl, TOKEN_VARIABLE, requested,
    token_in_environment,
};
use crate::error::{Failure, Result};
use crate::output::table::Table;
use crate::output::{Format, Out, json};
use crate::session::write_names;

const TOKEN_BYTES_MAX: u64 = 64 << 10;

const ADD_HELP: &str = "\
Examples:
  blixard context add prod ssh://alice@alpha.example.org
  blixard context add lab ssh://root@192.0.2.7:2222
  blixard context add staging --token-file alice.token";

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Add a context that reaches a cluster over SSH or with an API token.
    ///
    /// Over SSH, the account must be root or a member of the group `blixard` on that node. Keys, jump hosts and host
    /// aliases come from your SSH configuration. A token is copied into the contexts file, and replaces an earlier token
    /// of the same cluster. This command does not connect, and does not change the current context.
    #[command(after_help = ADD_HELP)]
    Add {
        /// Name of the context.
        #[arg(value_name = "NAME")]
        name: ContextName,
        /// Address of the node: `ssh://[USER@]HOST[:PORT]`, followed by the path of the daemon's socket if it is not
        /// the default.
        #[arg(value_name = "URL", required_unless_present = "token_file")]
        url: Option<SshUrl>,
        /// Read a token of `blixard token create` from this file, or from standard input if it is `-`.
        #[arg(long, value_name = "FILE", conflicts_with = "url")]
        token_file: Option<PathBuf>,
    },
    /// List the contexts, and mark the one that commands use.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard context list")]
    List,
    /// Set the context that commands use by default.
    #[command(after_help = "Examples:\n  blixard context use prod\n  blixard context use local")]
    Use {
        /// Name of the context, or `local` for the daemon on this machine.
        #[arg(value_name = "NAME")]
        name: ContextName,
    },
    /// Remove a context. The cluster is not affected.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard context remove lab")]
    Remove {
        /// Name of the context.
        #[arg(value_name = "NAME")]
        name: ContextName,
    },
}

/// A context in the output of `blixard context list`.
#[derive(Serialize)]
struct Row {
    name: String,
    url: String,
    /// Whether commands use this context, given the options and the environment.
    current: bool,
}

pub(super) fn run(
    global: &GlobalArgs,
    command: &ContextCommand,
    access: &RemoteAccess,
    input: &mut dyn Read,
    out: &mut Out<'_>,
) -> Result {
    let file = &access.contexts;
    let (text, value) = match command {
        ContextCommand::List => return list(global, access, out),
        ContextCommand::Add { name, url, token_file } => {
            let token = token_file.as_deref().map(|path| read_token(path, input)).transpose()?;
            if token.is_some() {
                crate::flake::check_outside_flakes(file.0.as_deref(), "a token").map_err(|failure| {
                    failure.hint("set XDG_CONFIG_HOME, or pass the token in BLIXARD_TOKEN")
                })?;
            }
            let url = token.as_ref().map(token_url).or_else(|| url.as_ref().map(SshUrl::to_string));
            let url = url.unwrap_or_default();
            file.update(|contexts| add(contexts, name, &url, token.as_ref()))?;
            let text = format!("{name}: added; select it with `blixard context use {name}`");
            (text, json!({ "name": name.as_str(), "url": url }))
        }
        ContextCommand::Use { name } => {
            file.update(|contexts| set_current(contexts, name.as_str()))?;
            let overriding = requested(global).ok().flatten().filter(|other| *other != name.as_str());
            let note = match access.token {
                Some(_) => Some(format!(", but {TOKEN_VARIABLE} overrides it")),
                None => {
                    overriding.map(|other| format!(", but BLIXARD_CONTEXT or BLIXARD_SOCKET selects {other}"))
                }
            };
            let text = format!("{name}: now the current context{}", note.unwrap_or_default());
            (text, json!({ "current": name.as_str() }))
        }
        ContextCommand::Remove { name } => {
            let current = file.update(|contexts| remove(contexts, name.as_str()))?;
            let text = format!("{name}: removed; the current context is {current}");
            (text, json!({ "name": name.as_str(), "current": current }))
        }
    };
    match global.format() {
        Format::Json => json::write(out, &value),
        Format::Table => Ok(writeln!(out, "{}", one_line(&text))?),
    }
}

fn refuse_local(name: &str) -> Result {
    if name == LOCAL {
        return Err(Failure::usage("the context `local` is built in, and cannot be changed"));
    }
    Ok(())
}

fn read_token(path: &Path, input: &mut dyn Read) -> Result<AccessToken> {
    let is_input = path == Path::new("-");
    let source = if is_input { "standard input".to_owned() } else { path.display().to_string() };
    let invalid = |problem: String| {
        Failure::usage(format!("cannot read the token from {source}: {problem}"))
            .hint("pass a file with the output of `blixard token create USER`")
    };
    let mut text = String::new();
    let read = if is_input {
        input.take(TOKEN_BYTES_MAX).read_to_string(&mut text)
    } else {
        File::open(path).and_then(|file| file.take(TOKEN_BYTES_MAX).read_to_string(&mut text))
    };
    read.map_err(|error| invalid(error.to_string()))?;
    text.parse::<AccessToken>().map_err(|error| invalid(error.to_string()))
}

fn add(contexts: &mut Contexts, name: &ContextName, url: &str, token: Option<&AccessToken>) -> Result {
    refuse_local(name.as_str())?;
    let text = token.map(AccessToken::to_string);
    let new = Entry { url: url.to_owned(), token: text.clone(), unknown: serde_json::Map::new() };
    let entry = contexts.entries.entry(name.to_string()).or_insert(new);
    let old_token = entry.token.as_deref().and_then(|old| old.parse::<AccessToken>().ok());
    let is_same_cluster = match (old_token, token) {
        (Some(old), Some(new)) => old.pin == new.pin,
        _ => entry.url == url,
    };
    if is_same_cluster {
        url.clone_into(&mut entry.url);
        entry.token = text;
        return Ok(());
    }
    Err(Failure::refused(format!("context `{name}` already exists, with the URL {}", entry.url))
        .hint(format!("remove it first: `blixard context remove {name}`")))
}

fn set_current(contexts: &mut Contexts, name: &str) -> Result {
    contexts.current = match name {
        LOCAL => None,
        _ => contexts.get(name).map(|_| Some(name.to_owned()))?,
    };
    Ok(())
}

/// Removes a context, and returns the name of the context that is current afterwards.
fn remove(contexts: &mut Contexts, name: &str) -> Result<String> {
    refuse_local(name)?;
    contexts.get(name)?;
    contexts.entries.remove(name);
    contexts.current.take_if(|current| current == name);
    Ok(contexts.current().to_owned())
}

fn list(global: &GlobalArgs, access: &RemoteAccess, out: &mut Out<'_>) -> Result {
    let contexts = access.contexts.read()?;
    let token = token_in_environment(global, access)?;
    let current = requested(global)?.unwrap_or_else(|| contexts.current());
    let current = if token.is_some() { TOKEN_VARIABLE } else { current };
    let row =
        |name: &str, url: &str| Row { name: one_line(name), url: one_line(url), current: name == current };
    let mut rows = vec![row(LOCAL, &format!("unix://{}", global.socket.display()))];
    let stored = contexts.entries.iter().filter(|(name, _)| *name != LOCAL);
    rows.extend(stored.map(|(name, entry)| row(name, &entry.url)));
    rows.extend(token.iter().map(|token| row(TOKEN_VARIABLE, &token_url(token))));
    match global.format() {
        Format::Json => json::write(out, &json!({ "contexts": rows })),
        Format::Table if global.quiet => write_names(out, rows.iter().map(|row| &row.name)),
        Format::Table => {
            let mut table = Table::new(["NAME", "CURRENT", "URL"]);
            for row in rows {
                table.row([row.name, if row.current { "yes" } else { "no" }.to_owned(), row.url]);
            }
            Ok(table.write(out)?)
        }
    }?;
    // Other commands fail if the selected context does not exist, so the list must not hide that.
    if current == LOCAL || token.is_some() { Ok(()) } else { contexts.get(current).map(drop) }
}
