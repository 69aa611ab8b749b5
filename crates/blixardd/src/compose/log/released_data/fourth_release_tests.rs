//! Opens the data directories that release 0.3.0 wrote, at state machine version 11.
//!
//! The assertions read the state's JSON, because that is the stored form.

use serde_json::{Value, json};

use super::*;

const SERVER_DIR: &str = "release-4/server";

/// The state from the whole log, and the state from the checkpoint.
async fn states() -> [Value; 2] {
    [state_of(SERVER_DIR).await, state_of("release-4/restored").await].map(|state| json!(state))
}

fn target_spec<'a>(state: &'a Value, vm: &str) -> &'a Value {
    let record = &state["vms"][vm];
    let generation = &record["generations"][record["target"].to_string()];
    &state["specs"][generation["spec"].as_str().unwrap()]
}

/// A VM's ended operations of one kind, oldest first.
fn operations<'a>(state: &'a Value, vm: &str, kind: &str) -> Vec<&'a Value> {
    let ended = state["data"]["ended"].as_array().unwrap();
    ended.iter().filter(|operation| operation["vm"] == vm && operation["kind"].get(kind).is_some()).collect()
}

#[tokio::test]
async fn log_restores_same_state() {
    verified_state_of(SERVER_DIR).await;
}

#[tokio::test]
async fn renamed_vms_register_still_owns_its_image() {
    assert_eq!(prepare_volume(copy_of(SERVER_DIR).path()).await.unwrap(), []);
}

#[tokio::test]
async fn state_has_shares_and_absolute_image() {
    for state in states().await {
        let volumes = &state["volumes"]["default/files"];
        assert_eq!(volumes["var"]["image"], "var/");
        assert_eq!(volumes["media"]["image"], "/tank/media/");
        assert_eq!(volumes["disk"]["image"], "/tank/images/files.img");
        assert_eq!(state["data"]["settings"]["default/manual"]["disposable"], json!(["/srv/cache"]));
    }
}

#[tokio::test]
async fn state_has_backup_settings_and_pinned_backup() {
    for state in states().await {
        let settings = &state["data"]["settings"];
        assert_eq!(settings["default/files"]["startsEmpty"], true);
        assert_eq!(settings["default/db"]["verify"]["cron"], "0 0 29 2 *");
        assert_eq!(operations(&state, "default/files", "backup")[1]["kind"]["backup"]["isPinned"], true);
    }
}

#[tokio::test]
async fn state_has_routes_with_auth_and_paths() {
    for state in states().await {
        let routes = &state["ingress"]["http"]["default/wiki"];
        assert_eq!(routes["http"]["auth"]["vm"], "sso");
        assert_eq!(routes["api"], json!({ "paths": ["/api"], "speaks": "h2c" }));
    }
}

#[tokio::test]
async fn state_has_lan_and_ipv6() {
    for state in states().await {
        let labels = &target_spec(&state, "default/hub")["labels"];
        assert_eq!(*labels, json!({ "blixard/ipv6": "true", "blixard/lan.home": "auto" }));
    }
}

#[tokio::test]
async fn state_has_renamed_vm() {
    for state in states().await {
        assert_eq!(state["data"]["lineages"]["default/db"]["vms"][0]["vm"], "default/store");
        assert_eq!(state["vms"].get("default/store"), None);
    }
}

#[tokio::test]
async fn state_has_switched_and_restarted_guest() {
    let states = states().await;
    // Only the log has a running guest.
    assert_eq!(states[0]["vms"]["default/app"]["switch"], "ended");
    for state in states {
        let labels = &target_spec(&state, "default/app")["labels"];
        assert_eq!(labels["blixard/switch"], "true");
        assert_eq!(labels["blixard/boot.restarts"], "1");
    }
}

/// `apply` derives the second move's method from the text of the first move's failure.
#[tokio::test]
async fn failed_moves_fall_back_to_another_method() {
    for state in states().await {
        for (vm, reason, expected_methods) in [
            ("default/unmirrored", "the guest cannot be copied while it runs", ["restart", "offline"]),
            ("default/portable", "the target's CPU has another vendor", ["live", "restart"]),
        ] {
            let moves = operations(&state, vm, "move");
            let methods: Vec<_> =
                moves.iter().map(|operation| &operation["kind"]["move"]["method"]).collect();
            assert_eq!(methods, expected_methods);
            assert!(moves[0]["end"]["result"]["failed"].as_str().unwrap().starts_with(reason), "{moves:?}");
            assert_eq!(moves[1]["end"]["result"], "succeeded");
        }
    }
}
