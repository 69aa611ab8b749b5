use std::collections::BTreeMap;

use blixard_core::ports::sandbox::{Limits, Network};

use super::*;
use crate::systemd::settings::tests::text;

fn program() -> SandboxedProgram {
    SandboxedProgram {
        purpose: "evaluate",
        argv: vec!["/usr/bin/nix".to_owned(), "a $b %c".to_owned()],
        environment: BTreeMap::from([("HOME".to_owned(), "/tmp/home".to_owned())]),
        files: BTreeMap::new(),
        groups: vec![991],
        network: Network::None,
        access: blixard_core::ports::sandbox::Access::default(),
        limits: Limits {
            time_ms: 60_000,
            memory_max: 512 << 20,
            tasks_max: 64,
            stdout_max: 1000,
            stderr_max: 1000,
        },
    }
}

#[test]
fn unit_results_map_to_exits_and_limits() {
    let cases = [
        ("success", 0, "Exited(0)"),
        ("exit-code", 1, "Exited(1)"),
        ("signal", 6, "Killed(6)"),
        ("core-dump", 11, "Killed(11)"),
        ("timeout", 9, "the sandboxed program was stopped: the program ran longer than 60 s"),
        ("oom-kill", 9, "the sandboxed program was stopped: the program needed more than 512 MiB of memory"),
        ("exit-code", 203, "cannot start the sandboxed program: /usr/bin/nix cannot be executed"),
        (
            "exit-code",
            226,
            "cannot start the sandboxed program: systemd could not prepare /usr/bin/nix: exit status 226, see systemd.exec(5)",
        ),
        ("resources", 0, "cannot start the sandboxed program: its unit ended with `resources`"),
    ];
    for (result, status, expected) in cases {
        let end = Outcome { result: result.to_owned(), status }.end(&program());
        assert_eq!(end.map_or_else(|error| error.to_string(), |end| format!("{end:?}")), expected);
    }
}

fn written(program: &SandboxedProgram, options: &SandboxOptions) -> String {
    written_with(program, options, MemoryController::Missing)
}

fn written_with(program: &SandboxedProgram, options: &SandboxOptions, memory: MemoryController) -> String {
    let (_streams, ends) = streams::pipes(&program.access).unwrap();
    let mut settings = properties::properties("blixard-confined-x.service", program, options, memory, ends);
    settings.retain(|(name, _)| !name.ends_with("FileDescriptor"));
    text(&settings)
}

#[tokio::test]
async fn sandbox_unit_properties_match_snapshot() {
    let options = SandboxOptions { user: None, hidden: vec!["/var/lib/blixard".into()] };
    insta::assert_snapshot!(written(&program(), &options));
}

#[tokio::test]
async fn network_and_user_options_are_applied() {
    let options = SandboxOptions { user: Some("evaluator".to_owned()), hidden: Vec::new() };
    let all = written(&SandboxedProgram { network: Network::Host, ..program() }, &options);
    assert!(!all.contains("PrivateNetwork"), "{all}");
    assert!(all.contains("AF_INET6"), "{all}");
    assert!(all.contains("User = \"evaluator\""), "{all}");
    assert!(!all.contains("DynamicUser"), "{all}");
}

#[tokio::test]
async fn files_are_passed_as_credentials() {
    let files = BTreeMap::from([("SECRET".to_owned(), "/run/secrets/nix".into())]);
    let all = written(&SandboxedProgram { files, ..program() }, &SandboxOptions::default());
    assert!(all.contains(r#"LoadCredential = [("SECRET", "/run/secrets/nix")]"#), "{all}");
    let variable = r#""SECRET=/run/credentials/blixard-confined-x.service/SECRET""#;
    assert!(all.contains(variable), "{all}");
}

#[tokio::test]
async fn memory_controller_replaces_the_data_limit() {
    let all = written_with(&program(), &SandboxOptions::default(), MemoryController::Available);
    assert!(all.contains("MemoryMax = uint64 536870912"), "{all}");
    assert!(!all.contains("LimitDATA"), "{all}");
}
