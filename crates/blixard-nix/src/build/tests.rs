use blixard_core::ports::nix::{BuildError, NixProgress};

use super::{failure, settings};
use crate::cli::BuildLimits;
use crate::internal_json::Interpreter;
use crate::testing::{error_line, nix_log};

fn reported(lines: &str) -> String {
    match failure(&nix_log(lines)) {
        Some(BuildError::Failed { drv, message, log_tail }) => {
            format!("{drv}\n{message}\n{} lines of log", log_tail.len())
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn first_failed_derivation_is_reported_with_log() {
    insta::assert_snapshot!(reported(include_str!("../internal_json/recorded/2.26.3/build-failed.log")), @"
    /nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv
    builder for '/nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv' failed with exit code 3
    25 lines of log
    ");
    insta::assert_snapshot!(reported(include_str!("../internal_json/recorded/2.34.8/build-failed.log")), @"
    /nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv
    Cannot build '/nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-fails.drv'.
    Reason: builder failed with exit code 3.
    25 lines of log
    ");
}

#[test]
fn error_without_derivation_is_not_build_failure() {
    assert_eq!(reported(r#"@nix {"action":"msg","level":0,"msg":"","raw_msg":"no space left"}"#), "None");
}

#[test]
fn build_timeout_is_reported_as_time_limit() {
    let drv = "/nix/store/bc3w768mm73xr0lpwb2846wnsk7l0h2p-hangs.drv";
    for ending in ["", " of silence"] {
        let message = format!("building of '{drv}' timed out after 5 seconds{ending}");
        let nix_log = nix_log(&error_line(&message));
        let Some(BuildError::TimeLimit { drv: reported, message: words }) = failure(&nix_log) else {
            panic!("{:?}", failure(&nix_log));
        };
        assert_eq!((reported.as_deref(), words), (Some(drv), message));
    }
    let nameless = r#"@nix {"action":"msg","level":0,"msg":"","raw_msg":"timed out after 5 seconds"}"#;
    assert_eq!(reported(nameless), r#"Some(TimeLimit { drv: None, message: "timed out after 5 seconds" })"#);
}

#[test]
fn only_configured_limits_become_options() {
    let limits = BuildLimits { timeout_s: 7, max_silent_s: 5, ..BuildLimits::default() };
    assert_eq!(settings(&limits), ["--timeout", "7", "--max-silent-time", "5"]);
    let more = BuildLimits { max_jobs: Some(4), cores: Some(2), ..limits };
    assert_eq!(settings(&more)[4..], ["--max-jobs", "4", "--cores", "2"]);
}

/// Returns the error for the recorded failure, with `line` inserted `before_end` lines before the end of its log.
fn with_line(line: &str, before_end: usize) -> String {
    let recorded = include_str!("../internal_json/recorded/2.26.3/build-failed.log");
    let printed = |record: &&str| record.contains(r#""id":343597383686,"type":101"#);
    let after = recorded.lines().rev().filter(printed).nth(before_end).unwrap();
    let added = format!(r#"@nix {{"action":"result","fields":["{line}"],"id":343597383686,"type":101}}"#);
    reported(&recorded.replace(after, &format!("{after}\n{added}")))
}

#[test]
fn enospc_near_end_of_log_is_no_space() {
    for before_end in [0, 4] {
        let reported = with_line("cp: No space left on device", before_end);
        assert!(reported.starts_with("Some(NoSpace") && reported.contains("cp: No space"), "{reported}");
    }
}

#[test]
fn enospc_earlier_in_log_is_ordinary_failure() {
    let reported = with_line("test passed: No space left on device", 5);
    assert!(reported.contains("failed with exit code 3"), "{reported}");
}

/// Checks that only `log_tail` contains the log, because the daemon appends it and a `nix log` hint to the message.
fn assert_log_tail_is_reported_once(recorded: &str) {
    let mut nix_log = Interpreter::default();
    let progress = recorded.lines().filter_map(|line| nix_log.line(line.as_bytes()));
    // Build logs are printed only with `--print-build-logs`.
    let printed: Vec<_> = progress.filter(|event| !matches!(event, NixProgress::BuildLog { .. })).collect();
    let error = failure(&nix_log).unwrap();
    let BuildError::Failed { log_tail, .. } = &error else { panic!("{error:?}") };
    let (last, output) = (log_tail.last().unwrap(), format!("{printed:?}\n{error}\n{}", log_tail.join("\n")));
    assert_eq!(output.matches(last.as_str()).count(), 1, "{output}");
    assert!(!output.contains("nix log"), "{output}");
}

#[test]
fn log_tail_is_reported_once() {
    assert_log_tail_is_reported_once(include_str!("../internal_json/recorded/2.26.3/build-failed.log"));
    assert_log_tail_is_reported_once(include_str!("../internal_json/recorded/2.34.8/build-failed.log"));
}

#[test]
fn log_tail_quoted_by_nix_is_removed_from_message() {
    let recorded = include_str!("../internal_json/recorded/2.26.3/build-failed.log");
    let end = r#"failed with exit code 3"}"#;
    assert!(recorded.contains(end));
    for heading in ["last", "Last"] {
        let quoted = format!(
            r#"failed with exit code 3;\n{heading} 1 log lines:\n> line 39\nFor full logs, run:\n  nix log x"}}"#
        );
        assert_log_tail_is_reported_once(&recorded.replace(end, &quoted));
    }
}
