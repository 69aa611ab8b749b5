//! Failed evaluations, uploads, builds and deployments.

use std::io;

use blixard_api::missing_input::missing_input_of;
use blixard_api::position::position_of;
use blixard_core::ports::nix::{
    BuildError, ClosureError, EvaluateError, NixCommandError, Restriction, RootError, SourcePosition,
};
use blixard_core::ports::sandbox::LimitReached;
use blixard_core::ports::sources::TakeError;
use blixard_model::{Sha256Hash, StorePath};

use super::*;
use crate::deploy::status::{build, evaluate};
use crate::deploy::{DeployError, to_status};
use crate::gate::Caller;

const DRV: &str = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-web.drv";

fn source() -> StorePath {
    parse("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-source")
}

fn failed(position: Option<SourcePosition>, restriction: Option<Restriction>) -> Status {
    let message = "boom".to_owned();
    evaluate(&EvaluateError::Failed { message, position, trace: String::new(), restriction })
}

fn deploy_status(error: impl Into<DeployError>) -> Status {
    to_status(&error.into(), &Caller::unrestricted())
}

#[test]
fn flake_without_microvms_suggests_its_guests() {
    let existing = vec!["web".to_owned(), "db".to_owned()];
    let status = evaluate(&EvaluateError::NoMicrovms { existing });
    assert_hint(&status, Code::InvalidArgument, "such as `.#web` or `.#db`,");
}

#[test]
fn invalid_flake_output_is_an_invalid_argument() {
    let name = evaluate(&EvaluateError::InvalidName { found: "a number".to_owned() });
    assert_hint(&name, Code::InvalidArgument, "`blixard.name = ");
    let deployment = evaluate(&EvaluateError::InvalidDeployment { problem: "a number".to_owned() });
    assert_hint(&deployment, Code::InvalidArgument, "`blixard.deployment.onFailure`");
    assert_no_hint(
        &evaluate(&EvaluateError::Malformed { reason: "no JSON".to_owned() }),
        Code::InvalidArgument,
    );
}

#[test]
fn failed_evaluation_carries_its_position() {
    let status = failed(Some(SourcePosition { file: "vms/web.nix".to_owned(), line: 12, column: 5 }), None);
    assert_hint(&status, Code::InvalidArgument, "--show-trace");
    let position = position_of(&status).unwrap();
    assert_eq!((position.file.as_str(), position.line, position.column), ("vms/web.nix", 12, 5));
}

#[test]
fn restricted_evaluation_names_the_restriction() {
    for (restriction, hint) in [
        (Restriction::ImportFromDerivation, "`evaluation.allow_import_from_derivation = true`"),
        (Restriction::Network, "`evaluation.allow_network = true`"),
        (Restriction::Purity, "no `--impure`"),
    ] {
        assert_hint(&failed(None, Some(restriction)), Code::InvalidArgument, hint);
    }
}

#[test]
fn exceeded_limit_names_its_setting() {
    let slow_build = BuildError::TimeLimit { drv: None, message: "timed out".to_owned() };
    for (status, setting) in [
        (evaluate(&EvaluateError::TimeLimit { seconds: 1, vm: None }), "`evaluation.time_limit_s`"),
        (evaluate(&EvaluateError::MemoryLimit { mib: 1, vm: None }), "`evaluation.memory_max_mib`"),
        (evaluate(&EvaluateError::OutputLimit { mib: 1 }), "`evaluation.output_max_mib`"),
        (evaluate(&EvaluateError::FetchTimeLimit { seconds: 1 }), "`sources.fetch_time_limit_s`"),
        (evaluate(&EvaluateError::Build(slow_build)), "`builder.timeout_s`"),
        (build(&BuildError::OutputLimit { mib: 1 }), "`builder.log_max_mib`"),
        (take(&TakeError::TooLarge { path: source(), mib: 1 }), "`sources.upload_max_mib`"),
    ] {
        assert_hint(&status, Code::ResourceExhausted, setting);
    }
}

