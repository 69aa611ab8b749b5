use std::assert_matches;
use std::path::Path;

use blixard_core::deploy::batches::BatchSizer;
use blixard_core::ports::nix::{EvaluateError, FlakeOutput, NixCommandError, Selection};
use blixard_core::ports::sandbox::LimitReached;

use super::expression::Wanted;
use super::outcome::{Culprit, Search, failed};
use super::process::command_error;
use super::{Evaluation, FlakeCall, Process, Trace, printed, silent};
use crate::cache::Verdicts;
use crate::command::SandboxProfile;
use crate::query::StoreQueries;
use crate::testing::{error_line, install, locked_source, nix_log, profile};

const VM: &str = r#""output":"microvms","name":"web","system":"x86_64-linux","spec":null"#;
const DRV: &str = "/nix/store/6fvigk1lfrkq0yn3v9063brlvscc31k6-web.drv";
const OUT: &str = "/nix/store/m3k2prd15qqhazcwmjg9gwk0cq3lyj42-web";

fn source() -> FlakeCall {
    let source = locked_source();
    let (limits, builds, caches) = Default::default();
    FlakeCall { source, lock_hash: None, stand_in: None, inputs: Vec::new(), limits, builds, caches }
}

fn evaluation<'a>(nix: &'a Path, profile: &'a SandboxProfile, call: &'a FlakeCall) -> Evaluation<'a> {
    Evaluation {
        process: Process { nix, profile, call },
        queries: StoreQueries::new(nix),
        cache: None,
        verdicts: Box::leak(Box::<Verdicts>::default()),
        sizer: BatchSizer::new(1, profile.limits.time_ms).into(),
        partial: &drop,
        result_bytes: 0.into(),
    }
}

fn wanted(name: &str) -> Wanted {
    Wanted { output: None, name: name.to_owned(), guest: None }
}

fn reported(attribute: &str, lines: &str) -> String {
    let nix_log = nix_log(lines);
    let culprit = Culprit::new(Some(wanted(attribute).attribute()), &nix_log, &source());
    match failed(Search { culprits: culprit.into_iter().collect(), unchecked: 0 }, &nix_log) {
        EvaluateError::Failed { message, position: Some(at), .. } => {
            format!("{message}\nat {}:{}:{}", at.file, at.line, at.column)
        }
        other => format!("{other:?}"),
    }
}

