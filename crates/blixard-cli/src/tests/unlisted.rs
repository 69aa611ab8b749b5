//! `blixard deploy`: VMs that were removed from the flake.

use blixard_api::v1::deploy_event::{Accepted, Event, Finished, Planned, Unlisted};
use blixard_api::v1::{DeployEvent, UnlistedVm};

use super::deploy::deploy;
use super::nix::FakeNix;

fn unlisted(removed: bool, detail: &str) -> Event {
    let vm = UnlistedVm {
        vm: "default/old".to_owned(),
        removed,
        detail: detail.to_owned(),
        kept: false,
        deferred: false,
    };
    Event::Unlisted(Unlisted { vms: vec![vm] })
}

async fn output(first: Event, unlisted: Event, words: &str) -> String {
    let events = [first, unlisted, Event::Finished(Finished { good: true })];
    let events = events.map(|event| Ok(DeployEvent { event: Some(event) })).into();
    let ran = deploy(events, &FakeNix::new(), words).await.to_string();
    ran.replace("--- stderr\nlocking .\n", "")
}

#[tokio::test]
async fn deploy_lists_vms_removed_from_flake() {
    let accepted =
        || Event::Accepted(Accepted { deployment_id: "0f".repeat(16), vms: Vec::new(), number: 0 });
    insta::assert_snapshot!(output(accepted(), unlisted(false, ""), "").await, @"
    VM default/old: removed from the flake, kept; use `blixard deploy --prune` to delete it
    0 VMs are up to date
    took …
    --- exit 0
    ");
    insta::assert_snapshot!(output(accepted(), unlisted(true, ""), "--prune").await, @"
    VM default/old: removed from the flake, pruned; its volumes are kept
    0 VMs are up to date
    took …
    --- exit 0
    ");
    insta::assert_snapshot!(output(accepted(), unlisted(false, "its host\nmay write"), "--prune").await, @"
    VM default/old: removed from the flake, cannot be pruned: its host may write
    0 VMs are up to date
    took …
    error: could not prune 1 VM
      default/old: removed from the flake, cannot be pruned: its host may write
    --- exit 8
    ");
}

#[tokio::test]
async fn dry_run_lists_vms_removed_from_flake() {
    let planned = || Event::Planned(Planned::default());
    insta::assert_snapshot!(output(planned(), unlisted(false, ""), "--dry-run").await, @"
    default/old: removed from the flake, kept; use `blixard deploy --prune` to delete it
    --- exit 0
    ");
    insta::assert_snapshot!(output(planned(), unlisted(true, ""), "--dry-run --prune -o json").await, @r#"
    {
      "vms": [],
      "unlisted": [
        {
          "vm": "default/old",
          "removed": true,
          "detail": null,
          "kept": false
        }
      ]
    }
    --- exit 0
    "#);
}

#[tokio::test]
async fn prune_requires_whole_flake() {
    insta::assert_snapshot!(deploy(Vec::new(), &FakeNix::new(), ".#hello --prune").await, @"
    --- stderr
    error: --prune requires the whole flake, but only some of its VMs were selected
    hint: remove `#NAME` from the flake reference
    --- exit 6
    ");
}

#[tokio::test]
async fn kept_configuration_is_not_failure() {
    let accepted = Event::Accepted(Accepted { deployment_id: "0f".repeat(16), vms: Vec::new(), number: 0 });
    let detail = "still a configuration of the flake".to_owned();
    let vm = UnlistedVm { vm: "default/old".to_owned(), removed: false, detail, kept: true, deferred: false };
    insta::assert_snapshot!(output(accepted, Event::Unlisted(Unlisted { vms: vec![vm] }), "--prune").await, @"
    VM default/old: not pruned: still a configuration of the flake
    0 VMs are up to date
    took …
    --- exit 0
    ");
}