#[test]
fn full_disk_suggests_garbage_collection() {
    for status in [
        build(&BuildError::DiskFull { mib: 1 }),
        build(&BuildError::NoSpace { drv: DRV.to_owned(), said: "No space left on device".to_owned() }),
        take(&TakeError::InsufficientCapacity { path: source(), dir: "/spool".to_owned(), mib: 1 }),
    ] {
        assert_hint(&status, Code::ResourceExhausted, "`blixard gc`");
    }
}

#[test]
fn missing_input_carries_the_path_that_the_client_must_upload() {
    let missing =
        EvaluateError::MissingInput { name: "app".to_owned(), path: source(), reason: "404".to_owned() };
    let status = evaluate(&missing);
    assert_eq!(status.code(), Code::Aborted);
    assert_eq!(missing_input_of(&status), Some(source()));
}

#[test]
fn failed_transfer_of_a_source_is_aborted() {
    let fetch = evaluate(&EvaluateError::Fetch { message: "401".to_owned() });
    assert_hint(&fetch, Code::Aborted, "`sources.nix_conf_file`");
    let changed =
        TakeError::WrongHash { path: source(), wanted: Sha256Hash::of(b"a"), found: Sha256Hash::of(b"b") };
    assert_hint(&take(&changed), Code::Aborted, "run the command again");
}

#[test]
fn failed_build_shows_the_end_of_its_log() {
    let log_tail = vec!["cc main.c".to_owned(), "main.c:1: error".to_owned()];
    let status = build(&BuildError::Failed { drv: DRV.to_owned(), message: "exit 1".to_owned(), log_tail });
    assert_eq!(
        status.message(),
        format!("building {DRV} failed: exit 1\n  > cc main.c\n  > main.c:1: error")
    );
    assert_hint(&status, Code::Aborted, &format!("`nix log {DRV}`"));
}

#[test]
fn missing_nix_is_unavailable_in_every_step() {
    let missing =
        || NixCommandError::Start { program: "nix".to_owned(), cause: io::Error::other("not found") };
    for status in [
        take(&missing().into()),
        evaluate(&missing().into()),
        build(&missing().into()),
        closure(&missing().into()),
    ] {
        assert_eq!(status.message(), "cannot start nix: not found");
        assert_hint(&status, Code::Unavailable, "check that Nix is installed");
    }
}

#[test]
fn broken_sandbox_differs_from_a_reached_limit() {
    let broken = NixCommandError::Sandbox { command: "nix eval".to_owned(), reason: "no bus".to_owned() };
    assert_hint(&nix_command(&broken), Code::Unavailable, "`systemctl status dbus nix-daemon.socket`");
    let limited = NixCommandError::Limit { command: "nix eval".to_owned(), limit: LimitReached::Time(1) };
    assert_no_hint(&nix_command(&limited), Code::ResourceExhausted);
}

#[test]
fn only_a_collected_path_suggests_deploying_again() {
    let failed =
        |kind: io::ErrorKind| RootError { action: "create", root: "web".to_owned(), cause: kind.into() };
    assert_hint(&deploy_status(failed(io::ErrorKind::NotFound)), Code::Unavailable, "deploy again");
    assert_no_hint(&deploy_status(failed(io::ErrorKind::PermissionDenied)), Code::Unavailable);
}

#[test]
fn deployment_that_cannot_begin_names_the_next_step() {
    assert_hint(&deploy_status(DeployError::NotABuilder), Code::FailedPrecondition, "`builder` role");
    let missing = DeployError::NotUploaded { what: "source", path: source() };
    assert_hint(&deploy_status(missing), Code::FailedPrecondition, "`blixard deploy` again");
    assert_no_hint(&deploy_status(DeployError::RequestReused), Code::AlreadyExists);
}

#[test]
fn deployment_keeps_the_code_of_its_cause() {
    let no_key = deploy_status(DeployError::ClusterKey(Status::unavailable("no key")));
    assert_eq!(no_key.code(), Code::Unavailable);
    assert_eq!(no_key.message(), "cannot generate a secret: no key");
    assert_hint(&deploy_status(LinearizeError::NoQuorum), Code::Unavailable, "`blixard cluster status`");
    assert_no_hint(&deploy_status(ClosureError::NotValid { path: source() }), Code::Internal);
}
