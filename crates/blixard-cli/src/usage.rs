//! Parses the command line, and adjusts clap's help and error output.

mod overview;
mod tenant;
mod tips;

use std::ffi::OsString;

use blixard_api::view::{excerpt, sanitize, truncate};
use blixard_model::TenantName;
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _};

use crate::args::Origin;
use crate::commands::Cli;
use crate::error::{Failure, without_tokens};
use crate::terminal::Terminal;

/// Help is wrapped at this width, or at the terminal's if that is less.
const HELP_WIDTH: usize = 100;
/// Maximum number of characters of an invalid argument that a usage error quotes.
const QUOTE_MAX: usize = 60;
/// Maximum length of a line of a usage error. The limit is needed because a value parser's message may quote a huge
/// argument in full.
const LINE_MAX: usize = 400;

pub(crate) fn parse(args: &[OsString], terminal: Option<Terminal>) -> Result<Cli, clap::Error> {
    parse_in(args, terminal, None)
}

/// Names without a tenant are in `tenant`, or else in the tenant `default`.
pub(crate) fn parse_in(
    args: &[OsString],
    terminal: Option<Terminal>,
    tenant: Option<&TenantName>,
) -> Result<Cli, clap::Error> {
    let width = terminal.map_or(HELP_WIDTH, |terminal| (terminal.columns)().min(HELP_WIDTH));
    let mut command = overview::with_headings(Cli::command().term_width(width), width);
    if let Some(tenant) = tenant {
        command = tenant::qualify(command, tenant);
    }
    let matches = command.try_get_matches_from_mut(args).map_err(|error| tips::add(tidy(error), args))?;
    let origin = |id| match matches.value_source(id) {
        Some(ValueSource::CommandLine) => Origin::CommandLine,
        Some(ValueSource::EnvVariable) => Origin::Environment,
        _ => Origin::Default,
    };
    let mut cli = Cli::from_arg_matches(&matches)?;
    tips::check_copy(&cli)?;
    cli.has_bare_name = tenant::has_bare_name(&command, &matches);
    cli.global.socket_origin = origin("socket");
    cli.global.context_origin = origin("context");
    Ok(cli)
}

/// Whether a command line that failed to parse asks for JSON.
pub(crate) fn requests_json(args: &[OsString]) -> bool {
    let words: Vec<&str> =
        args.iter().filter_map(|arg| arg.to_str()).take_while(|arg| *arg != "--").collect();
    words.iter().any(|word| matches!(*word, "--json" | "-ojson" | "-o=json" | "--output=json"))
        || words.windows(2).any(|pair| matches!(pair, ["-o" | "--output", "json"]))
}

/// Converts clap's usage error into a [`Failure`], so that it can be printed as JSON.
pub(crate) fn failure(error: &clap::Error) -> Failure {
    let text = render(error, false);
    let message = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    let tips = text.lines().filter_map(|line| line.strip_prefix("  tip: "));
    tips.fold(Failure::usage(message.to_owned()), Failure::hint).hint("run the command with `--help`")
}

pub(crate) fn render(error: &clap::Error, colour: bool) -> String {
    let text = without_tokens(&error.render().ansi().to_string());
    let line = |line: &str| {
        let short = if error.use_stderr() { excerpt(line, LINE_MAX) } else { line.to_owned() };
        sanitize::line(&short, colour) + "\n"
    };
    text.lines().map(line).collect()
}

/// Cleans up a clap usage error: shortens the arguments that it quotes, and removes suggestions that do not correct a
/// typo.
fn tidy(mut error: clap::Error) -> clap::Error {
    for (invalid, suggested) in [
        (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand),
        (ContextKind::InvalidArg, ContextKind::SuggestedArg),
        (ContextKind::InvalidValue, ContextKind::SuggestedValue),
    ] {
        let Some(ContextValue::String(typed)) = error.get(invalid).cloned() else { continue };
        let mut names = match error.remove(suggested) {
            Some(ContextValue::String(name)) => vec![name],
            Some(ContextValue::Strings(names)) => names,
            _ => Vec::new(),
        };
        names.retain(|name| is_typo_of(&typed, name));
        if !names.is_empty() {
            error.insert(suggested, ContextValue::Strings(names));
        }
        error.insert(invalid, ContextValue::String(truncate(&typed, QUOTE_MAX).replace('\n', "\\n")));
    }
    // Remove clap's suggestion to pass an unknown flag as a value, because no VM, node or flake has a name that starts
    // with `-`.
    error.remove(ContextKind::Suggested);
    error
}

/// Whether `typed` is plausibly a typo of `name`. clap's own test is too loose: it suggests `--prune` for `--impure`.
fn is_typo_of(typed: &str, name: &str) -> bool {
    let typed = typed.trim_start_matches('-');
    let name = name.trim_start_matches('-');
    let allowed_edits = if name.len() < 8 { 1 } else { 2 };
    (typed.len() > 2 && name.starts_with(typed)) || strsim::damerau_levenshtein(typed, name) <= allowed_edits
}
