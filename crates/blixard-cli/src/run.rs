//! Runs one command line: parses it, runs the command, and reports the error.
//!
//! Everything from the surrounding process is passed in, so that tests run exactly what `main` runs.

use std::ffi::OsString;

use crate::environment::{Environment, SUCCESS, report};
use crate::error::ErrorKind;
use crate::output::Format;
use crate::terminal::has_colour;
use crate::{commands, usage};

/// Runs one command line, which starts with the program name, and returns the exit code.
pub(crate) async fn run(args: impl IntoIterator<Item = OsString>, mut environment: Environment<'_>) -> u8 {
    let environment = &mut environment;
    let args: Vec<OsString> = args.into_iter().collect();
    let cli = match usage::parse(&args, environment.out_terminal) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && usage::requests_json(&args) => {
            return report(&usage::failure(&error), Format::Json, environment);
        }
        Err(error) => return print_usage(&error, environment),
    };
    let format = cli.global.format();
    let in_tenant =
        |tenant: &_| usage::parse_in(&args, None, Some(tenant)).map_err(|error| usage::failure(&error));
    match commands::run(cli, in_tenant, environment).await {
        Ok(code) => code,
        // The program that reads standard output closed the pipe early, which is not an error, as in
        // `blixard vm logs web | head`.
        Err(failure) if failure.is_closed_pipe() => SUCCESS,
        Err(failure) => report(&failure, format, environment),
    }
}

/// Prints clap's output. Help and version text go to standard output; anything else is a usage error.
fn print_usage(error: &clap::Error, environment: &mut Environment<'_>) -> u8 {
    if error.use_stderr() {
        let _ = write!(environment.err, "{}", usage::render(error, has_colour(environment.err_terminal)));
        return ErrorKind::Usage.exit_code();
    }
    let text = usage::render(error, has_colour(environment.out_terminal));
    let _ = write!(environment.out, "{text}").and_then(|()| environment.out.flush());
    SUCCESS
}
