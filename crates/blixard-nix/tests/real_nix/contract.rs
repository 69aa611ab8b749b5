//! The port contract, and successful evaluations and builds.

use std::assert_matches;

use blixard_core::ports::nix::{FlakeEvaluator as _, LockedSource, NixProgress, NixStore as _, Selection};
use blixard_fakes::nix::contract::{Prepared, nix_contract};
use serde_json::json;

use super::fixture::{NixFixture, recording_sink, run, silent};

const ABSENT: &str = "/nix/store/00000000000000000000000000000000-absent";

#[tokio::test]
#[ignore = "needs a test host"]
async fn real_nix_passes_contract() {
    let fixture = NixFixture::new();
    let prepared = Prepared {
        flake: fixture.flake(r#"{ beta = runner "beta"; alpha = runner "alpha"; }"#),
        bare: fixture.raw_flake("{ packages = { }; }"),
        absent: ABSENT.parse().unwrap(),
    };
    nix_contract(&fixture.nix, &prepared).await.unwrap();
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn evaluation_returns_specs_and_warnings() {
    let fixture = NixFixture::new();
    let source = fixture.flake(
        r#"{
          plain = runner "plain";
          web = builtins.warn "careful" (runner "web" // { blixard = { schema = 1; memory = 128; }; });
        }"#,
    );
    let (sink, events) = recording_sink();
    let evaluated = fixture.nix.evaluate(source, Selection::All, sink).await.unwrap();
    let specs: Vec<_> = evaluated.vms.iter().map(|vm| (vm.attribute.as_str(), vm.spec.clone())).collect();
    assert_eq!(specs, [("plain", json!(null)), ("web", json!({ "schema": 1, "memory": 128 }))]);
    let warning = NixProgress::Message { text: "evaluation warning: careful".to_owned() };
    let events = events.lock();
    assert_matches!(
        &events[..],
        [only, NixProgress::Evaluated { reused: 0, .. }] if *only == warning,
        "{events:?}"
    );
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn vms_evaluate_when_configurations_cannot_be_listed() {
    let fixture = NixFixture::new();
    for (configurations, names) in [
        (r#"{ alpha = throw "never evaluated"; }"#, Some(vec!["alpha".to_owned()])),
        ("builtins.readDir ./missing", None),
        (r#"1 + "a""#, None),
    ] {
        let outputs =
            format!(r#"{{ microvms.web = runner "web"; nixosConfigurations = {configurations}; }}"#);
        let source = fixture.raw_flake(&outputs);
        let evaluated = fixture.nix.evaluate(source, Selection::All, silent()).await.unwrap();
        assert_eq!((evaluated.vms.len(), evaluated.configurations), (1, names), "{configurations}");
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn git_metadata_reaches_flake_with_any_source_name() {
    let fixture = NixFixture::new();
    let outputs = r#"{ microvms.web = runner "web" // {
      blixard = { inherit (self) rev revCount lastModified; };
    }; }"#;
    let source = LockedSource {
        rev: Some("0123456789abcdef0123456789abcdef01234567".to_owned()),
        rev_count: Some(12),
        last_modified: Some(1_700_000_000),
        ..fixture.source("so?ur=ce+x", "deploy/my flake", outputs)
    };
    let vms = fixture.evaluate(&source, Selection::All).await.unwrap();
    let expected = json!({
        "rev": "0123456789abcdef0123456789abcdef01234567", "revCount": 12, "lastModified": 1_700_000_000,
    });
    assert_eq!(vms[0].spec, expected);
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn build_reports_progress_and_logs() {
    let fixture = NixFixture::new();
    let vm = fixture.single_vm(r#"runner "web""#).await;
    let (sink, events) = recording_sink();
    fixture.nix.build(vec![vm.drv.clone()], sink).await.unwrap();
    let events = events.lock();
    let line =
        NixProgress::BuildLog { drv: "kernel-of-web".to_owned(), line: "making the kernel".to_owned() };
    assert!(events.contains(&line), "{events:?}");
    assert!(events.contains(&NixProgress::BuildStarted { drv: vm.drv.to_string() }), "{events:?}");
    assert!(events.iter().any(|event| matches!(event, NixProgress::Builds { done: 2, .. })), "{events:?}");
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn closure_matches_nix_store_query() {
    let fixture = NixFixture::new();
    let vm = fixture.single_vm(r#"runner "web""#).await;
    fixture.nix.build(vec![vm.drv], silent()).await.unwrap();
    let manifest = fixture.nix.closure(vm.out.clone()).await.unwrap();
    let mut expected: Vec<String> =
        run("nix-store", &["--query", "--requisites", vm.out.as_str()]).lines().map(str::to_owned).collect();
    expected.sort();
    let listed: Vec<&str> = manifest.records().iter().map(|record| record.path.as_str()).collect();
    assert_eq!(listed, expected);
    for record in manifest.records() {
        let hash = run("nix-store", &["--query", "--hash", record.path.as_str()]);
        assert_eq!(hash.parse(), Ok(record.nar_hash));
        assert_eq!(
            run("nix-store", &["--query", "--size", record.path.as_str()]),
            record.nar_size.to_string()
        );
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn query_handles_more_paths_than_one_command_line() {
    let fixture = NixFixture::new();
    let absent: Vec<_> = (0..5000)
        .map(|number| format!("/nix/store/{number:032}-{}", "x".repeat(100)).parse().unwrap())
        .collect();
    let missing = fixture.nix.missing(absent.clone()).await.unwrap();
    assert_eq!(missing, absent);
}
