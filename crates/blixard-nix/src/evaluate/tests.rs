use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::nix::{EvaluateError, FlakeOutput, LockedSource, NixCommandError, Selection};
use blixard_core::ports::sandbox::{LimitReached, Limits, Network};
use blixard_fakes::sandbox::ChildProcesses;

use super::expression::{Wanted, describing};
use super::outcome::{Culprit, Search, failed};
use super::printed;
use super::{Evaluation, FlakeCall, Stopped, Trace, command_error, silent};
use crate::command::{SandboxProfile, Line};
use crate::internal_json::Interpreter;

const VM: &str = r#""output":"microvms","name":"web","system":"x86_64-linux","spec":null"#;
const DRV: &str = "/nix/store/6fvigk1lfrkq0yn3v9063brlvscc31k6-web.drv";
const OUT: &str = "/nix/store/m3k2prd15qqhazcwmjg9gwk0cq3lyj42-web";

fn source() -> FlakeCall {
    let source = LockedSource {
        path: "/nix/store/i1fpjhpl9ahxlxzrzb1g6b9bmqgdxr8p-source".parse().unwrap(),
        nar_hash: "sha256-JcVylkfjfT3hOFFcHEV27GpDYe3yqaH57CxXhDw9FXo=".parse().unwrap(),
        rev: None,
        rev_count: None,
        last_modified: None,
        subdir: String::new(),
        lock: None,
        git: None,
    };
    let (limits, builds, caches) = Default::default();
    FlakeCall { source, lock_hash: None, inputs: Vec::new(), limits, builds, caches }
}

fn cell() -> SandboxProfile {
    let limits = Limits {
        time_ms: 60_000,
        memory_max: 1 << 30,
        tasks_max: 64,
        stdout_max: 1 << 20,
        stderr_max: 1 << 20,
    };
    let sandbox = Arc::new(ChildProcesses);
    SandboxProfile { sandbox, purpose: "evaluate", network: Network::None, conf: None, limits }
}

fn wanted(name: &str) -> Wanted {
    Wanted { output: None, name: name.to_owned() }
}

fn said(lines: &str) -> Interpreter {
    let mut said = Interpreter::default();
    for line in lines.lines() {
        said.line(Line::Whole(line.as_bytes()));
    }
    said
}

fn told(attribute: &str, lines: &str) -> String {
    let said = said(lines);
    let culprit = Culprit::new(Some(wanted(attribute).attribute()), &said, &source());
    match failed(Search { culprits: culprit.into_iter().collect(), unchecked: 0 }, &said) {
        EvaluateError::Failed { message, position: Some(at), .. } => {
            format!("{message}\nat {}:{}:{}", at.file, at.line, at.column)
        }
        other => format!("{other:?}"),
    }
}

