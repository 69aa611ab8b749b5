//! Tests of the list of groups, and of the search for labels, ports and domains.

use blixard_api::v1::{GroupSummary, SearchGroupsRequest};
use blixard_model::VmId;

use super::*;

/// `shop/web` has the replicas 2, 9 and 10, of which the last is unhealthy. `blog/app` has one replica.
fn replicated() -> Inputs {
    let bench = two_tenants();
    let replicas = ["blog/app-0", "shop/web-2", "shop/web-9", "shop/web-10"];
    for (name, (host, report)) in
        replicas.into_iter().zip([(2, healthy()), (2, healthy()), (3, healthy()), (3, unhealthy("timeout"))])
    {
        run(&bench, name, host, report);
    }
    let mut inputs = Inputs::of(&bench);
    for name in replicas {
        let vm = inputs.state.vms.get_mut(&name.parse::<VmId>().unwrap()).unwrap();
        vm.rollout.group = Some(name.rsplit_once('-').unwrap().0.parse().unwrap());
    }
    let routes = serde_json::json!({ "http": { "domains": ["shop.example.org"] } });
    inputs.state.ingress.routes.insert("shop/web".parse().unwrap(), serde_json::from_value(routes).unwrap());
    inputs
}

fn found(inputs: &Inputs, search: &str, group: &str) -> Vec<GroupSummary> {
    let request =
        SearchGroupsRequest { search: search.to_owned(), group: group.to_owned(), ..Default::default() };
    super::super::groups::search(&inputs.view(), &request).unwrap().groups
}

#[tokio::test]
async fn group_counts_healthy_replicas_on_live_hosts() {
    let mut inputs = replicated();
    let counts = |inputs: &Inputs| {
        let line = |group: &GroupSummary| {
            format!("{} {}/{} {:?}", group.group, group.healthy, group.replicas, group.urls)
        };
        found(inputs, "", "").iter().map(line).collect::<Vec<_>>()
    };
    assert_eq!(counts(&inputs), [r#"shop/web 2/3 ["http://shop.example.org"]"#, "blog/app 1/1 []"]);
    let replicas = found(&inputs, "", "shop/web").remove(0).vms.into_iter().map(|vm| vm.vm);
    assert_eq!(replicas.collect::<Vec<_>>(), ["shop/web-2", "shop/web-9", "shop/web-10"]);
    inputs.observed.silent.insert(NodeId(2));
    inputs.caller = shop_viewer();
    assert_eq!(counts(&inputs), [r#"shop/web 1/3 ["http://shop.example.org"]"#]);
    assert_eq!(found(&inputs, "", "blog/app"), []);
}

#[tokio::test]
async fn searches_match_labels_ports_and_domains() {
    let mut inputs = replicated();
    assert_eq!(inputs.search("Shop.Example", "").unwrap(), ["shop/web-10", "shop/web-2", "shop/web-9"]);
    assert_eq!(found(&inputs, "example.org", "").len(), 1);
    assert!(
        inputs.search("app=api", "").unwrap().is_empty() && inputs.search("8080", "").unwrap().is_empty()
    );
    // All VMs share one spec.
    for (digest, mut spec) in (*inputs.state.specs).clone() {
        spec.labels.insert("app".to_owned(), "api".to_owned());
        spec.ports =
            serde_json::from_value(serde_json::json!({ "http": { "port": 8080, "publish": 443 } })).unwrap();
        inputs.state.specs.insert(digest, &spec);
    }
    for (search, vms) in [("app=api", 6), ("app=db", 0), ("8080", 6), ("443", 6), ("808", 0)] {
        assert_eq!(inputs.search(search, "").unwrap().len(), vms, "{search}");
        assert_eq!(
            (found(&inputs, search, "").is_empty(), inputs.overview(search).is_empty()),
            (vms == 0, vms == 0)
        );
    }
}
