//! The table that limits a hypervisor in the host's network namespace, which opens the connections of a `user` interface.
//!
//! It knows the hypervisor by its cgroup, and checks only the connections that it opens, so forwarded ports keep working. The table
//! also has the rules for the guest's own taps.

use blixard_model::definition::Egress;
use blixard_model::{Definition, Sha256Hash, Subnet, VmId};
use data_encoding::HEXLOWER;

use super::kept_table::KeptTable;
use super::plan::{LINK_PREFIX, TUNNEL_LINK};
use super::table::list;
use super::{has_tap, own_taps, refusals};

/// The priorities that carry a decision to the hook that knows the packet's interface. The cluster's range can change while the
/// VM runs, so the table does not name it.
const AWAY_FROM_VMS: &str = "\"213:214\"";
const ONLY_TO_VMS: &str = "\"213:215\"";
/// Like [`AWAY_FROM_VMS`], and the host's table refuses the packet if it goes to a node. The packets of own taps get it too.
pub(super) const AWAY_FROM_NODES: &str = "\"213:216\"";

pub fn table_name(vm: &VmId) -> String {
    format!("blixard_vm_{:.24}", HEXLOWER.encode(&Sha256Hash::of(vm.to_string().as_bytes()).0))
}

/// `None` if the VM needs no limit beside that of the cluster network. `cgroup` is that of its run unit.
pub(crate) fn table(vm: &VmId, spec: &Definition, cgroup: &str) -> Option<KeptTable> {
    let is_limited = !spec.egress().is_all();
    let limits_hypervisor = !has_tap(spec) && (is_limited || spec.has_user_interface());
    let limits_taps = is_limited && spec.own_taps().next().is_some();
    if spec.isolated || !limits_hypervisor && !limits_taps {
        return None;
    }
    let mut parts = vec![refusals::declaration(refusals::SHOWN_SECONDS)];
    let mut link_parts = Vec::new();
    if limits_hypervisor {
        parts.extend(hypervisor_chains(spec, cgroup));
    }
    if limits_taps {
        parts.extend(own_taps::parts(spec));
        link_parts = own_taps::link_parts(spec);
    }
    Some(KeptTable::new(&table_name(vm), &parts).with_link_chains(&link_parts))
}

fn hypervisor_chains(spec: &Definition, cgroup: &str) -> Vec<String> {
    let level = cgroup.split('/').count();
    let on_links =
        |verdict: &str| format!("oifname \"{LINK_PREFIX}*\" {verdict}; oifname \"{TUNNEL_LINK}\" {verdict};");
    vec![
        format!("chain outbound {{ {} }}", outbound(spec)),
        format!("chain of_hypervisor {{ socket cgroupv2 level {level} \"{cgroup}\" jump outbound; }}"),
        // A UDP flow outlives the restart that brings a new limit.
        "chain output { type filter hook output priority -10; ct state new goto of_hypervisor; \
         meta l4proto udp ct state established ct direction original goto of_hypervisor; }"
            .to_owned(),
        format!("chain away_from_vms {{ meta priority set none; {} }}", on_links("drop")),
        format!("chain only_to_vms {{ meta priority set none; {} drop; }}", on_links("accept")),
        format!(
            "chain routed {{ type filter hook postrouting priority 0; \
             meta priority {AWAY_FROM_VMS} goto away_from_vms; meta priority {AWAY_FROM_NODES} goto away_from_vms; \
             meta priority {ONLY_TO_VMS} goto only_to_vms; }}"
        ),
    ]
}

/// A connection to a published port has destination NAT.
fn outbound(spec: &Definition) -> String {
    let egress = spec.egress();
    if egress.is_all() {
        return format!("ct status dnat accept; meta priority set {AWAY_FROM_VMS};");
    }
    let allowed = spec.network.iter().flat_map(|network| &network.allow_to);
    // Only a single address opens a node.
    let (single, ranges): (Vec<_>, Vec<_>) = allowed.partition(|subnet| subnet.is_single());
    let accept = |subnets: Vec<&Subnet>| {
        subnets.iter().map(|subnet| format!("ip daddr {subnet} accept; ")).collect::<Vec<_>>().concat()
    };
    let (name_servers, public) = if egress == Egress::Internet {
        // The hypervisor asks the host's name server, which may be anywhere.
        (
            "meta l4proto { tcp, udp } th dport 53 accept; ",
            format!("ip daddr != {{ {} }} accept; ", list(Egress::PRIVATE)),
        )
    } else {
        ("", String::new())
    };
    format!(
        "ct status dnat meta priority set {ONLY_TO_VMS} accept; meta priority set {AWAY_FROM_VMS}; {name_servers}{}\
         fib daddr type local {record}; fib daddr type local reject; meta priority set {AWAY_FROM_NODES}; {}{public}{record}; reject;",
        accept(single),
        accept(ranges),
        record = refusals::RECORD,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules(keys: &Value) -> Option<String> {
        let mut spec = json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "identity": {} });
        spec.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        table(&"web".parse().unwrap(), &blixard_model::legacy::read(&spec).unwrap(), "a.slice/b.service")
            .map(|table| table.body)
    }

    #[test]
    fn only_a_hypervisor_in_the_hosts_namespace_is_limited() {
        let user = json!([{ "kind": "user", "id": "u", "mac": "02:00:00:00:00:01" }]);
        assert_eq!([rules(&json!({})), rules(&json!({ "interfaces": user, "network": {} }))], [None, None]);
        let stored = rules(&json!({ "interfaces": user })).unwrap();
        assert!(stored.contains("level 2 \"a.slice/b.service\"") && !stored.contains("reject"), "{stored}");
    }

    #[test]
    fn own_tap_is_limited_beside_the_cluster_network() {
        let tap = json!([{ "kind": "tap", "id": "vm-web", "mac": "02:00:00:00:00:01" }]);
        assert_eq!(rules(&json!({ "interfaces": tap, "network": {} })), None);
        let limited = rules(&json!({ "interfaces": tap, "network": { "egress": "internet" } })).unwrap();
        assert!(limited.contains("device \"vm-web\"") && !limited.contains("cgroupv2"), "{limited}");
    }

    #[test]
    fn range_does_not_open_the_host() {
        let network = json!({ "mode": "none", "egress": "none", "allowTo": ["127.0.0.1", "192.168.0.0/16"] });
        let rules = rules(&json!({ "network": network })).unwrap();
        let (before, after) = rules.split_once("fib daddr type local reject").unwrap();
        assert!(
            before.contains("127.0.0.1") && after.contains("192.168.0.0/16") && !rules.contains("dport 53"),
            "{rules}"
        );
    }
}