fn read(drv: &str, out: &str) -> String {
    let json = format!(r#"{{"provides":true,"missing":[],"vms":[{{{VM},"drv":{drv},"out":{out}}}]}}"#);
    match printed::vms(json.as_bytes()) {
        Ok(vms) => format!("{vms:?}"),
        Err(error) => error.to_string(),
    }
}

/// The arguments after the two expressions.
fn options(call: &FlakeCall) -> String {
    let command = format!("{:?}", call.command(Path::new("nix"), "f", Trace::Short));
    let options = command.split_once(r#""--apply", "f", "#).unwrap().1.split_once(']').unwrap().0;
    options.replace(['"', ','], "")
}

#[test]
fn the_command_is_pure_and_takes_nothing_from_the_flake() {
    insta::assert_snapshot!(options(&source()), @"--extra-experimental-features nix-command flakes --log-format internal-json --option allow-import-from-derivation true --option accept-flake-config false --option pure-eval true --timeout 14400 --max-silent-time 3600 --option substitute true --offline");
}

#[test]
fn forbidding_import_from_derivation_invalidates_cached_results() {
    let mut call = source();
    let allowed = super::fingerprint(&call.limits);
    call.limits.allow_import_from_derivation = false;
    assert!(options(&call).contains("allow-import-from-derivation false"));
    assert_ne!(super::fingerprint(&call.limits), allowed);
}

#[test]
fn attributes_of_self_are_data_and_never_code() {
    let mut call = source();
    call.source.subdir = "${abort 1}\"".to_owned();
    let command = format!("{:?}", call.command(Path::new("nix"), "f", Trace::Short));
    assert!(command.contains(r#"\\${abort 1}\\\\\\\""#), "{command}");
}

#[test]
fn names_are_strings_of_nix_and_never_code() {
    let plain = Wanted { output: Some(FlakeOutput::Configurations), name: "\" ]".to_owned() };
    let apply = describing(Some(&[wanted("a b"), plain]));
    let asked = r#"[ { output = null; name = "a b"; } { output = "nixosConfigurations"; name = "\" ]"; } ]"#;
    assert!(apply.ends_with(&format!(") {{ describe = true; ask = {asked}; }}")), "{apply}");
    assert!(describing(None).ends_with(") { describe = true; ask = null; }"));
}

#[test]
fn attributes_are_shown_as_they_are_written() {
    assert_eq!(wanted("web-1").attribute(), "microvms.web-1");
    assert_eq!(wanted("1").attribute(), r#"microvms."1""#);
    assert_eq!(wanted("a.b").attribute(), r#"microvms."a.b""#);
    assert_eq!(wanted("").attribute(), r#"microvms."""#);
    let plain = Wanted { output: Some(FlakeOutput::Configurations), name: "web".to_owned() };
    assert_eq!(plain.attribute(), "nixosConfigurations.web");
}

#[test]
fn a_failure_is_told_with_the_innermost_place_in_the_users_tree() {
    for lines in [
        include_str!("../internal_json/recorded/2.26.3/throw.log"),
        include_str!("../internal_json/recorded/2.34.8/throw.log"),
    ] {
        insta::allow_duplicates! {
            insta::assert_snapshot!(told("throws", lines), @"
            microvms.throws: memory must be positive
            at sub/bad.nix:2:3
            ");
        }
    }
    insta::assert_snapshot!(told("web", include_str!("../internal_json/recorded/2.34.8/missing-attribute.log")), @"
    microvms.web: attribute 'nonesuch' missing
    at flake.nix:15:24
    ");
}

#[test]
fn a_place_outside_of_the_users_tree_is_better_than_none() {
    insta::assert_snapshot!(told("web", include_str!("../internal_json/recorded/2.34.8/syntax-error.log")), @"
    microvms.web: syntax error, unexpected ';'
    at /nix/store/7m9py46ymnrd5s1cn2bhyg0008k4bpz1-source/flake.nix:1:42
    ");
}

#[test]
fn a_flake_without_vms_and_a_vm_that_is_not_there_are_told_apart() {
    let read = |json: &str| printed::vms(json.as_bytes()).unwrap_err().to_string();
    let none = r#"{"provides":false,"missing":[],"vms":[]}"#;
    assert_eq!(read(none), "the flake has no output `microvms`");
    let missing = r#"{"provides":true,"missing":[{"output":"nixosConfigurations","name":"web"}],"vms":[]}"#;
    assert_eq!(read(missing), "the flake has no output `nixosConfigurations.web`");
}

#[test]
fn the_names_of_configurations_are_read() {
    let json = r#"{"provides":true,"missing":[],"configurations":["alpha","web"],"vms":[]}"#;
    let names = printed::vms(json.as_bytes()).unwrap().configurations.unwrap();
    assert_eq!(names, ["alpha", "web"]);
}

#[test]
fn a_vm_is_read_as_it_is_printed() {
    let vms = read(&format!("{DRV:?}"), &format!("{OUT:?}"));
    assert!(vms.contains(DRV) && vms.contains(OUT), "{vms}");
}

#[test]
fn what_is_no_store_path_is_refused_with_the_vm_and_the_field() {
    insta::assert_snapshot!(read(r#""/etc/passwd""#, &format!("{OUT:?}")), @r#"the evaluation's result cannot be read: drvPath of `microvms.web` is "/etc/passwd", not a derivation in the store"#);
    insta::assert_snapshot!(read(&format!("{OUT:?}"), &format!("{OUT:?}")), @r#"the evaluation's result cannot be read: drvPath of `microvms.web` is "/nix/store/m3k2prd15qqhazcwmjg9gwk0cq3lyj42-web", not a derivation in the store"#);
    insta::assert_snapshot!(read(&format!("{DRV:?}"), r#""/1rz4g4znpzjwh1xymhjpm42vipw92pr73vdgl6xs1hycac8kf2n9""#), @r#"the evaluation's result cannot be read: outPath of `microvms.web` is "/1rz4g4znpzjwh1xymhjpm42vipw92pr73vdgl6xs1hycac8kf2n9", not a store path known before it is built"#);
    insta::assert_snapshot!(read(&format!("{DRV:?}"), "{}"), @"the evaluation's result cannot be read: outPath of `microvms.web` is {}, not a store path known before it is built");
}

#[test]
fn each_limit_is_told_with_its_number() {
    let told = |limit| {
        let command = "nix eval".to_owned();
        command_error(NixCommandError::Limit { command, limit }).to_string()
    };
    assert_eq!(told(LimitReached::Time(60_000)), "the evaluation was stopped: it took longer than 60 s");
    assert_eq!(
        told(LimitReached::Memory(512 << 20)),
        "the evaluation was stopped: it needed more than 512 MiB of memory"
    );
    assert_eq!(
        told(LimitReached::Output(16 << 20)),
        "the evaluation was stopped: it printed more than 16 MiB"
    );
}

/// This shell script, as the program `nix`.
fn program(dir: &tempfile::TempDir, script: &str) -> PathBuf {
    let nix = dir.path().join("nix");
    std::fs::write(&nix, format!("#!/bin/sh\n{script}\n")).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&nix, mode).unwrap();
    nix
}

/// What Nix does when its heap is full.
const FULL: &str = "echo 'GC Warning: Out of Memory! Heap size: 9 MiB. Returning NULL!' >&2; exit 1";

/// Evaluates with this shell script for Nix.
async fn with_nix(script: &str, cell: &SandboxProfile) -> EvaluateError {
    let dir = tempfile::tempdir().unwrap();
    let (nix, source) = (program(&dir, script), source());
    Evaluation::new(&nix, cell, &source).run(Selection::All, &silent()).await.unwrap_err()
}

#[tokio::test]
async fn a_heap_that_the_names_alone_fill_is_a_limit_and_nobody_is_blamed() {
    let calls = tempfile::NamedTempFile::new().unwrap();
    let script = format!("echo x >> {}; {FULL}", calls.path().display());
    let error = with_nix(&script, &cell()).await;
    assert!(matches!(error, EvaluateError::MemoryLimit { mib: 1024, vm: None }), "{error:?}");
    assert_eq!(std::fs::read_to_string(calls.path()).unwrap(), "x\nx\n");
}

/// Evaluates `a` to `e` with a Nix that has memory for two of them, and none for what this pattern of a shell
/// matches. Gives the names of those that came, or why none did, and who was asked for in each process.
async fn with_little_memory(never: &str) -> (String, String) {
    let dir = tempfile::tempdir().unwrap();
    let calls = dir.path().join("calls");
    let names = ["a", "b", "c", "d", "e"].map(|name| format!(r#"{{"output":"microvms","name":"{name}"}}"#));
    let vm = format!(
        r#"{{"output":"microvms","name":"&","system":"x","spec":null,"drv":"{DRV}","out":"{OUT}"}},"#
    );
    let script = format!(
        r#"case "$*" in *"describe = false"*)
          echo '{{"provides":true,"missing":[],"vms":[{names}]}}'; exit 0 ;;
        esac
        asked=$(printf %s "$*" | grep -o '"microvms"; name = "[a-e]"' | cut -d '"' -f 4 | tr -d '\n')
        echo "$asked" >> {calls}
        case "$asked" in '' | ???* | {never}) {FULL} ;; esac
        vms=$(printf %s "$asked" | sed 's|.|{vm}|g')
        echo '{{"provides":true,"missing":[],"vms":['"${{vms%,}}"']}}'"#,
        names = names.join(","),
        calls = calls.display(),
    );
    let (nix, cell, source) = (program(&dir, &script), cell(), source());
    let came = match Evaluation::new(&nix, &cell, &source).together(None, &silent()).await {
        Ok(vms) => vms.into_iter().map(|vm| vm.attribute).collect(),
        Err(Stopped::Because(error)) => error.to_string(),
        Err(refused) => panic!("{refused:?}"),
    };
    (came, std::fs::read_to_string(calls).unwrap())
}

#[tokio::test]
async fn vms_that_are_too_many_for_one_process_are_evaluated_in_several() {
    let (came, calls) = with_little_memory("none").await;
    assert_eq!((came.as_str(), calls.as_str()), ("abcde", "\nabc\nab\ncd\ne\n"));
}

#[tokio::test]
async fn a_vm_that_needs_too_much_memory_by_itself_is_named() {
    let (came, calls) = with_little_memory("*d*").await;
    assert_eq!(came, "the evaluation of microvms.d was stopped: it needed more than 1024 MiB of memory");
    assert_eq!(calls, "\nabc\nab\ncd\nc\nd\n");
}

#[tokio::test]
async fn what_nix_has_said_of_all_is_told_when_each_by_itself_takes_too_long() {
    let dir = tempfile::tempdir().unwrap();
    let (nix, source) = (program(&dir, "exec sleep 1000"), source());
    let mut short = cell();
    short.limits.time_ms = 100;
    let said = said(r#"@nix {"action":"msg","level":0,"msg":"x","raw_msg":"undefined variable 'pkgz'"}"#);
    let wanted = Some(vec![wanted("a"), wanted("b")]);
    let error = Evaluation::new(&nix, &short, &source).blame(wanted, &said).await;
    assert_eq!(error.to_string(), "evaluation failed: undefined variable 'pkgz'");
}

#[tokio::test]
async fn what_prints_or_runs_for_ever_is_stopped_at_its_limit() {
    let error = with_nix("while :; do echo too much >&2; done", &cell()).await;
    assert!(matches!(error, EvaluateError::OutputLimit { mib: 1 }), "{error:?}");
    let mut short = cell();
    short.limits.time_ms = 1_000;
    let error = with_nix("exec sleep 1000", &short).await;
    assert!(matches!(error, EvaluateError::TimeLimit { seconds: 1 }), "{error:?}");
}

#[tokio::test]
async fn an_error_too_long_with_its_frames_is_told_without_them() {
    let line = r#"@nix {"action":"msg","level":0,"msg":"x","raw_msg":"stack overflow"}"#;
    let script = format!(
        r#"case "$*" in
          *"describe = false"*)
            echo '{{"provides":true,"missing":[],"vms":[{{"output":"microvms","name":"web"}}]}}'; exit 0 ;;
          *--show-trace*) head -c 1100000 /dev/zero | tr '\\0' x >&2 ;;
          *) echo '{line}' >&2 ;;
        esac
        exit 1"#
    );
    let mut wide = cell();
    wide.limits.stderr_max = 4 << 20;
    let error = with_nix(&script, &wide).await;
    assert_eq!(error.to_string(), "evaluation failed: microvms.web: stack overflow");
}

#[tokio::test]
async fn vms_are_asked_for_by_name_only_where_the_configurations_cannot_be_listed() {
    let dir = tempfile::tempdir().unwrap();
    let line = r#"@nix {"action":"msg","level":0,"msg":"x","raw_msg":"cannot build during evaluation"}"#;
    for (listing, names) in [
        (format!("echo '{line}' >&2; exit 1"), Some(vec!["web".to_owned()])),
        (r#"echo '["alpha"]'"#.to_owned(), None),
    ] {
        let script = format!(
            r#"case "$*" in
              *"describe = false"*)
                echo '{{"provides":true,"missing":[],"vms":[{{"output":"microvms","name":"web"}}]}}' ;;
              *) {listing} ;;
            esac"#
        );
        let (nix, cell, source) = (program(&dir, &script), cell(), source());
        assert_eq!(Evaluation::new(&nix, &cell, &source).without_configurations().await, names);
    }
}
