//! Tests of domains, certificates and outbound limits.

mod routes;

use blixard_model::definition::Egress;
use blixard_model::settings::Route;
use blixard_model::{Domain, Sha256Hash};

use super::*;
use crate::fixture::policy;
use crate::ingress::state::{Issued, OrderFailure, Origin};
use crate::model::ProxyReport;
use crate::model::command::{IngressCommand, SecretCommand};
use crate::network::names::Resolved;
use crate::time::UnixMillis;

const MINUTE: u64 = 60_000;
const DAY: u64 = 1440 * MINUTE;
const KEY: Sha256Hash = Sha256Hash([1; 32]);
const SERVER: &str = "https://ca.test/dir";

fn domain(text: &str) -> Domain {
    text.parse().unwrap()
}

fn acme(server: &str, more: &str) -> Command {
    policy(&format!(
        r#"{{"ingress": {{"acme": {{"email": "a@b.test", "acceptTerms": true, "server": "{server}"}}{more}}}}}"#
    ))
}

fn listening(name: &str, port: u16) -> Definition {
    Definition { ports: [(name.to_owned(), Port::new(port, None, Protocol::Tcp))].into(), ..networked() }
}

fn routed(mut command: Command, workload: &str, port: &str, domains: &[&str]) -> Command {
    let route = Route { domains: domains.iter().copied().map(domain).collect(), ..Route::default() };
    let Command::Deploy(deploy) = &mut command else { unreachable!() };
    deploy.rollout.routes.entry(vm(workload)).or_default().insert(port.to_owned(), route);
    command
}

fn claim(name: &str, domains: &[&str]) -> Command {
    routed(add(name, listening("http", 80)), name, "http", domains)
}

impl Tracked {
    fn with_domain() -> Self {
        let mut this = Self::created_at(StateMachineVersion::V10);
        this.ok(Command::Secret(SecretCommand::AdoptKey { fingerprint: KEY }));
        this.ok(acme(SERVER, ""));
        this.ok(claim("web", &["a.test"]));
        this
    }

    fn due(&self) -> u64 {
        let state = &self.cluster.state;
        let name = domain("a.test");
        let (_, supply) = state.ingress.policy.source_of(&name).unwrap();
        state.certificate_due(&name, supply, self.cluster.at).unwrap().0
    }

    fn begin(&self) -> Command {
        let certificate = self.cluster.state.ingress.certificates.get(&domain("a.test"));
        let attempt = certificate.map_or(0, |certificate| certificate.attempt) + 1;
        Command::Ingress(IngressCommand::Begin { name: domain("a.test"), attempt, thumbprint: Some(KEY) })
    }

    /// Makes the next attempt as soon as it is due. `Err` says whether the authority was reached.
    fn attempt(&mut self, result: Result<(), bool>) {
        let now = self.due().max(self.cluster.at.0);
        self.cluster.at = UnixMillis(now);
        self.ok(self.begin());
        let origin =
            Origin::Acme { server: SERVER.to_owned(), chain: "chain".to_owned(), key: KEY, nonce: KEY };
        let issued =
            Issued { id: KEY, not_before: UnixMillis(now), not_after: UnixMillis(now + 90 * DAY), origin };
        let result = result.map(|()| issued).map_err(|has_reached_authority| OrderFailure {
            reason: "no".into(),
            has_reached_authority,
            limited_until: None,
        });
        let attempt = self.cluster.state.ingress.certificates[&domain("a.test")].attempt;
        self.ok(Command::Ingress(IngressCommand::End { name: domain("a.test"), attempt, result }));
    }
}

fn renew() -> Command {
    Command::Ingress(IngressCommand::Renew { domain: domain("a.test") })
}

#[test]
fn attempts_from_the_future_delay_no_order() {
    let mut net = Tracked::with_domain();
    net.cluster.at = UnixMillis(30 * DAY);
    for _ in 0..4 {
        net.attempt(Err(true));
    }
    net.cluster.at = UnixMillis(DAY);
    assert!(net.due() > 30 * DAY, "an older state machine decides as it did");
    net.cluster.state.machine_version = StateMachineVersion::V12;
    assert_eq!(net.due(), 0);
    net.attempt(Err(true));
    assert!((DAY + 1..=2 * DAY).contains(&net.due()), "{}", net.due());
}

#[test]
fn domain_adds_no_generation_and_leaves_with_its_vm() {
    let mut net = Tracked::with_domain();
    net.start("web", 1, 1);
    net.ok(claim("web", &["*.c.test", "b.test", "a.test"]));
    assert_eq!((net.cluster.vm("web").generations.len(), net.copy.sites.len()), (1, 3));
    assert_eq!(net.copy.host_name(&vm("web"), 80), Some(&domain("b.test")));
    assert_eq!(net.copy.host_name(&vm("web"), 81), None);
    assert!(net.cluster.state.access.policy.is_none());
    net.ok(delete("web"));
    net.ok(report(1, "web", 1, VmReport::Stopped));
    assert!(net.copy.sites.is_empty());
}

