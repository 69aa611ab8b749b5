//! Flakes that try to escape their restrictions.

use blixard_core::ports::nix::{NixStore as _, ProgramError, Selection};
use serde_json::json;

use super::fixture::{NixFixture, silent};

#[tokio::test]
#[ignore = "needs a test host"]
async fn attribute_names_are_never_evaluated_as_code() {
    let fixture = NixFixture::new();
    let names = [
        "",
        "1",
        "__toString",
        "a b",
        "a.b",
        "outPath",
        "drvPath",
        "x\"; y",
        "${throw \"no\"}",
        "$${a}",
        "\\",
        "\\\"",
        "line\nline",
        "cr\r\nlf",
        "tab\t",
        "''${x}''",
        "ä",
        "null ]",
        "#",
    ];
    let definitions: Vec<String> = names
        .iter()
        .map(|name| format!("{{ name = builtins.fromJSON ''{}''; value = runner \"web\"; }}", in_json(name)))
        .collect();
    let source = fixture.flake(&format!("builtins.listToAttrs [ {} ]", definitions.join(" ")));
    let mut expected: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    expected.sort();
    for selection in [Selection::All, Selection::Named(expected.clone())] {
        let vms = fixture.evaluate(&source, selection).await.unwrap();
        let found: Vec<String> = vms.into_iter().map(|vm| vm.attribute).collect();
        assert_eq!(found, expected);
    }
}

/// Encodes a name as a JSON string that is safe inside a Nix `''` string.
fn in_json(name: &str) -> String {
    let units: Vec<String> = name.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect();
    format!("\"{}\"", units.concat())
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn invalid_name_is_reported_as_missing() {
    let fixture = NixFixture::new();
    let source = fixture.flake(r#"{ web = runner "web"; }"#);
    for name in ["a\0b", "\" ]", "${web}"] {
        let error = fixture.evaluate(&source, Selection::Named(vec![name.to_owned()])).await.unwrap_err();
        assert_eq!(error.to_string(), format!("the flake has no output `microvms.{name}`"));
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn runner_must_be_output_of_its_derivation() {
    let fixture = NixFixture::new();
    for claim in ["outPath = (runner \"other\").outPath", "drvPath = (runner \"other\").drvPath"] {
        let source = fixture.flake(&format!("{{ web = runner \"web\" // {{ {claim}; }}; }}"));
        let error = fixture.evaluate(&source, Selection::All).await.unwrap_err();
        assert!(error.to_string().contains("is not an output of"), "{claim}: {error}");
    }
    let source = fixture.flake("{ web = runner \"web\" // { outPath = /etc; }; }");
    fixture.evaluate(&source, Selection::All).await.unwrap_err();
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn import_from_derivation_can_be_forbidden() {
    let fixture = NixFixture::with(|options| options.evaluation.allow_import_from_derivation = false);
    let source = fixture.flake(r#"{ web = import (make "code" "echo 5 > $out"); }"#);
    let error = fixture.evaluate(&source, Selection::All).await.unwrap_err();
    assert!(error.to_string().contains("allow-import-from-derivation"), "{error}");
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn evaluation_cannot_read_outside_flake() {
    let fixture = NixFixture::new();
    for (impure, seen) in [
        ("builtins.readFile \"/etc/hostname\"", None),
        ("builtins.readFile /etc/hostname", None),
        ("builtins.getEnv \"PATH\"", Some("")),
        ("toString (builtins ? currentTime)", Some("")),
    ] {
        let source = fixture.flake(&format!("{{ web = runner \"web\" // {{ blixard = {impure}; }}; }}"));
        let spec = fixture.evaluate(&source, Selection::All).await.ok().map(|vms| vms[0].spec.clone());
        assert_eq!(spec, seen.map(|text| json!(text)), "{impure}");
    }
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn program_must_be_executable_file_in_store() {
    let fixture = NixFixture::new();
    let vm = fixture
        .single_vm(
            r#"make "links" "
              mkdir -p $out/bin
              ln -s ${runner "other"}/bin/microvm-run $out/bin/inside
              ln -s /bin/sh $out/bin/outside
              ln -s loop $out/bin/loop
              ln -s nowhere $out/bin/dangling
              echo > $out/bin/plain
            ""#,
        )
        .await;
    fixture.nix.build(vec![vm.drv], silent()).await.unwrap();
    for (below, found) in [
        ("bin/inside", Ok(())),
        ("bin/outside", Err(ProgramError::Elsewhere)),
        ("bin/loop", Err(ProgramError::Missing)),
        ("bin/dangling", Err(ProgramError::Missing)),
        ("bin/plain", Err(ProgramError::NotExecutable)),
        ("bin", Err(ProgramError::NoFile)),
    ] {
        assert_eq!(fixture.nix.check_program(vm.out.clone(), below).await, found, "{below}");
    }
}
