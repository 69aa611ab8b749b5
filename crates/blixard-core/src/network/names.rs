//! Resolves the names of VMs for a guest.

use std::net::Ipv4Addr;

use blixard_model::VmId;
use blixard_model::definition::Egress;
use blixard_model::network::AddressRange;

use super::map::{MapVm, NetworkMap};

/// The result of looking up a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolved {
    /// The address of a VM, or those of a group's healthy replicas. Never empty.
    Addresses(Vec<Ipv4Addr>),
    /// The VM that has the address of a reverse lookup.
    Pointer(VmId),
    /// The name exists without a record: a VM or group that is not healthy, or a name with others below it (RFC 8020).
    NoAddress,
    /// The VM does not exist, or the caller may not reach it.
    NoSuchName,
    /// The name is not the cluster's.
    Forward,
}

impl NetworkMap {
    /// Resolves `NAME`, `NAME.TENANT.internal` or the reverse name of an address, given as lower-case labels.
    pub fn resolve(&self, caller: &VmId, labels: &[&str]) -> Resolved {
        // A query for a foreign name carries data out of the cluster.
        let is_closed = |vm: &MapVm| vm.limits.iter().any(|limit| limit.egress == Egress::None);
        match self.resolve_own(caller, labels) {
            Resolved::Forward if self.vms.get(caller).is_some_and(is_closed) => Resolved::NoSuchName,
            resolved => resolved,
        }
    }

    /// Resolves a full name for a program of the host, which reaches the VMs of every tenant.
    pub fn resolve_for_host(&self, labels: &[&str]) -> Resolved {
        let [.., tenant, "internal"] = labels else { return Resolved::Forward };
        let member = self.vms.keys().find(|id| id.tenant().as_str() == *tenant);
        member.map_or(Resolved::Forward, |member| self.resolve_own(member, labels))
    }

    fn resolve_own(&self, caller: &VmId, labels: &[&str]) -> Resolved {
        let caller_tenant = caller.tenant();
        let (name, tenant, unknown) = match labels {
            [octets @ .., "in-addr", "arpa"] => return self.resolve_reverse(caller, octets),
            ["internal"] => (&"internal", caller_tenant.as_str(), Resolved::NoAddress),
            [tenant, "internal"] if self.has_tenant(tenant) => return Resolved::NoAddress,
            [name] => (name, caller_tenant.as_str(), Resolved::Forward),
            // Organisations and clouds have their own names below `internal`, so only tenants' names are reserved.
            [name, tenant, "internal"] if self.has_tenant(tenant) => (name, *tenant, Resolved::NoSuchName),
            [.., tenant, "internal"] if self.has_tenant(tenant) => return Resolved::NoSuchName,
            _ => return Resolved::Forward,
        };
        let Ok(wanted) = format!("{tenant}/{name}").parse::<VmId>() else { return unknown };
        let is_reachable =
            |vm: &MapVm| tenant == caller_tenant.as_str() || vm.allow_from.contains(caller_tenant);
        let mut found =
            self.named(&wanted).chain(self.renamed(&wanted)).filter(|(_, vm)| is_reachable(vm)).peekable();
        if found.peek().is_none() {
            return unknown;
        }
        // Replicas often need each other to become healthy, so a replica's own name resolves once it has a host.
        let is_listed = |id: &VmId, vm: &MapVm| {
            vm.healthy
                || *vm.workload(id) != wanted && !vm.details.aliases.contains(&wanted) && vm.node.is_some()
        };
        let addresses: Vec<_> =
            found.filter(|(id, vm)| is_listed(id, vm)).map(|(_, vm)| vm.address).collect();
        if addresses.is_empty() { Resolved::NoAddress } else { Resolved::Addresses(addresses) }
    }

    /// Answers for the cluster's range, which no other name server knows (RFC 6303). `labels` precede `in-addr.arpa`.
    fn resolve_reverse(&self, caller: &VmId, labels: &[&str]) -> Resolved {
        let octets: Vec<u8> = labels.iter().rev().take(4).map_while(|label| label.parse().ok()).collect();
        let bits = octets.iter().zip([24, 16, 8, 0]).map(|(&octet, shift)| u32::from(octet) << shift).sum();
        let address = Ipv4Addr::from_bits(bits);
        let covers = |range: AddressRange| {
            range.contains(address) && usize::from(range.net().prefix_len()) <= octets.len() * 8
        };
        if !self.range.is_some_and(covers) {
            return Resolved::Forward;
        }
        if labels.len() > octets.len() {
            return Resolved::NoSuchName;
        }
        if octets.len() < 4 {
            return Resolved::NoAddress;
        }
        match self.vms.iter().find(|(_, vm)| vm.address == address) {
            Some((id, vm)) if vm.admits(id, caller.tenant()) => {
                Resolved::Pointer(vm.instance_of.as_ref().unwrap_or(id).clone())
            }
            _ => Resolved::NoSuchName,
        }
    }

