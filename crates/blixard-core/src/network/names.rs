//! Resolves the names of VMs for a guest.

use std::net::Ipv4Addr;

use blixard_types::VmId;

use super::map::NetworkMap;

/// The result of looking up a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resolved {
    Address(Ipv4Addr),
    /// The VM exists, but is not healthy.
    NoAddress,
    /// The VM does not exist, or the caller may not reach it.
    NoSuchName,
    /// The name is not the cluster's.
    Forward,
}

impl NetworkMap {
    /// Resolves `NAME` or `NAME.TENANT.internal`, given as lower-case labels.
    #[must_use]
    pub fn resolve(&self, caller: &VmId, labels: &[&str]) -> Resolved {
        let own = caller.tenant();
        let (name, tenant, unknown) = match labels {
            [name] => (name, own.as_str(), Resolved::Forward),
            // Organisations and clouds have their own names below `internal`, so only tenants' names are reserved.
            [name, tenant, "internal"] if self.has_tenant(tenant) => (name, *tenant, Resolved::NoSuchName),
            [.., tenant, "internal"] if self.has_tenant(tenant) => return Resolved::NoSuchName,
            _ => return Resolved::Forward,
        };
        let vm = format!("{tenant}/{name}").parse().ok().and_then(|id: VmId| self.vms.get(&id));
        match vm.filter(|vm| tenant == own.as_str() || vm.allow_from.contains(own)) {
            Some(vm) if vm.healthy => Resolved::Address(vm.address),
            Some(_) => Resolved::NoAddress,
            None => unknown,
        }
    }

    fn has_tenant(&self, tenant: &str) -> bool {
        self.vms.keys().any(|id| id.tenant().as_str() == tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::example;
    use super::*;

    fn resolve(map: &NetworkMap, caller: &str, name: &str) -> Resolved {
        map.resolve(&caller.parse().unwrap(), &name.split('.').collect::<Vec<_>>())
    }

    #[test]
    fn guest_sees_only_vms_that_it_may_reach() {
        let db = Resolved::Address(Ipv4Addr::new(10, 213, 0, 3));
        for (caller, name, expected) in [
            ("shop/web", "db", db),
            ("shop/web", "db.shop.internal", db),
            ("ops/probe", "db.shop.internal", db),
            ("ops/probe", "web.shop.internal", Resolved::NoSuchName),
            ("ops/probe", "db", Resolved::Forward),
            ("shop/web", "example.org.shop.internal", Resolved::NoSuchName),
            ("shop/web", "git.corp.internal", Resolved::Forward),
        ] {
            assert_eq!(resolve(&example(), caller, name), expected, "{caller}: {name}");
        }
    }

    #[test]
    fn unhealthy_vm_has_no_address() {
        let mut map = example();
        map.vms.values_mut().for_each(|vm| vm.healthy = false);
        assert_eq!(resolve(&map, "shop/web", "db"), Resolved::NoAddress);
    }
}
