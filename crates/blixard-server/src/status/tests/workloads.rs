//! Rejections of rollouts, tasks and domains.

use blixard_core::model::rejection::{
    IngressRejection as Ingress, RolloutRejection as Rollout, TaskRejection,
};

use super::*;

#[test]
fn invalid_order_or_replica_count_is_an_invalid_argument() {
    let after = || parse("shop/db");
    for (rejected, hint) in [
        (Rollout::Cycle { cycle: vec![web(), after(), web()] }, "`update.after`"),
        (Rollout::UnknownPrerequisite { vm: web(), after: after() }, "deploy both VMs together"),
        (Rollout::ReplicaAsPrerequisite { vm: web(), after: after() }, "name its group"),
        (Rollout::ScheduledPrerequisite { vm: web(), after: after() }, "without `schedule`"),
        (Rollout::ReplicaCount { group: web(), count: 100_000 }, "a lower number"),
    ] {
        assert_hint(&status_of(rejected), Code::InvalidArgument, hint);
    }
}

#[test]
fn unknown_deployment_or_generation_is_not_found() {
    assert_hint(&status_of(Rollout::Unknown { number: 7 }), Code::NotFound, "`blixard deployment list`");
    let unknown = Rollout::UnknownGeneration { vm: web(), generation: GenerationNumber(9) };
    assert_hint(&status_of(unknown), Code::NotFound, "`blixard vm history shop/web`");
}

#[test]
fn hint_names_the_deployment_in_the_way() {
    assert_precondition(Rollout::Paused { number: 7 }, "`blixard deployment resume 7`");
    assert_precondition(Rollout::RenameInProgress { vm: web(), number: 7 }, "`blixard deployment abort 7`");
    assert_precondition(Rollout::RolledBackMeanwhile { vm: web(), number: 7 }, "`blixard deployment show 7`");
}

#[test]
fn impossible_rollback_suggests_another_target() {
    assert_precondition(Rollout::NotSucceeded { number: 7 }, "`blixard rollback --to N`");
    assert_precondition(Rollout::OfSecrets { number: 7 }, "`blixard secret rollback`");
}

#[test]
fn scaling_a_replica_suggests_its_group() {
    let replica = Rollout::NotAGroup { vm: parse("shop/web-0"), group: Some(web()) };
    assert_precondition(replica, "name its group, shop/web");
    assert_precondition(Rollout::NotAGroup { vm: web(), group: None }, "`blixard.vm.replicas`");
}

#[test]
fn blocked_update_suggests_a_way_around() {
    let surge = Rollout::SurgeCapacity { vm: web(), memory_mib: 512, vcpus: 1 };
    assert_precondition(surge, r#"`update.strategy = "restart"`"#);
    assert_precondition(Rollout::ReplicaNameTaken { vm: web() }, "rename one of the two VMs");
    assert_precondition(Rollout::Budget { vm: web() }, "until the other replicas are healthy");
    assert_precondition(Rollout::RenamesVolume { vm: web() }, "`blixard vm delete shop/web`");
    let target = Box::new(parse("shop/db"));
    let dangling = Rollout::Dangling { vm: web(), key: "update.after".to_owned(), target };
    assert_precondition(dangling, "`update.after` of shop/web");
}

#[test]
fn task_that_cannot_run_names_the_fix() {
    assert_precondition(TaskRejection::Stopped { vm: web() }, "`blixard vm start shop/web`");
    assert_precondition(TaskRejection::NoArguments { vm: web() }, "`blixard.vm.arguments = [ ]`");
}

#[test]
fn domain_that_cannot_be_served_names_the_fix() {
    let claimed = Ingress::Claimed { vm: web(), domain: parse("shop.example"), owner: None };
    assert_precondition(claimed, "must belong to one tenant");
    assert_precondition(Ingress::NeedsNetwork { vm: web() }, "`blixard cluster network enable`");
    assert_precondition(Ingress::PortInUse { vm: web(), port: 80 }, "replace `publish` with `domains`");
    assert_hint(&status_of(Ingress::TooMany { wanted: 1001 }), Code::ResourceExhausted, "wildcard");
}

#[test]
fn renewal_suggests_acme_unless_it_is_rate_limited() {
    assert_precondition(Ingress::NotOrdered { domain: parse("shop.example") }, "ingress.acme`");
    let limited = Ingress::RateLimited { name: parse("shop.example"), minutes: 5 };
    assert_no_hint(&status_of(limited), Code::FailedPrecondition);
}
