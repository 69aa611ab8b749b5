//! `blixard context`. These commands only read and write the contexts file.

use std::io::Write as _;

use serde::Serialize;
use serde_json::json;

use super::write_names;
use crate::args::Cli;
use crate::args::context::ContextCommand;
use crate::context::{ContextName, Contexts, ContextsFile, Entry, LOCAL, SshUrl, requested};
use crate::error::{ErrorKind, Failure};
use crate::output::table::Table;
use crate::output::{Format, Out, json, one_line};

/// A context in the output of `blixard context list`.
#[derive(Serialize)]
struct Row {
    name: String,
    url: String,
    /// Whether commands use this context, given the options and the environment.
    current: bool,
}

pub(super) fn run(
    cli: &Cli,
    command: &ContextCommand,
    file: &ContextsFile,
    out: &mut Out<'_>,
) -> Result<(), Failure> {
    let (text, value) = match command {
        ContextCommand::List => return list(cli, &file.read()?, out),
        ContextCommand::Add { name, url } => {
            file.update(|contexts| add(contexts, name, url))?;
            let text = format!("{name}: added; select it with `blixard context use {name}`");
            (text, json!({ "name": name.as_str(), "url": url.to_string() }))
        }
        ContextCommand::Use { name } => {
            file.update(|contexts| set_current(contexts, name.as_str()))?;
            let overriding = requested(cli).ok().flatten().filter(|other| *other != name.as_str());
            let note =
                overriding.map(|other| format!(", but BLIXARD_CONTEXT or BLIXARD_SOCKET selects {other}"));
            let text = format!("{name}: now the current context{}", note.unwrap_or_default());
            (text, json!({ "current": name.as_str() }))
        }
        ContextCommand::Remove { name } => {
            let current = file.update(|contexts| remove(contexts, name.as_str()))?;
            let text = format!("{name}: removed; the current context is {current}");
            (text, json!({ "name": name.as_str(), "current": current }))
        }
    };
    match Format::from(cli.output()) {
        Format::Json => json::write(out, &value),
        Format::Table => Ok(writeln!(out, "{}", one_line(&text))?),
    }
}

fn refuse_local(name: &str) -> Result<(), Failure> {
    if name == LOCAL {
        return Err(Failure::new(ErrorKind::Usage, "the context `local` is built in, and cannot be changed"));
    }
    Ok(())
}

fn add(contexts: &mut Contexts, name: &ContextName, url: &SshUrl) -> Result<(), Failure> {
    refuse_local(name.as_str())?;
    let new = Entry { url: url.to_string(), unknown: serde_json::Map::new() };
    let entry = contexts.entries.entry(name.to_string()).or_insert(new);
    if entry.url == url.to_string() {
        return Ok(());
    }
    Err(Failure::new(
        ErrorKind::Refused,
        format!("context `{name}` already exists, with the URL {}", entry.url),
    )
    .hint(format!("remove it first: `blixard context remove {name}`")))
}

fn set_current(contexts: &mut Contexts, name: &str) -> Result<(), Failure> {
    contexts.current = match name {
        LOCAL => None,
        _ => contexts.get(name).map(|_| Some(name.to_owned()))?,
    };
    Ok(())
}

/// Removes a context, and returns the name of the context that is current afterwards.
fn remove(contexts: &mut Contexts, name: &str) -> Result<String, Failure> {
    refuse_local(name)?;
    contexts.get(name)?;
    contexts.entries.remove(name);
    contexts.current.take_if(|current| current == name);
    Ok(contexts.current().to_owned())
}

fn list(cli: &Cli, contexts: &Contexts, out: &mut Out<'_>) -> Result<(), Failure> {
    let current = requested(cli)?.unwrap_or_else(|| contexts.current());
    let row =
        |name: &str, url: &str| Row { name: one_line(name), url: one_line(url), current: name == current };
    let mut rows = vec![row(LOCAL, &format!("unix://{}", cli.socket.display()))];
    let stored = contexts.entries.iter().filter(|(name, _)| *name != LOCAL);
    rows.extend(stored.map(|(name, entry)| row(name, &entry.url)));
    match Format::from(cli.output()) {
        Format::Json => json::write(out, &json!({ "contexts": rows })),
        Format::Table if cli.quiet => write_names(out, rows.iter().map(|row| &row.name)),
        Format::Table => {
            let mut table = Table::new(["NAME", "CURRENT", "URL"]);
            for row in rows {
                table.row([row.name, if row.current { "yes" } else { "no" }.to_owned(), row.url]);
            }
            Ok(table.write(out)?)
        }
    }?;
    // Other commands fail if the selected context does not exist, so the list must not hide that.
    if current == LOCAL { Ok(()) } else { contexts.get(current).map(drop) }
}
