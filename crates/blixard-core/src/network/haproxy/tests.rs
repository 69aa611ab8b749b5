use blixard_model::path_set::PathSet;

use super::log::{LoggedRequest, owner};
use super::scope::{exemptions, is_total};
use super::*;
use crate::ingress::state::{Guard, GuardRule};
use crate::network::map::Published;
use crate::network::plan::{example_site, example_with_replicas};
use crate::network::sites::MapSite;
use crate::time::UnixMillis;

const ID: Sha256Hash = Sha256Hash([1; 32]);

/// The group `shop/web` with a public name that has a certificate, and a private wildcard on another port.
fn map() -> NetworkMap {
    let mut map = example_with_replicas();
    for vm in map.vms.values_mut().filter(|vm| vm.group.is_some()) {
        vm.served = [("http".to_owned(), 80), ("admin".to_owned(), 81)].into();
    }
    let name: Domain = "shop.test".parse().unwrap();
    let public = MapSite { certificate: Some((name.clone(), ID)), ..example_site() };
    let clients = ["192.168.0.0/16".parse().unwrap()].into();
    let private = MapSite { port: "admin".into(), clients, ..example_site() };
    map.sites = [(name, public), ("*.shop.test".parse().unwrap(), private)].into();
    map
}

fn config(map: &NetworkMap) -> ProxyConfig {
    let certificates = &map.certificates();
    let settings = ProxySettings::default();
    ProxyConfig::of(map, ProxyHost { program: "", certificates, has_ipv6: false, settings })
}

fn file<'a>(config: &'a ProxyConfig, prefix: &str) -> &'a str {
    config.files.iter().find(|(name, _)| name.starts_with(prefix)).unwrap().1
}

#[test]
fn name_that_needs_https_is_closed_without_a_certificate() {
    let mut map = map();
    map.sites.values_mut().for_each(|site| site.needs_https = true);
    assert_eq!(file(&config(&map), "http-"), "*.shop.test no_https\nshop.test to_https\n");
}

#[test]
fn only_a_stricter_guard_ends_open_connections() {
    let ended = |clients: &[&str]| {
        let mut changed = map();
        changed.sites.values_mut().next().unwrap().clients =
            clients.iter().map(|range| range.parse().unwrap()).collect();
        config(&changed).newly_guarded(&config(&map())).collect::<String>()
    };
    for clients in [&["192.168.0.0/16"][..], &["192.168.0.0/16", "10.0.0.0/8"], &[]] {
        assert_eq!(ended(clients), "");
    }
    assert_eq!(ended(&["192.168.1.0/24"]), "shop:web:admin");
}

#[test]
fn only_a_name_with_a_certificate_redirects() {
    let config = config(&map());
    assert_eq!(file(&config, "http-"), "*.shop.test shop:web:admin\nshop.test to_https\n");
    assert_eq!(file(&config, "https-"), "*.shop.test shop:web:admin\nshop.test shop:web:http\n");
    assert!(file(&config, "certificates-").ends_with(".pem shop.test\n"));
    let private = "backend shop:web:admin\n  acl allowed src 192.168.0.0/16\n  http-request deny unless allowed\n  \
                   server web-0 10.213.0.10:81\n";
    assert!(file(&config, CONFIG_FILE).contains(private));
    assert_eq!(parse_backend("shop:web:admin"), Some(("shop/web".parse().unwrap(), "admin")));
}

#[test]
fn health_needs_no_reload_and_a_renewal_does() {
    let before = config(&map());
    let mut changed = map();
    changed.vms.get_mut(&"shop/web-1".parse().unwrap()).unwrap().healthy = false;
    let after = config(&changed);
    assert_eq!(after.fingerprint, before.fingerprint);
    assert!(!after.servers["shop:web:http/web-1"]);
    assert!(file(&after, CONFIG_FILE).contains("10.213.0.11:80 disabled\n"));
    let certificates = changed.sites.values_mut().flat_map(|site| &mut site.certificate);
    certificates.for_each(|(_, id)| *id = Sha256Hash([2; 32]));
    assert_ne!(config(&changed).fingerprint, before.fingerprint);
}

#[test]
fn published_port_is_not_bound() {
    let mut map = map();
    let published = Published { protocol: Protocol::Tcp, publish: 443, port: 443, prefer_local: false };
    map.vms.values_mut().next().unwrap().published.push(published);
    let config = config(&map);
    assert_eq!(config.ports, [80].into());
    assert!(!file(&config, CONFIG_FILE).contains(":443") && !file(&config, "http-").contains("to_https"));
}

