//! Rejections of changes to the cluster: its members, network, tokens, secrets and repositories.

use blixard_core::model::rejection::{
    AccessRejection, DataRejection, GitopsRejection, IngressRejection, MembershipRejection as Membership,
    NetworkRejection, RolloutRejection, SecretRejection, TaskRejection,
};
use blixard_model::SecretId;

use super::*;

fn secret() -> SecretId {
    parse("shop/key")
}

#[test]
fn unsupported_feature_suggests_an_upgrade() {
    let rejections: [Rejection; 9] = [
        AccessRejection::Unsupported.into(),
        DataRejection::Unsupported.into(),
        GitopsRejection::Unsupported.into(),
        IngressRejection::Unsupported.into(),
        NetworkRejection::Unsupported.into(),
        RolloutRejection::Unsupported.into(),
        SecretRejection::Unsupported.into(),
        SecretRejection::RotationUnsupported.into(),
        TaskRejection::Unsupported.into(),
    ];
    for rejected in rejections {
        assert_precondition(rejected, "upgrade");
    }
}

#[test]
fn join_under_the_wrong_name_suggests_a_token_for_that_name() {
    for rejected in [
        Membership::TokenName { name: parse("n2"), allowed: parse("n3") },
        Membership::NameReserved { name: parse("n2") },
        Membership::RejoinNeedsName { name: parse("n2") },
    ] {
        assert_precondition(rejected, "`blixard cluster token create --node n2`");
    }
}

#[test]
fn misconfigured_machine_is_told_the_setting() {
    assert_precondition(Membership::FormerName { name: parse("n2") }, "set `node.name` to n2");
    assert_precondition(Membership::ServerWithoutAddress, "`cluster.advertise`");
    assert_precondition(Membership::NotCutOff { name: parse("n2") }, "start blixardd");
}

#[test]
fn removal_of_a_node_in_use_suggests_a_drain() {
    assert_precondition(Membership::HostsVms { name: parse("n2"), vms: 2 }, "`blixard node drain`");
    let has_volumes = Membership::HasVolumes { name: parse("n2"), volumes: 2 };
    assert_precondition(has_volumes, "`blixard node drain --move-volumes`");
}

#[test]
fn rename_to_a_reserved_name_is_denied() {
    let renamed = Membership::RenameReserved { from: parse("n2"), to: parse("n3") };
    assert_no_hint(&status_of(renamed), Code::PermissionDenied);
}

#[test]
fn malformed_token_is_an_invalid_argument() {
    assert_no_hint(&status_of(Membership::TokenWithoutRoles), Code::InvalidArgument);
    assert_no_hint(&status_of(AccessRejection::TokenLifetime { ttl_ms: 0 }), Code::InvalidArgument);
}

#[test]
fn join_tokens_and_api_tokens_have_different_commands() {
    let too_many = status_of(Membership::TooManyTokens);
    assert_hint(&too_many, Code::ResourceExhausted, "`blixard cluster token revoke`");
    assert_precondition(AccessRejection::TooManyTokens, "`blixard token revoke`");
    assert_hint(&status_of(AccessRejection::UnknownToken), Code::NotFound, "`blixard token list`");
}

#[test]
fn duplicate_token_or_tunnel_key_already_exists() {
    assert_no_hint(&status_of(AccessRejection::TokenKnown), Code::AlreadyExists);
    let taken = NetworkRejection::KeyTaken { node: NodeId(1), other: NodeId(2) };
    assert_no_hint(&status_of(taken), Code::AlreadyExists);
}

#[test]
fn full_address_range_suggests_a_larger_one() {
    let full = NetworkRejection::RangeFull { range: parse("10.9.9.0/24"), needed: 300 };
    assert_hint(&status_of(full), Code::ResourceExhausted, "`blixard cluster network enable --range CIDR`");
}

#[test]
fn missing_value_of_a_secret_suggests_setting_it() {
    let staged = "`blixard secret set shop/key --stage < FILE`";
    assert_precondition(SecretRejection::NotStaged { id: secret() }, staged);
    for rejected in [
        SecretRejection::NoPrevious { id: secret() },
        SecretRejection::EarlierData { vm: web(), id: secret() },
        SecretRejection::NewerThanData { vm: web(), id: secret() },
    ] {
        assert_precondition(rejected, "`blixard secret set shop/key < FILE`");
    }
}

#[test]
fn secret_in_use_names_the_setting_that_uses_it() {
    assert_precondition(SecretRejection::InPolicy { id: secret() }, "`blixard.cluster`");
    let certificate = IngressRejection::SecretInUse { secret: secret(), name: parse("shop.example") };
    assert_precondition(certificate, "`blixard.cluster.ingress.certificates`");
}

#[test]
fn full_secret_store_suggests_a_deletion() {
    let full = status_of(SecretRejection::Full { id: secret() });
    assert_hint(&full, Code::ResourceExhausted, "`blixard secret delete`");
}

#[test]
fn key_rotation_names_the_step_that_must_come_first() {
    assert_precondition(SecretRejection::ServerLeaving { name: parse("n2") }, "`blixard node remove n2`");
    assert_precondition(SecretRejection::AuthorityExposed, "`blixard cluster rotate-ca`");
    assert_precondition(Membership::RotationInProgress, "`blixard cluster rotate-ca`");
}

#[test]
fn command_that_lost_a_race_is_aborted() {
    assert_hint(&status_of(SecretRejection::KeyChanged { id: secret() }), Code::Aborted, "again");
    assert_no_hint(&status_of(GitopsRejection::Outdated { name: parse("infra") }), Code::Aborted);
    assert_no_hint(&status_of(IngressRejection::Outdated { name: parse("shop.example") }), Code::Aborted);
}

#[test]
fn unknown_repository_differs_from_a_forbidden_one() {
    let unknown = status_of(GitopsRejection::Unknown { name: parse("infra") });
    assert_hint(&unknown, Code::NotFound, "`blixard gitops list`");
    let forbidden = status_of(GitopsRejection::NotDeployer { name: parse("infra") });
    assert_hint(&forbidden, Code::PermissionDenied, "`blixard whoami`");
}
