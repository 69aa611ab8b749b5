use std::assert_matches;

use super::*;

#[test]
fn vm_without_tenant_uses_default_tenant() {
    let id: VmId = "web".parse().unwrap();
    assert_eq!(id.to_string(), "default/web");
    assert_eq!("default/web".parse::<VmId>().unwrap(), id);
}

#[test]
fn names_with_special_characters_are_rejected() {
    let long = "a".repeat(64);
    let huge = "a".repeat(300);
    let bad = [
        "",
        "/",
        "..",
        ".",
        "a/b/c",
        "/a",
        "a/",
        "../a",
        "a%b",
        "%n",
        "$HOME",
        "a b",
        "a\nb",
        "a\0b",
        "-a",
        "a-",
        "A",
        "ü",
        "日本",
        "a_b",
        "a.b",
        "a@b",
        "a\\x2db",
        long.as_str(),
        huge.as_str(),
    ];
    for text in bad {
        assert!(text.parse::<VmId>().is_err(), "{text:?} was accepted");
    }
}

#[test]
fn name_errors_state_kind_and_problem() {
    let error_of = |text: &str| text.parse::<VmId>().unwrap_err().to_string();
    insta::assert_snapshot!(error_of("Web"), @r#"the VM name "Web" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit"#);
    insta::assert_snapshot!(error_of(""), @"the VM name is empty; it must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
    insta::assert_snapshot!(error_of("/web"), @"the tenant name is empty; it must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
    insta::assert_snapshot!(error_of("a/b/c"), @r#""a/b/c" is not a valid VM name: expected `name` or `tenant/name`; each name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit"#);
    insta::assert_snapshot!(error_of(&"a".repeat(64)), @"the VM name has 64 bytes, at most 63 are allowed; it must be lower-case letters, digits and `-`, beginning and ending with a letter or digit");
}

#[test]
fn overlong_unit_name_is_rejected() {
    let dashes = format!("a{}b", "-".repeat(60));
    let error = format!("{dashes}/web").parse::<VmId>().unwrap_err();
    assert_matches!(error, NameError::UnitTooLong { .. }, "{error}");
    let long = "a".repeat(63);
    assert!(format!("{long}/{long}").parse::<VmId>().is_ok());
}

#[test]
fn volume_id_round_trips() {
    let id: VolumeId = "db:data".parse().unwrap();
    assert_eq!(id.to_string(), "default/db:data");
    assert_eq!("default/db:data".parse::<VolumeId>().unwrap(), id);
    assert_eq!(serde_json::from_str::<VolumeId>(&serde_json::to_string(&id).unwrap()).unwrap(), id);
    for bad in ["", "db", ":data", "db:", "db:..", "db:a/b", "db:a:b", "shop/db/data"] {
        assert!(bad.parse::<VolumeId>().is_err(), "{bad:?}");
    }
}