#[test]
fn domain_has_one_owner() {
    let mut net = Tracked::with_domain();
    net.ok(claim("shop/all", &["*.shop.test"]));
    net.ok(claim("shop/one", &["one.shop.test"]));
    for (name, wanted, owner) in [
        ("wiki", "a.test", "VM default/web"),
        ("shop/wiki", "a.test", "another tenant"),
        ("wiki", "two.shop.test", "another tenant"),
        ("shop/wiki", "*.test", "another tenant"),
    ] {
        let refused = net.refused(claim(name, &[wanted]));
        assert!(refused.ends_with(&format!("it belongs to {owner}")), "{name} {wanted}");
    }
    // One deployment can hand a domain over, and a deleted VM holds none.
    let both = deploy(["web", "wiki"].map(|name| definition(name, "a", listening("http", 80))).into());
    net.ok(routed(both, "wiki", "http", &["a.test"]));
    net.start("wiki", 1, 1);
    net.ok(delete("wiki"));
    net.ok(claim("web", &["a.test"]));
    assert_eq!(net.copy.sites[&domain("a.test")].workload, vm("web"));
    let many: Vec<_> = (0..998).map(|number| format!("d{number}.test")).collect();
    let refused = net.refused(claim("many", &many.iter().map(String::as_str).collect::<Vec<_>>()));
    assert_eq!(refused, "the cluster would have 1001 domains, and the limit is 1000");
}

