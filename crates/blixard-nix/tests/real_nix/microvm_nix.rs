//! The selection of microvm.nix guests, with attribute sets in place of NixOS configurations.

use std::assert_matches;

use blixard_core::ports::nix::{EvaluateError, FlakeEvaluator as _, LockedSource, NixProgress, Selection};

use super::fixture::{NixFixture, recording_sink};

/// A flake with these outputs, which can use `guest NAME OPTIONS` and `host GUESTS`.
fn flake(fixture: &NixFixture, outputs: &str) -> LockedSource {
    fixture.raw_flake(&format!(
        r#"let
          guest = name: options: {{ config.microvm = {{
            declaredRunner = runner name; hypervisor = "qemu"; vcpu = 1; mem = 128; kernelParams = [ ];
            interfaces = [ ]; volumes = [ ]; shares = [ ]; devices = [ ];
          }} // options; }};
          host = guests: {{ config.microvm.vms = builtins.mapAttrs (_: config: {{ inherit config; }}) guests; }};
        in {outputs}"#
    ))
}

fn named(names: &[&str]) -> Selection {
    Selection::Named(names.iter().map(ToString::to_string).collect())
}

fn configurations(names: &[&str]) -> Selection {
    Selection::Configurations(names.iter().map(ToString::to_string).collect())
}

/// The attributes of the selected VMs and Nix's messages.
async fn evaluate(
    fixture: &NixFixture,
    source: &LockedSource,
    selection: Selection,
) -> (Vec<String>, Vec<String>) {
    let (sink, events) = recording_sink();
    let vms = fixture.nix.evaluate(source.clone(), selection, sink).await.unwrap().vms;
    let text = |event: &NixProgress| match event {
        NixProgress::Message { text } => text.strip_prefix("trace: ").map(str::to_owned),
        _ => None,
    };
    let messages = events.lock().iter().filter_map(text).collect();
    (vms.into_iter().map(|vm| vm.attribute).collect(), messages)
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn configuration_is_selected_by_either_name() {
    let fixture = NixFixture::new();
    let both = ["x86_64", "x86-64"];
    for listed in both {
        let outputs = format!(
            r#"{{ nixosConfigurations.x86_64 = guest "a" {{ }}; blixard.microvmNix = [ "{listed}" ]; }}"#
        );
        let source = flake(&fixture, &outputs);
        for selection in [Selection::All, named(&both), configurations(&both)] {
            assert_eq!(evaluate(&fixture, &source, selection).await.0, ["x86_64"]);
        }
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn configuration_does_not_take_the_vm_name_of_another() {
    let fixture = NixFixture::new();
    let source =
        flake(&fixture, r#"{ nixosConfigurations = { a_b = guest "a" { }; a-b = guest "b" { }; }; }"#);
    assert_eq!(evaluate(&fixture, &source, configurations(&["a-b"])).await.0, ["a-b"]);
    let error = fixture.evaluate(&source, configurations(&["a_b"])).await.unwrap_err().to_string();
    assert!(error.contains("a_b: its VM name a-b is also that of nixosConfigurations.a-b"), "{error}");
}

/// Each guest keeps a large list, and the limit leaves room for only a few of them.
#[tokio::test]
#[ignore = "needs a test host"]
async fn guests_of_a_host_are_split_to_fit_the_memory_limit() {
    let fixture = NixFixture::with(|options| options.evaluation.memory_max = 512 << 20);
    let outputs = r#"{ nixosConfigurations.server = host (builtins.listToAttrs (builtins.genList (n: rec {
        name = "g${toString n}";
        value = guest name (rec { kept = builtins.genList (x: x) 1500000; mem = builtins.length kept; });
      }) 10)); blixard.microvmNix = [ "server" ]; }"#;
    let source = flake(&fixture, outputs);
    for selection in [Selection::All, configurations(&["server"])] {
        assert_eq!(evaluate(&fixture, &source, selection).await.0.len(), 10);
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn error_names_the_guest_of_a_host() {
    let fixture = NixFixture::new();
    let outputs = r#"{ nixosConfigurations.server = host { a = guest "a" { }; b = guest "b" { mem = throw "no"; }; }; }"#;
    let error = fixture.evaluate(&flake(&fixture, outputs), configurations(&["server"])).await.unwrap_err();
    assert_eq!(error.to_string(), "evaluation failed: nixosConfigurations.server: microvm.vms.b: no");
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn missing_vm_error_lists_existing_guests() {
    let fixture = NixFixture::new();
    let outputs = r#"{ nixosConfigurations = {
        broken = throw "no"; db = guest "db" { }; laptop.config = { }; web = guest "web" { };
      }; }"#;
    let source = flake(&fixture, outputs);
    let [db, web] = ["nixosConfigurations.db", "nixosConfigurations.web"];
    let all_error = fixture.evaluate(&source, Selection::All).await.unwrap_err();
    assert_matches!(&all_error, EvaluateError::NoMicrovms { existing } if *existing == [db, web]);
    let named_error = fixture.evaluate(&source, named(&["web"])).await.unwrap_err();
    assert_matches!(&named_error, EvaluateError::NoSuchVm { existing, .. } if *existing == [web, db]);
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn unsafe_firecracker_defaults_cause_warnings() {
    let fixture = NixFixture::new();
    let outputs = r#"let
        unsafe = { hypervisor = "firecracker"; volumes = [ { image = "a.img"; size = 1; } ]; };
      in { nixosConfigurations = {
        unsafe = guest "unsafe" unsafe;
        safe = guest "safe" (unsafe // {
          kernelParams = [ "i8042.nopnp=0" ];
          firecracker.extraConfig.drives = [ { is_read_only = true; } { cache_type = "Writeback"; } ];
        });
      }; }"#;
    let (_, messages) =
        evaluate(&fixture, &flake(&fixture, outputs), configurations(&["safe", "unsafe"])).await;
    let [flush, shutdown] = messages.as_slice() else { panic!("{messages:?}") };
    assert!(flush.starts_with("warning: unsafe: ") && flush.contains("`fsync`"), "{flush}");
    assert!(shutdown.starts_with("warning: unsafe: ") && shutdown.contains("i8042.nopnp=0"), "{shutdown}");
}
