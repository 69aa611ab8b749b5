//! Finds the paths of the files that remain after a VM is deleted.
//!
//! `host.state_dir` is a local setting and not part of the cluster state, so each host is queried.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_api::v1::StateDirRequest;
use blixard_core::model::{ClusterState, Files};
use blixard_model::{NodeId, VmId};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::VmApi;

const STATE_DIR_TIMEOUT: Duration = Duration::from_secs(2);

/// The hosts that keep a deleted VM's files: its last host and the hosts of its volumes. Empty if its files are deleted
/// too.
pub(super) fn hosts(state: &ClusterState, vm: &VmId, files: Files) -> BTreeSet<NodeId> {
    if files != Files::Keep {
        return BTreeSet::new();
    }
    let last_host = state.vms.get(vm).and_then(|vm| vm.last_host);
    let volume_hosts = state.images_of(vm).filter_map(|(_, image)| image.stored_on());
    volume_hosts.chain(last_host).collect()
}

impl VmApi {
    /// The VM's state directory by node name. Hosts that fail or time out are omitted.
    pub(super) async fn state_dirs(&self, vm: &VmId, hosts: BTreeSet<NodeId>) -> BTreeMap<String, String> {
        let queries = hosts.into_iter().map(|host| async move {
            let limit = self.server.peers.timeout(STATE_DIR_TIMEOUT);
            let path = timeout(limit, self.state_dir_on(host, vm)).await.ok()??;
            Some((self.server.state.read(|state| state.name_of(host)), path))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    async fn state_dir_on(&self, host: NodeId, vm: &VmId) -> Option<String> {
        let mut client = self.hosts.of(host).await.ok()?;
        let response = client.state_dir(StateDirRequest { vm: vm.to_string() }).await.ok()?;
        Some(response.into_inner().path)
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_hosts::TestHosts;
    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HOST, OPEN};

    #[tokio::test]
    async fn last_host_reports_its_state_dir() {
        let bench = Bench::elected(None);
        let vm = bench.deployed_on(OPEN);
        let api = TestHosts::default().with(OPEN, &[]).await.api(&bench);
        let hosts_for = |files| bench.server.state.read(|state| hosts(state, &vm, files));
        let expected = BTreeMap::from([("n2".to_owned(), "/srv/vms/default/web".to_owned())]);
        assert_eq!(api.state_dirs(&vm, hosts_for(Files::Keep)).await, expected);
        assert!(hosts_for(Files::Discard).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_hosts_share_one_timeout() {
        let bench = Bench::elected(None);
        let api = TestHosts::default().api(&bench);
        let started = tokio::time::Instant::now();
        let dirs = api.state_dirs(&"web".parse().unwrap(), [NodeId(OPEN), NodeId(HOST)].into()).await;
        assert_eq!((dirs.len(), started.elapsed()), (0, STATE_DIR_TIMEOUT));
    }
}
