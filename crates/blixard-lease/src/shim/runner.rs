//! Starts a VM's runner, after writing its identity disk.

use std::ffi::{CStr, CString, NulError};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::ExitCode;

use super::console::{ENV_RUNTIME_DIR, Relay};
use super::identity;
pub(crate) use super::identity::IdentityError;

/// Why a VM's runner was not executed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunnerError {
    /// An argument contains a NUL byte.
    #[error(transparent)]
    Argument(#[from] NulError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot execute {program}: {cause}")]
    Execute { program: String, cause: nix::errno::Errno },
}

/// Runs `program` under the console relay, and ends as it did. Without a relay, `program` replaces this process.
/// `variables` are added to its environment.
pub(crate) fn run(program: &str, arguments: &[&str], variables: &[&CStr]) -> Result<ExitCode, RunnerError> {
    let inherited = std::env::vars_os()
        .map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()));
    let environment = inherited.chain(variables.iter().map(|&variable| Ok(variable.to_owned())));
    let environment = environment.collect::<Result<Vec<_>, _>>()?;
    let path = CString::new(program)?;
    let arguments = std::iter::once(&program).chain(arguments).map(|argument| CString::new(*argument));
    let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
    identity::write_disk()?;
    let failed = |cause| RunnerError::Execute { program: program.to_owned(), cause };
    match std::env::var_os(ENV_RUNTIME_DIR)
        .map(|directory| Relay::new(Path::new(&directory), Path::new(program)))
    {
        Some(Ok(relay)) => {
            let runner = relay.spawn(&path, &arguments, &environment).map_err(failed)?;
            return Ok(relay.run(runner));
        }
        Some(Err(error)) => super::log(&format_args!("starting without an interactive console: {error}")),
        None => {}
    }
    let Err(cause) = nix::unistd::execve(&path, &arguments, &environment);
    Err(failed(cause))
}