fn read(drv: &str, out: &str) -> String {
    match printed::described(&format!(r#"{{{VM},"drv":{drv},"out":{out}}}"#)) {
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
fn command_is_pure_and_ignores_flake_config() {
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
fn adapter_reaches_the_evaluation_and_invalidates_cached_results() {
    let mut call = source();
    let plain = super::fingerprint(&call.limits);
    call.limits.adapter = Some("{ } # a comment".to_owned());
    assert!(call.describing(&[]).contains("adapter = (\n{ } # a comment\n);"));
    assert_ne!(super::fingerprint(&call.limits), plain);
}

#[test]
fn attributes_of_self_are_data_and_never_code() {
    let mut call = source();
    call.source.subdir = "${abort 1}\"".to_owned();
    let command = format!("{:?}", call.command(Path::new("nix"), "f", Trace::Short));
    assert!(command.contains(r#"\\${abort 1}\\\\\\\""#), "{command}");
}

#[test]
fn names_are_quoted_as_nix_strings() {
    let plain = Wanted { output: Some(FlakeOutput::Configurations), name: "\" ]".to_owned(), guest: None };
    let apply = source().describing(&[wanted("a b"), plain]);
    let asked = r#"[ { output = null; name = "a b"; } { output = "nixosConfigurations"; name = "\" ]"; } ]"#;
    assert!(apply.ends_with(&format!("; describe = true; ask = {asked}; }}")), "{apply}");
}

#[test]
fn attribute_paths_are_quoted_when_needed() {
    assert_eq!(wanted("web-1").attribute(), "microvms.web-1");
    assert_eq!(wanted("1").attribute(), r#"microvms."1""#);
    assert_eq!(wanted("a.b").attribute(), r#"microvms."a.b""#);
    assert_eq!(wanted("").attribute(), r#"microvms."""#);
    let plain = Wanted { output: Some(FlakeOutput::Configurations), name: "web".to_owned(), guest: None };
    assert_eq!(plain.attribute(), "nixosConfigurations.web");
}

#[test]
fn failure_reports_innermost_position_in_user_tree() {
    for lines in [
        include_str!("../internal_json/recorded/2.26.3/throw.log"),
        include_str!("../internal_json/recorded/2.34.8/throw.log"),
    ] {
        insta::allow_duplicates! {
            insta::assert_snapshot!(reported("throws", lines), @"
            microvms.throws: memory must be positive
            at sub/bad.nix:2:3
            ");
        }
    }
    insta::assert_snapshot!(reported("web", include_str!("../internal_json/recorded/2.34.8/missing-attribute.log")), @"
    microvms.web: attribute 'nonesuch' missing
    at flake.nix:15:24
    ");
}

#[test]
fn position_outside_user_tree_is_fallback() {
    insta::assert_snapshot!(reported("web", include_str!("../internal_json/recorded/2.34.8/syntax-error.log")), @"
    microvms.web: syntax error, unexpected ';'
    at /nix/store/7m9py46ymnrd5s1cn2bhyg0008k4bpz1-source/flake.nix:1:42
    ");
}

#[test]
fn missing_output_and_missing_vm_are_distinct_errors() {
    let read = |json: &str| printed::listing(json.as_bytes()).unwrap_err().to_string();
    let none = r#"{"provides":false,"missing":[],"vms":[]}"#;
    assert_eq!(read(none), "the flake has no output `microvms`");
    let missing = r#"{"provides":true,"missing":[{"output":"nixosConfigurations","name":"web"}],"vms":[]}"#;
    assert_eq!(read(missing), "the flake has no output `nixosConfigurations.web`");
}

#[test]
fn configuration_names_are_parsed() {
    let json = r#"{"provides":true,"missing":[],"configurations":["alpha","web"],"vms":[]}"#;
    let names = printed::listing(json.as_bytes()).unwrap().0.configurations.unwrap();
    assert_eq!(names, ["alpha", "web"]);
}

#[test]
fn vm_description_is_parsed() {
    let vms = read(&format!("{DRV:?}"), &format!("{OUT:?}"));
    assert!(vms.contains(DRV) && vms.contains(OUT), "{vms}");
}

#[test]
fn invalid_store_path_names_vm_and_field() {
    insta::assert_snapshot!(read(r#""/etc/passwd""#, &format!("{OUT:?}")), @r#"cannot parse the evaluation result: drvPath of `microvms.web` is "/etc/passwd", not a derivation in the store"#);
    insta::assert_snapshot!(read(&format!("{OUT:?}"), &format!("{OUT:?}")), @r#"cannot parse the evaluation result: drvPath of `microvms.web` is "/nix/store/m3k2prd15qqhazcwmjg9gwk0cq3lyj42-web", not a derivation in the store"#);
    insta::assert_snapshot!(read(&format!("{DRV:?}"), r#""/1rz4g4znpzjwh1xymhjpm42vipw92pr73vdgl6xs1hycac8kf2n9""#), @r#"cannot parse the evaluation result: outPath of `microvms.web` is "/1rz4g4znpzjwh1xymhjpm42vipw92pr73vdgl6xs1hycac8kf2n9", not a store path known before it is built"#);
    insta::assert_snapshot!(read(&format!("{DRV:?}"), "{}"), @"cannot parse the evaluation result: outPath of `microvms.web` is {}, not a store path known before it is built");
}

#[test]
fn limit_errors_include_their_values() {
    let reported = |limit| {
        let command = "nix eval".to_owned();
        command_error(NixCommandError::Limit { command, limit }).to_string()
    };
    assert_eq!(reported(LimitReached::Time(60_000)), "the evaluation was stopped: it took longer than 60 s");
    assert_eq!(
        reported(LimitReached::Memory(512 << 20)),
        "the evaluation was stopped: it needed more than 512 MiB of memory"
    );
    assert_eq!(
        reported(LimitReached::Output(16 << 20)),
        "the evaluation was stopped: it printed more than 16 MiB"
    );
}

/// Imitates Nix with a full heap.
const FULL: &str = "echo 'GC Warning: Out of Memory! Heap size: 9 MiB. Returning NULL!' >&2; exit 1";

/// Evaluates with a shell script in place of Nix.
async fn with_nix(script: &str, profile: &SandboxProfile) -> EvaluateError {
    let dir = tempfile::tempdir().unwrap();
    let (nix, source) = (install(dir.path(), "nix", script), source());
    evaluation(&nix, profile, &source).run(Selection::All, &silent()).await.unwrap_err()
}

#[tokio::test]
async fn full_heap_while_listing_names_no_vm() {
    let calls = tempfile::NamedTempFile::new().unwrap();
    let script = format!("echo x >> {}; {FULL}", calls.path().display());
    let error = with_nix(&script, &profile()).await;
    assert_matches!(error, EvaluateError::MemoryLimit { mib: 1024, vm: None });
    assert_eq!(std::fs::read_to_string(calls.path()).unwrap(), "x\n");
}

/// Evaluates `a` to `e` with a fake Nix, which runs the shell `cases` on the requested names. Its results are hosts
/// without guests, because VMs need real derivations. Five at once fill its heap. Returns the error, if any, and the VMs requested from each process.
async fn in_batches(jobs: usize, cases: &str) -> (Option<String>, String) {
    let dir = tempfile::tempdir().unwrap();
    let names = ["a", "b", "c", "d", "e"].map(|name| format!(r#"{{"output":"microvms","name":"{name}"}}"#));
    let script = format!(
        r#"cd {dir}; case "$*" in
          *"describe = false"*) echo '{{"provides":true,"missing":[],"vms":[{names}]}}'; exit 0 ;;
          *"describe = true"*) ;;
          *) exit 1 ;;
        esac
        asked=$(printf %s "$*" | grep -o '"microvms"; name = "[a-e]"' | cut -d '"' -f 4 | tr -d '\n')
        printf '%s ' "$asked" >> calls
        case "$asked" in abcde) {FULL} ;; {cases} esac
        hosts=$(echo "$asked" | sed 's/./{{"guests":[]}},/g; s/,$//')
        echo '{{"provides":true,"missing":[],"vms":['"$hosts"']}}'"#,
        names = names.join(","),
        dir = dir.path().display(),
    );
    let (nix, profile, source) = (install(dir.path(), "nix", &script), profile(), source());
    let evaluation =
        Evaluation { sizer: BatchSizer::new(jobs, 60_000).into(), ..evaluation(&nix, &profile, &source) };
    let error = evaluation.run(Selection::All, &silent()).await.err().map(|error| error.to_string());
    (error, std::fs::read_to_string(dir.path().join("calls")).unwrap())
}

#[tokio::test]
async fn memory_limit_splits_evaluation_into_batches() {
    assert_eq!(in_batches(1, "").await, (None, "abcde abc de ".to_owned()));
}

#[tokio::test]
async fn vm_exceeding_memory_limit_alone_is_named() {
    let (error, calls) = in_batches(1, &format!("*d*) {FULL} ;;")).await;
    assert_eq!(
        error.unwrap(),
        "the evaluation of microvms.d was stopped: it needed more than 1024 MiB of memory"
    );
    assert_eq!(calls, "abcde abc de d ");
}

#[tokio::test]
async fn slow_batch_does_not_hold_up_the_others() {
    let cases = "abc) mkfifo gate; read line < gate ;; de) mkfifo gate; echo > gate ;;";
    let (error, calls) = in_batches(2, cases).await;
    assert_eq!((error, calls.split_whitespace().count()), (None, 2), "{calls}");
}

#[tokio::test]
async fn output_limit_applies_to_all_batches_together() {
    let (error, calls) = in_batches(1, "*) printf '%600000s' '' ;;").await;
    assert_eq!(error.unwrap(), "the evaluation was stopped: it printed more than 1 MiB");
    assert_eq!(calls, "abcde abc de ");
}

#[tokio::test]
async fn errors_of_later_batches_are_reported_too() {
    let cases =
        r#"*c* | e) echo '@nix {"action":"msg","level":0,"msg":"x","raw_msg":"typo"}' >&2; exit 1 ;;"#;
    let error = in_batches(1, cases).await.0.unwrap();
    assert!(
        error.contains("microvms.c") && error.contains("microvms.e") && !error.contains("microvms.d"),
        "{error}"
    );
}

#[tokio::test]
async fn joint_error_is_reported_when_search_times_out() {
    let dir = tempfile::tempdir().unwrap();
    let (nix, source) = (install(dir.path(), "nix", "exec sleep 1000"), source());
    let mut short = profile();
    short.limits.time_ms = 100;
    let nix_log = nix_log(&error_line("undefined variable 'pkgz'"));
    let wanted = Some(vec![wanted("a"), wanted("b")]);
    let error = evaluation(&nix, &short, &source).diagnose(wanted, &nix_log).await;
    assert_eq!(error.to_string(), "evaluation failed: undefined variable 'pkgz'");
}

#[tokio::test]
async fn endless_output_and_runtime_hit_their_limits() {
    let error = with_nix("while :; do echo too much >&2; done", &profile()).await;
    assert_matches!(error, EvaluateError::OutputLimit { mib: 1 });
    let mut short = profile();
    short.limits.time_ms = 1_000;
    let error = with_nix("exec sleep 1000", &short).await;
    assert_matches!(error, EvaluateError::TimeLimit { seconds: 1, vm: None });
}

#[tokio::test]
async fn oversized_trace_is_retried_without_trace() {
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
    let mut wide = profile();
    wide.limits.stderr_max = 4 << 20;
    let error = with_nix(&script, &wide).await;
    assert_eq!(error.to_string(), "evaluation failed: microvms.web: stack overflow");
}

#[tokio::test]
async fn vms_are_listed_although_the_configurations_cannot_be() {
    let dir = tempfile::tempdir().unwrap();
    let line = r#"@nix {"action":"msg","level":0,"msg":"x","raw_msg":"cannot build during evaluation"}"#;
    let script = format!(
        r#"case "$*" in *"withConfigurations = true"*) echo '{line}' >&2; exit 1 ;; esac
        echo '{{"provides":true,"missing":[],"vms":[{{"output":"microvms","name":"web"}}]}}'"#
    );
    let (nix, profile, source) = (install(dir.path(), "nix", &script), profile(), source());
    let (flake, vms) = evaluation(&nix, &profile, &source).select(Selection::All, &silent()).await.unwrap();
    assert_eq!((flake.configurations, vms[0].attribute()), (None, "microvms.web".to_owned()));
}

#[test]
fn stack_overflow_is_evaluation_error() {
    let stderr = nix_log("error: stack overflow (possible infinite recursion)").stderr_tail();
    assert_matches!(super::outcome::stack_overflow(&stderr), Some(EvaluateError::Failed { .. }));
    assert!(super::outcome::stack_overflow("error: cannot connect to the daemon").is_none());
}