    /// The VM with this name, and the replicas of the group with this name. Both exist while a VM becomes a group.
    fn named<'a>(&'a self, name: &'a VmId) -> impl Iterator<Item = (&'a VmId, &'a MapVm)> {
        let has_prefix = move |id: &VmId| {
            id.tenant() == name.tenant() && id.name().as_str().starts_with(name.name().as_str())
        };
        let candidates = self.vms.range(name..).take_while(move |(id, _)| has_prefix(id));
        candidates.filter(move |(id, vm)| {
            !vm.is_spare && (vm.instance_of.as_ref().unwrap_or(id) == name || vm.group.as_ref() == Some(name))
        })
    }

    /// The VMs that have this name as an alias. A VM that has the name itself hides them, unless it is the other side of
    /// their rename.
    fn renamed<'a>(&'a self, name: &'a VmId) -> impl Iterator<Item = (&'a VmId, &'a MapVm)> {
        self.vms.iter().filter(move |(id, vm)| {
            !vm.is_spare
                && (vm.details.aliases.contains(name) || vm.details.replica_aliases.contains(name))
                && self.named(name).all(|(_, holder)| holder.details.aliases.contains(vm.workload(id)))
        })
    }

    fn has_tenant(&self, tenant: &str) -> bool {
        self.vms.keys().any(|id| id.tenant().as_str() == tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{example, example_with_replicas};
    use super::*;

    fn resolve(map: &NetworkMap, caller: &str, name: &str) -> Resolved {
        map.resolve(&caller.parse().unwrap(), &name.split('.').collect::<Vec<_>>())
    }

    fn addresses(last_bytes: &[u8]) -> Resolved {
        Resolved::Addresses(last_bytes.iter().map(|&last| Ipv4Addr::new(10, 213, 0, last)).collect())
    }

    fn entry<'a>(map: &'a mut NetworkMap, id: &str) -> &'a mut MapVm {
        map.vms.get_mut(&id.parse::<VmId>().unwrap()).unwrap()
    }

    #[test]
    fn group_resolves_to_its_healthy_replicas() {
        let mut map = example_with_replicas();
        let unrelated = entry(&mut map, "shop/db").clone();
        map.vms.insert("shop/web-0a".parse().unwrap(), unrelated);
        assert_eq!(resolve(&map, "shop/db", "web"), addresses(&[10, 11, 12]));
        entry(&mut map, "shop/web-1").healthy = false;
        assert_eq!(resolve(&map, "shop/db", "web.shop.internal"), addresses(&[10, 12]));
        map.vms.values_mut().for_each(|vm| vm.healthy = false);
        assert_eq!(resolve(&map, "shop/db", "web"), Resolved::NoAddress);
    }

    #[test]
    fn replica_resolves_while_it_has_a_host() {
        let mut map = example_with_replicas();
        entry(&mut map, "shop/web-1").healthy = false;
        assert_eq!(resolve(&map, "shop/db", "web-1"), addresses(&[11]));
        entry(&mut map, "shop/web-1").node = None;
        assert_eq!(resolve(&map, "shop/db", "web-1"), Resolved::NoAddress);
    }

    #[test]
    fn other_tenant_sees_only_replicas_that_allow_it() {
        let mut map = example_with_replicas();
        assert_eq!(resolve(&map, "ops/probe", "web.shop.internal"), Resolved::NoSuchName);
        entry(&mut map, "shop/web-2").allow_from.insert("ops".parse().unwrap());
        assert_eq!(resolve(&map, "ops/probe", "web.shop.internal"), addresses(&[12]));
    }

    #[test]
    fn guest_sees_only_vms_that_it_may_reach() {
        let db = || addresses(&[3]);
        for (caller, name, expected) in [
            ("shop/web", "db", db()),
            ("shop/web", "db.shop.internal", db()),
            ("ops/probe", "db.shop.internal", db()),
            ("ops/probe", "web.shop.internal", Resolved::NoSuchName),
            ("ops/probe", "db", Resolved::Forward),
            ("shop/web", "example.org.shop.internal", Resolved::NoSuchName),
            ("shop/web", "git.corp.internal", Resolved::Forward),
        ] {
            assert_eq!(resolve(&example(), caller, name), expected, "{caller}: {name}");
        }
    }

    #[test]
    fn parents_of_cluster_names_exist() {
        for name in ["shop.internal", "internal", "0.213.10.in-addr.arpa", "213.10.in-addr.arpa"] {
            assert_eq!(resolve(&example(), "shop/web", name), Resolved::NoAddress, "{name}");
        }
        for name in ["corp.internal", "10.in-addr.arpa", "3.0.214.10.in-addr.arpa", "in-addr.arpa"] {
            assert_eq!(resolve(&example(), "shop/web", name), Resolved::Forward, "{name}");
        }
    }

    #[test]
    fn reverse_lookup_shows_only_reachable_vms() {
        let found = |labels| resolve(&example(), "ops/probe", &format!("{labels}.213.10.in-addr.arpa"));
        assert_eq!(found("3.0"), Resolved::Pointer("shop/db".parse().unwrap()));
        for labels in ["2.0", "1.0", "99.0", "x.3.0", "x.0"] {
            assert_eq!(found(labels), Resolved::NoSuchName, "{labels}");
        }
    }

    #[test]
    fn unhealthy_vm_has_no_address() {
        let mut map = example();
        map.vms.values_mut().for_each(|vm| vm.healthy = false);
        assert_eq!(resolve(&map, "shop/web", "db"), Resolved::NoAddress);
    }
}