#[test]
fn policy_limits_only_new_domains() {
    let mut net = Tracked::with_domain();
    net.ok(policy(r#"{"tenants": {"default": {"allow": {"domains": ["*.Shop.test"]}}}}"#));
    net.ok(claim("web", &["a.test", "x.y.shop.test"]));
    assert!(net.refused(claim("web", &["myshop.test"])).contains("the policy does not allow it"));
}

#[test]
fn old_replicas_serve_while_their_vm_becomes_a_group_and_the_port_is_renamed() {
    let mut net = Tracked::with_domain();
    net.start("web", 1, 1);
    net.ok(routed(deploy_replicas("web", 2, "b", &listening("www", 80)), "web", "www", &["a.test"]));
    let served = |name| net.copy.vms[&vm(name)].served.get("www").copied();
    assert_eq!((served("web"), served("web-0"), net.is_healthy("web")), (Some(80), Some(80), true));
}

#[test]
fn ingress_takes_no_port_and_gives_none_up() {
    let mut net = Tracked::with_domain();
    net.ok(add("old", publishing(Protocol::Tcp, 80)));
    net.ok(node_report(1, NodeReport { proxy: Some(ProxyReport::default()), ..NodeReport::default() }));
    net.ok(deploy(vec![definition("old", "b", publishing(Protocol::Tcp, 80))]));
    assert!(net.refused(add("new", publishing(Protocol::Tcp, 443))).ends_with("the ingress uses it"));
    net.ok(add("new", publishing(Protocol::Udp, 443)));
    // A host gets keys only by its name, which it then cannot take by itself.
    assert!(net.copy.proxy.key_holders.is_empty());
    net.ok(acme(SERVER, r#", "nodes": ["n1"]"#));
    assert!(net.copy.proxy.key_holders.contains(&NodeId(1)));
    assert!(net.cluster.state.reserves(&"n1".parse().unwrap()));
    net.ok(lost(1));
    assert!(net.copy.proxy.hosts.is_empty());
}

#[test]
fn certificate_is_due_at_two_thirds_and_after_a_change_of_authority_or_key() {
    let mut net = Tracked::with_domain();
    net.attempt(Ok(()));
    assert_eq!((net.due(), net.copy.certificates().len()), (60 * DAY, 1));
    assert!(net.refused(net.begin()).contains("outdated"));
    net.ok(acme("https://other.test/dir", ""));
    assert_eq!((net.due(), net.copy.certificates().len()), (0, 1));
    net.ok(acme(SERVER, ""));
    net.ok(Command::Secret(SecretCommand::RotateKey { fingerprint: Sha256Hash([2; 32]) }));
    assert_eq!(net.due(), 0);
}

#[test]
fn domain_that_returns_has_its_certificate() {
    let mut net = Tracked::with_domain();
    net.attempt(Ok(()));
    net.ok(claim("web", &["b.test"]));
    net.ok(Command::Ingress(IngressCommand::Begin { name: domain("b.test"), attempt: 1, thumbprint: None }));
    net.ok(claim("web", &["a.test"]));
    assert_eq!((net.due(), net.copy.certificates().len()), (60 * DAY, 1));
}

#[test]
fn failures_stay_within_the_rate_limits() {
    let mut net = Tracked::with_domain();
    let minutes = [(); 8].map(|()| {
        net.attempt(Err(true));
        net.cluster.at.0 / MINUTE
    });
    assert_eq!(minutes, [0, 1, 5, 21, 85, 341, 1365, 2805]);
    // Requests end the pause, but not the hourly limit.
    for _ in 0..3 {
        net.ok(renew());
        net.attempt(Err(true));
    }
    assert!(net.refused(renew()).ends_with("may begin in 60 min"));
}

#[test]
fn order_of_a_dead_leader_counts_and_an_outage_does_not() {
    let mut net = Tracked::with_domain();
    net.ok(net.begin());
    assert_eq!(net.due(), MINUTE);
    (0..12).for_each(|_| net.attempt(Err(false)));
    assert_eq!(net.due() - net.cluster.at.0, 15 * MINUTE);
    let events =
        net.cluster.state.events.iter().filter(|event| format!("{event:?}").contains("CertificateFailed"));
    assert_eq!(events.count(), 1);
    for _ in 0..4 {
        net.ok(renew());
        net.attempt(Ok(()));
    }
    assert!(net.refused(renew()).ends_with("may begin in 10080 min"));
}

#[test]
fn limit_applies_before_its_generation_starts() {
    let mut net = Tracked::with_domain();
    net.start("web", 1, 1);
    let resolve = |net: &Tracked| net.copy.resolve(&vm("web"), &["example", "org"]);
    assert_eq!(resolve(&net), Resolved::Forward);
    let limited =
        |egress| Definition { network: Some(Network { egress, ..Network::default() }), ..networked() };
    net.ok(policy(r#"{"tenants": {"default": {"allow": {"egress": "none"}}}}"#));
    let refused = net.refused(add("new", limited(Some(Egress::Internet))));
    assert!(refused.contains("outbound connections to the Internet"));
    assert!(net.refused(add("new", spec(100))).contains("outbound connections"));
    net.ok(add("web", limited(Some(Egress::Internet))));
    net.ok(add("web", limited(Some(Egress::None))));
    assert_eq!(resolve(&net), Resolved::NoSuchName);
    // An older host would ignore the limit.
    assert_eq!(Feature::host_version(&limited(Some(Egress::None))), StateMachineVersion::V10);
}

#[test]
fn invalid_policy_names_its_key() {
    let acme = |keys: &str| format!(r#""acme": {{"email": "a@b.test", "acceptTerms": true{keys}}}"#);
    for (keys, expected) in [
        (r#""acme": {"email": "a@b.test"}"#.to_owned(), "acme.acceptTerms"),
        (r#""acme": {"email": "../x@b.test", "acceptTerms": true}"#.to_owned(), "acme.email"),
        (acme(r#", "server": "http://ca.test""#), "acme.server"),
        (acme(r#", "caCertificate": "/etc/ca.pem""#), "acme.caCertificate"),
        (r#""certificates": {"a.test": {"dnsProvider": "x"}}"#.to_owned(), "certificates.\"a.test\""),
        (acme("") + r#", "certificates": {"a.test": {"dnsProvider": "--x"}}"#, "certificates.\"a.test\""),
        (r#""certificates": {"a.test": {}}"#.to_owned(), "certificates.\"a.test\""),
        (r#""trustedProxies": ["lan"]"#.to_owned(), "trustedProxies[0]"),
    ] {
        let error =
            crate::access::state::Policy::parse(&format!(r#"{{"ingress": {{{keys}}}}}"#)).unwrap_err();
        assert_eq!(error.key, format!("blixard.cluster.ingress.{expected}"));
    }
}

#[test]
fn rate_limit_holds_until_the_authority_changes() {
    let mut net = Tracked::created_at(StateMachineVersion::V11);
    net.ok(acme(SERVER, ""));
    net.ok(claim("web", &["a.test"]));
    net.ok(net.begin());
    let end = net.cluster.at.0 + 2 * DAY;
    let limited_until = Some(UnixMillis(end));
    let result = Err(OrderFailure { reason: "no".into(), has_reached_authority: true, limited_until });
    net.ok(Command::Ingress(IngressCommand::End { name: domain("a.test"), attempt: 1, result }));
    assert!(net.refused(renew()).contains("limits"));
    net.ok(acme(SERVER, r#", "certificates": {"a.test": {"dnsProvider": "exec"}}"#));
    assert_eq!(net.due(), end);
    net.ok(acme("https://other.test/dir", ""));
    assert_eq!(net.due(), 0);
}
