//! Error reporting for broken flakes and builds.

use blixard_core::ports::nix::{BuildError, EvaluateError, LockedSource, NixStore as _, Selection};

use super::fixture::{NixFixture, silent};

/// Message and position of a failed evaluation.
async fn failure(fixture: &NixFixture, source: &LockedSource, selection: Selection) -> String {
    match fixture.evaluate(source, selection).await {
        Err(EvaluateError::Failed { message, position: Some(at), .. }) => {
            format!("{message}\nat {}:{}", at.file, at.line)
        }
        other => format!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn each_failing_vm_reports_its_own_error() {
    let fixture = NixFixture::new();
    let source = fixture.flake(
        r#"{
          a-fine = runner "fine";
          b-throws = import ./sub/bad.nix make;
          c-missing = self.nonesuch;
          d-none = 5;
          e-aborts = abort "on purpose";
        }"#,
    );
    insta::assert_snapshot!(failure(&fixture, &source, Selection::All).await, @"
    microvms.b-throws: memory must be positive
    microvms.c-missing: attribute 'nonesuch' missing
    microvms.d-none: not a runner; if it is a NixOS module, write `microvms = blixard.lib.mkMicrovms { inherit nixpkgs; } { d-none = …; };`
    microvms.e-aborts: evaluation aborted with the following error message: 'on purpose'
    at sub/bad.nix:2
    ");
    let named = Selection::Named(vec!["e-aborts".to_owned(), "a-fine".to_owned()]);
    insta::assert_snapshot!(failure(&fixture, &source, named).await, @"
    microvms.e-aborts: evaluation aborted with the following error message: 'on purpose'
    at flake.nix:19
    ");
    let fine = Selection::Named(vec!["a-fine".to_owned()]);
    assert_eq!(fixture.evaluate(&source, fine).await.unwrap().len(), 1);
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn unreadable_flake_error_names_no_vm() {
    let fixture = NixFixture::new();
    let source = fixture.raw_flake("{ microvms = { a = ; }; }");
    insta::assert_snapshot!(failure(&fixture, &source, Selection::All).await, @"
    syntax error, unexpected ';'
    at flake.nix:14
    ");
    let source = fixture.raw_flake("{ microvms = throw \"not today\"; }");
    insta::assert_snapshot!(failure(&fixture, &source, Selection::All).await, @"
    not today
    at flake.nix:14
    ");
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn source_with_wrong_hash_is_rejected() {
    let fixture = NixFixture::new();
    let other = fixture.flake("{ }");
    let source = LockedSource { nar_hash: other.nar_hash, ..fixture.flake(r#"{ web = runner "web"; }"#) };
    let error = fixture.evaluate(&source, Selection::All).await.unwrap_err();
    assert!(error.to_string().contains("hash mismatch"), "{error}");
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn failed_build_reports_log_tail_and_others_continue() {
    let fixture = NixFixture::new();
    let source = fixture.flake(
        r#"rec {
          a-needs = make "needs" "cat ${b-fails}; echo > $out";
          b-fails = make "fails" "i=0; while [ $i -lt 40 ]; do echo line $i; i=$((i+1)); done; exit 3";
          c-fine = runner "fine";
        }"#,
    );
    let vms = fixture.evaluate(&source, Selection::All).await.unwrap();
    let drvs = vms.iter().map(|vm| vm.drv.clone()).collect();
    let Err(BuildError::Failed { drv, message, log_tail }) = fixture.nix.build(drvs, silent()).await else {
        panic!("expected a build failure");
    };
    assert_eq!(drv, vms[1].drv.to_string());
    assert!(message.contains("failed with exit code 3"), "{message}");
    assert_eq!(log_tail.len(), 25);
    assert_eq!(log_tail.last().map(String::as_str), Some("line 39"));
    let outs = vms.iter().map(|vm| vm.out.clone()).collect();
    assert_eq!(fixture.nix.missing(outs).await.unwrap(), [vms[0].out.clone(), vms[1].out.clone()]);
}
