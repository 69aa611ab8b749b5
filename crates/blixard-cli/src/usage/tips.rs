//! Tips for common mistakes on the command line, for which clap has none.

use std::ffi::OsString;

use blixard_model::{NAME_RULE, VmId};
use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::commands::vm::VmCommand;
use crate::commands::vm::guest::GuestCommand;
use crate::commands::vm::guest::copy::Location;
use crate::commands::{Cli, Command};

const SECRET_TIP: &str =
    "a secret's value is not an argument; run `blixard secret set SECRET < FILE`, or use `--from-file FILE`";

pub(super) fn add(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    let words: Vec<_> = args.iter().skip(1).map(|arg| arg.to_string_lossy()).collect();
    let root = Cli::command();
    let mut command = &root;
    let mut path = Vec::new();
    for word in &words {
        if let Some(found) = command.find_subcommand(&**word) {
            command = found;
            path.push(found.get_name());
        }
    }
    let quoted = |kind| error.get(kind).map_or_default(ToString::to_string);
    let argument = quoted(ContextKind::InvalidArg);
    let value = quoted(ContextKind::InvalidValue);
    let is_option = argument.starts_with('-');
    // clap reads `-web` as the options `-w`, `-e` and `-b`.
    let is_dashed_name = |word: &str| word.len() > 2 && word.starts_with('-') && !word.starts_with("--");
    let tip = match (error.kind(), &path[..]) {
        (ErrorKind::InvalidSubcommand, []) => nested(&root, &quoted(ContextKind::InvalidSubcommand)),
        (ErrorKind::UnknownArgument, ["vm", verb @ ("exec" | "ssh")]) if !is_option => {
            Some(format!("put the command after `--`: `blixard vm {verb} VM -- COMMAND`"))
        }
        (ErrorKind::UnknownArgument, ["secret", "set"]) if !is_option => {
            error.insert(ContextKind::InvalidArg, ContextValue::String("…".to_owned()));
            Some(SECRET_TIP.to_owned())
        }
        (ErrorKind::ValueValidation, ["secret", "set"]) => value.split_once('=').map(|(name, _)| {
            error.insert(ContextKind::InvalidValue, ContextValue::String(format!("{name}=…")));
            SECRET_TIP.to_owned()
        }),
        (kind @ (ErrorKind::UnknownArgument | ErrorKind::InvalidUtf8), _) if takes_vm(command) => {
            let is_name = kind == ErrorKind::InvalidUtf8
                || is_dashed_name(&argument)
                || argument.len() == 2 && words.iter().any(|word| is_dashed_name(word));
            is_name.then(|| format!("a VM name {NAME_RULE}"))
        }
        _ => None,
    };
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// `vm cp` takes `Web:/etc` for a local path. If the other path is local too, a VM was meant.
pub(super) fn check_copy(cli: &Cli) -> Result<(), clap::Error> {
    let Command::Vm(VmCommand::Guest(GuestCommand::Cp(copy))) = &cli.command else { return Ok(()) };
    let (Location::Local(source), Location::Local(target)) = (&copy.source, &copy.target) else {
        return Ok(());
    };
    let invalid = [source, target]
        .into_iter()
        .find_map(|path| path.to_str()?.split_once(":/")?.0.parse::<VmId>().err());
    invalid.map_or(Ok(()), |error| Err(clap::Error::raw(ErrorKind::ValueValidation, format!("{error}\n"))))
}

fn takes_vm(command: &clap::Command) -> bool {
    let mut names = command.get_arguments().flat_map(|arg| arg.get_value_names().unwrap_or_default());
    names.any(|name| ["VM", "TASK", "GROUP", "VOLUME", "SOURCE"].iter().any(|kind| name.starts_with(kind)))
}

/// Names the command that has this word below another one, such as `vm exec`, if there is only one.
fn nested(root: &clap::Command, word: &str) -> Option<String> {
    let mut parents = root.get_subcommands().filter(|parent| parent.find_subcommand(word).is_some());
    let parent = parents.next()?;
    parents.next().is_none().then(|| format!("did you mean `blixard {} {word}`?", parent.get_name()))
}
