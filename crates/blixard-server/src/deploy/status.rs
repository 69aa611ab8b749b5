//! Statuses and hints for the errors of Nix: evaluations, builds, uploads and GC roots.

pub(crate) mod mistakes;

use std::fmt::Write as _;

use blixard_api::hint::with_hint;
use blixard_api::missing_input::with_missing_input;
use blixard_api::position::{SourcePosition, with_position};
use blixard_core::ports::nix::{
    BuildError, ClosureError, EvaluateError, NixCommandError, Restriction, RootError,
};
use blixard_core::ports::sources::TakeError;
use blixard_model::chain;
use tonic::Status;

pub(crate) fn evaluate(error: &EvaluateError) -> Status {
    let text = chain(error);
    match error {
        EvaluateError::NoMicrovms { existing } => {
            let hint = match references(existing) {
                Some(guests) => {
                    format!("select a guest, such as {guests}, or list it in `blixard.microvmNix`")
                }
                None => "define at least one `microvms.<name>` output; the README has an example".to_owned(),
            };
            with_hint(Status::invalid_argument(text), &hint)
        }
        EvaluateError::InvalidName { .. } => {
            with_hint(Status::invalid_argument(text), "use a name such as `blixard.name = \"infra\";`")
        }
        EvaluateError::SpecTooLarge { .. } => {
            let limit = blixard_core::deploy::validate::SPEC_MAX_BYTES;
            with_hint(
                Status::invalid_argument(text),
                &format!("shorten that key; the limit of a spec is {limit} bytes"),
            )
        }
        EvaluateError::InvalidDeployment { .. } => {
            let hint = "set `blixard.deployment.onFailure` to \"revert-vm\" or \"revert-all\"";
            with_hint(Status::invalid_argument(text), hint)
        }
        EvaluateError::NoSuchVm { existing, output, attribute } => {
            // Only the name of a configuration is mapped to a valid VM name.
            let text = match attribute.parse::<blixard_model::VmName>() {
                Err(rule) if output.name() == "microvms" => format!("{text}, and {rule}"),
                _ => text,
            };
            let select = references(existing).map(|guests| format!("select a guest, such as {guests}, or "));
            let hint = select.unwrap_or_default() + "run `nix flake show` to list the flake's outputs";
            with_hint(Status::invalid_argument(text), &hint)
        }
        EvaluateError::Failed { message, position, restriction, .. } => {
            let fix = if restriction.is_none() { mistakes::hint(message) } else { None };
            let hint = fix.as_deref().unwrap_or(evaluation_hint(*restriction));
            let status = with_hint(Status::invalid_argument(text), hint);
            let Some(at) = position else { return status };
            with_position(status, &SourcePosition { file: at.file.clone(), line: at.line, column: at.column })
        }
        EvaluateError::TimeLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "check the flake for an endless loop; if it needs more time, for example for import from \
             derivation, raise `evaluation.time_limit_s` in the builder's blixardd.toml",
        ),
        EvaluateError::MemoryLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "to allow more memory, raise `evaluation.memory_max_mib` in the builder's blixardd.toml",
        ),
        EvaluateError::OutputLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "to allow more output, raise `evaluation.output_max_mib` in the builder's blixardd.toml",
        ),
        EvaluateError::MissingInput { path, .. } => {
            let hint = "a current `blixard deploy` fetches the input with your credentials and uploads it; upgrade blixard";
            with_missing_input(with_hint(Status::aborted(text), hint), path)
        }
        EvaluateError::Build(error) => build(error),
        EvaluateError::Fetch { .. } => {
            with_hint(Status::aborted(text), "check `sources.nix_conf_file` in the builder's blixardd.toml")
        }
        EvaluateError::FetchTimeLimit { .. } => with_hint(
            Status::resource_exhausted(text),
            "to allow more time, raise `sources.fetch_time_limit_s` in the builder's blixardd.toml",
        ),
        EvaluateError::Malformed { .. } => Status::invalid_argument(text),
        EvaluateError::Command(error) => nix_command(error),
    }
}

