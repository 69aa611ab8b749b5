//! Tests of paths, redirects and sign-ins, from the command to the proxy's configuration.

use super::*;
use crate::network::haproxy::{CONFIG_FILE, ProxyConfig, ProxyHost, ProxySettings};

const AUTH: &str = r#"{"auth": {"vm": "default/sso", "path": "/"}}"#;

fn with(mut command: Command, http: &str) -> Command {
    let Command::Deploy(deploy) = &mut command else { unreachable!() };
    let settings = deploy.rollout.data.settings.entry(deploy.vms[0].vm.clone()).or_default();
    settings.http.insert("http".to_owned(), serde_json::from_str(http).unwrap());
    command
}

fn file(net: &Tracked, prefix: &str) -> String {
    let settings = ProxySettings::default();
    let host = ProxyHost { program: "", certificates: &[].into(), has_ipv6: false, settings };
    ProxyConfig::of(&net.copy, host).files.into_iter().find(|(name, _)| name.starts_with(prefix)).unwrap().1
}

#[test]
fn paths_of_a_domain_belong_to_one_tenant() {
    let mut net = Tracked::created_at(StateMachineVersion::V11);
    net.ok(with(claim("api", &["a.test", "*.b.test"]), r#"{"paths": ["/api"], "redirectFrom": ["w.test"]}"#));
    for (name, domain, http, owner) in [
        ("web", "a.test", r#"{"paths": ["/api/"]}"#, "VM default/api"),
        ("web", "w.test", "{}", "VM default/api"),
        ("shop/web", "a.test", "{}", "another tenant"),
        ("shop/web", "x.b.test", r#"{"paths": ["/shop"]}"#, "another tenant"),
        ("shop/web", "c.test", r#"{"redirectFrom": ["a.test"]}"#, "another tenant"),
    ] {
        assert!(net.refused(with(claim(name, &[domain]), http)).ends_with(owner), "{domain} {http}");
    }
    net.ok(claim("web", &["a.test"]));
    assert!(file(&net, "paths").starts_with("@a.test/api/ default:api:http\n@a.test/ default:web:http\n"));
    assert_eq!(net.copy.host_name(&vm("api"), 80), Some(&domain("a.test")));
}

#[test]
fn sign_in_closes_the_other_ways_at_once() {
    let mut net = Tracked::created_at(StateMachineVersion::V11);
    let mut published = listening("http", 80);
    published.ports.values_mut().for_each(|port| port.publish = Some(8080));
    net.ok(add("web", published));
    net.start("web", 1, 1);
    net.ok(with(claim("web", &["a.test"]), AUTH));
    let entry = &net.copy.vms[&vm("web")];
    assert!(entry.closed && entry.published.is_empty() && net.copy.sites[&domain("a.test")].port.is_empty());
    let config = file(&net, CONFIG_FILE);
    assert!(config.contains("return status 503") && !config.contains("lua.ask"));
    net.ok(claim("web", &["a.test"]));
    assert!(!net.copy.vms[&vm("web")].closed);
}

#[test]
fn sign_in_serves_only_the_tenants_that_it_admits() {
    let mut net = Tracked::created_at(StateMachineVersion::V11);
    net.ok(claim("sso", &["sso.test"]));
    for (name, domain, servers) in [("shop/web", "a.test", 1), ("web", "b.test", 2)] {
        net.ok(with(claim(name, &[domain]), AUTH));
        assert_eq!(file(&net, CONFIG_FILE).matches("server sso ").count(), servers);
    }
}
