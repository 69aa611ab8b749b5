use super::*;
use crate::network::map::Published;
use crate::network::plan::example_with_replicas;
use crate::network::sites::MapSite;

const ID: Sha256Hash = Sha256Hash([1; 32]);

/// The group `shop/web` with a public name that has a certificate, and a private wildcard on another port.
fn map() -> NetworkMap {
    let mut map = example_with_replicas();
    for vm in map.vms.values_mut().filter(|vm| vm.group.is_some()) {
        vm.served = [("http".to_owned(), 80), ("admin".to_owned(), 81)].into();
    }
    let name: Domain = "shop.test".parse().unwrap();
    let certificate = Some((name.clone(), ID));
    let public = MapSite {
        workload: "shop/web".parse().unwrap(),
        port: "http".into(),
        position: 0,
        clients: [].into(),
        certificate,
        passes_challenges: false,
        routes: Vec::new(),
    };
    let clients = ["192.168.0.0/16".parse().unwrap()].into();
    let private = MapSite { port: "admin".into(), clients, certificate: None, ..public.clone() };
    map.sites = [(name, public), ("*.shop.test".parse().unwrap(), private)].into();
    map
}

fn config(map: &NetworkMap) -> ProxyConfig {
    ProxyConfig::of(
        map,
        ProxyHost {
            program: "",
            certificates: &map.certificates(),
            has_ipv6: false,
            settings: ProxySettings::default(),
        },
    )
}

fn file<'a>(config: &'a ProxyConfig, prefix: &str) -> &'a str {
    config.files.iter().find(|(name, _)| name.starts_with(prefix)).unwrap().1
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
    let (before, mut changed) = (config(&map()), map());
    changed.vms.get_mut(&"shop/web-1".parse().unwrap()).unwrap().healthy = false;
    let after = config(&changed);
    assert_eq!(after.fingerprint, before.fingerprint);
    assert!(
        !after.servers["shop:web:http/web-1"]
            && file(&after, CONFIG_FILE).contains("10.213.0.11:80 disabled\n")
    );
    changed
        .sites
        .values_mut()
        .flat_map(|site| &mut site.certificate)
        .for_each(|(_, id)| *id = Sha256Hash([2; 32]));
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