#[test]
fn unchecked_port_name_is_left_out() {
    let mut map = map();
    map.sites.values_mut().for_each(|site| site.port = "x\n  bind :22".to_owned());
    assert!(config(&map).files.values().all(|text| !text.contains(":22")));
}

fn logged(line: &str) -> Option<LoggedRequest> {
    let owner = owner(&"shop".parse().unwrap(), &"shop.test".parse().unwrap());
    LoggedRequest::parse(&owner, UnixMillis(7), line)
}

#[test]
fn logged_request_keeps_the_spaces_of_its_path() {
    let expected = LoggedRequest {
        at: UnixMillis(7),
        status: 200,
        duration_ms: 12,
        bytes: 345,
        cause: None,
        replica: Some("web-0".to_owned()),
        client: "192.0.2.9".to_owned(),
        method: "GET".to_owned(),
        host: "shop.test".to_owned(),
        path: "/a b".to_owned(),
    };
    assert_eq!(logged("shop@shop.test 200 12 345 -- - web-0 192.0.2.9 GET shop.test /a b"), Some(expected));
}

#[test]
fn log_lines_of_other_owners_and_incomplete_ones_are_skipped() {
    for owner in ["blog@shop.test", "shop@shop.test.example"] {
        assert_eq!(logged(&format!("{owner} 200 12 345 -- - web-0 192.0.2.9 GET shop.test /")), None);
    }
    assert_eq!(logged("shop@shop.test 200 12 345"), None);
}

#[test]
fn termination_state_gives_the_cause_of_a_failed_request() {
    for (status, fields, cause) in [
        (404, "-- - web-0", None),
        (500, "-- - web-0", Some("the guest sent this status")),
        (503, "LR sign-in <NOSRV>", Some("the sign-in is not available")),
        (-1, "CD - web-0", Some("the client has left")),
        (503, "SC - <NOSRV>", Some("no replica is healthy")),
        (503, "SC - web-0", Some("the guest refused the connection, or its TLS handshake failed")),
        (503, "sC - web-0", Some("the guest cannot be reached")),
        (504, "sH - web-0", Some("the guest took too long")),
        (200, "SD - web-0", Some("the guest closed the connection")),
        (502, "PH - web-0", Some("the response is invalid, or its headers are too large; check `speaks`")),
        (500, "RC - web-0", Some("the proxy has failed")),
    ] {
        let line = format!("shop@shop.test {status} 1 0 {fields} 192.0.2.9 GET shop.test /");
        assert_eq!(logged(&line).unwrap().cause, cause, "{line}");
    }
}

fn guard(paths: PathSet) -> Guard {
    Guard { rule: GuardRule::Clients([].into()), domains: [].into(), paths, allow_preflight: false }
}

#[test]
fn guard_of_some_domains_exempts_the_other_domains() {
    let everywhere = guard(PathSet::all());
    let domains = ["shop.test".parse().unwrap(), "*.shop.test".parse().unwrap()].into();
    let limited = Guard { domains, ..everywhere.clone() };
    assert!(is_total(&everywhere) && !is_total(&limited));
    let rules = exemptions(&limited, 3);
    assert!(rules.contains("  acl domain3 var(txn.host) -m str shop.test\n"), "{rules}");
    assert!(rules.contains("  acl domain3 var(txn.host) -m end .shop.test\n"), "{rules}");
    assert!(rules.ends_with("set-var(txn.admitted) bool(1) unless domain3\n"), "{rules}");
}

#[test]
fn guarded_prefix_is_matched_in_any_case_and_encoding() {
    let rules = exemptions(&guard(PathSet::below(["/a"])), 0);
    let last = rules.lines().last().unwrap();
    assert!(last.starts_with("  http-request unset-var(txn.admitted) if { path_reg -i "), "{rules}");
    assert!(last.contains(r"\x61|%61|%41"), "{rules}");
}

#[test]
fn preflight_is_exempt_only_if_the_guard_allows_it() {
    for allow_preflight in [false, true] {
        let rules = exemptions(&Guard { allow_preflight, ..guard(PathSet::all()) }, 0);
        assert_eq!(rules.contains("{ method OPTIONS }"), allow_preflight, "{rules}");
    }
}