fn references(fragments: &[String]) -> Option<String> {
    fragments.iter().map(|fragment| format!("`.#{fragment}`")).reduce(|all, next| format!("{all} or {next}"))
}

fn evaluation_hint(restriction: Option<Restriction>) -> &'static str {
    match restriction {
        None => "`blixard deploy --show-trace` prints the trace of the evaluation",
        Some(Restriction::ImportFromDerivation) => {
            "the builder forbids import from derivation; set `evaluation.allow_import_from_derivation = true` in its blixardd.toml, or commit the generated file"
        }
        Some(Restriction::Network) => {
            "the builder evaluates without a network and without your files or credentials; declare this source as a flake input (`flake = false` if it is not a flake), or, for a public source, set `evaluation.allow_network = true` in the builder's blixardd.toml"
        }
        Some(Restriction::Purity) => {
            "Blixard evaluates in pure mode and has no `--impure`; move the file or value into the flake, or declare it as a flake input"
        }
    }
}

pub(crate) fn nix_command(error: &NixCommandError) -> Status {
    let text = chain(error);
    match error {
        NixCommandError::Start { .. } => with_hint(
            Status::unavailable(text),
            "check that Nix is installed on the builder and is in the daemon's PATH",
        ),
        NixCommandError::Limit { .. } => Status::resource_exhausted(text),
        NixCommandError::Sandbox { .. } => with_hint(
            Status::unavailable(text),
            "the sandbox is a systemd unit started over D-Bus; run `systemctl status dbus \
             nix-daemon.socket` on the builder",
        ),
        NixCommandError::Io { .. } | NixCommandError::Failed { .. } | NixCommandError::Unexpected { .. } => {
            with_hint(
                Status::unavailable(text),
                "check `nix-store --version` and `systemctl status nix-daemon`",
            )
        }
    }
}

pub(crate) fn take(error: &TakeError) -> Status {
    let text = chain(error);
    match error {
        TakeError::TooLarge { .. } => with_hint(
            Status::resource_exhausted(text),
            "remove unneeded files (a git repository omits ignored files), or raise \
             `sources.upload_max_mib` in the builder's blixardd.toml",
        ),
        TakeError::InsufficientCapacity { .. } => {
            with_hint(Status::resource_exhausted(text), "run `blixard gc` to free disk space")
        }
        TakeError::WrongHash { .. } => with_hint(
            Status::aborted(text),
            "the source may have changed during the upload; run the command again",
        ),
        TakeError::Spool { .. } => Status::unavailable(text),
        TakeError::Command(error) => nix_command(error),
    }
}

pub(crate) fn build(error: &BuildError) -> Status {
    match error {
        BuildError::Failed { drv, log_tail, .. } => {
            let mut text = error.to_string();
            for line in log_tail {
                let _ = write!(text, "\n  > {line}");
            }
            with_hint(Status::aborted(text), &format!("run `nix log {drv}` for the full log"))
        }
        BuildError::TimeLimit { .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            "to allow more time, raise `builder.timeout_s` or `builder.max_silent_s` in the builder's \
             blixardd.toml",
        ),
        BuildError::OutputLimit { .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            "to allow larger logs, raise `builder.log_max_mib` in the builder's blixardd.toml",
        ),
        BuildError::DiskFull { .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            "run `blixard gc` on the builder; builds must leave free space for the Raft log and for \
             volumes",
        ),
        BuildError::NoSpace { drv, .. } => with_hint(
            Status::resource_exhausted(chain(error)),
            &format!(
                "run `blixard gc` on the builder, and check the free space in Nix's `build-dir`; run `nix \
                 log {drv}` for the full log"
            ),
        ),
        BuildError::Command(error) => nix_command(error),
    }
}

pub(crate) fn closure(error: &ClosureError) -> Status {
    match error {
        ClosureError::NotValid { .. } | ClosureError::Manifest { .. } => Status::internal(chain(error)),
        ClosureError::Command(error) => nix_command(error),
    }
}

pub(crate) fn root(error: &RootError) -> Status {
    Status::unavailable(chain(error))
}
