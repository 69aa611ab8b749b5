//! Copies closures between the stores of simulated machines, if the network allows.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::closure::{ClosureFetcher, FetchError, FetchProgress, HeldClosure};
use blixard_core::ports::nix::NixStore as _;
use blixard_core::store::transfer::PeerFault;
use blixard_model::{ClosureRef, NodeId, VmId};

use super::SimMachine;
use crate::net::Net;

/// Fetches closures from other machines.
pub(crate) struct Closures {
    pub(crate) net: Net,
    pub(crate) node: NodeId,
    pub(crate) sim_machines: Arc<BTreeMap<NodeId, SimMachine>>,
}

impl Closures {
    async fn from(&self, peer: NodeId, closure: &ClosureRef) -> Result<(), PeerFault> {
        let broken = |reason: &str| PeerFault::Broken(reason.to_owned());
        let (Some(here), Some(there)) = (self.sim_machines.get(&self.node), self.sim_machines.get(&peer))
        else {
            return Err(broken("no such node"));
        };
        let reachable = || self.net.is_open(self.node, peer);
        if !reachable() {
            return Err(broken("the peer is unreachable"));
        }
        tokio::time::sleep(here.0.rng.millis(20, 400)).await;
        if !reachable() {
            return Err(broken("the peer stopped responding"));
        }
        let manifest = there.nix().closure(closure.root.clone()).await;
        let manifest = manifest.map_err(|_| broken("the peer does not have the closure"))?;
        if manifest.closure_ref().ok().as_ref() != Some(closure) {
            return Err(PeerFault::Lied("a different closure".to_owned()));
        }
        for record in manifest.records() {
            here.nix().add_record(record.clone());
        }
        Ok(())
    }
}

#[async_trait]
impl ClosureFetcher for Closures {
    async fn fetch(
        &self,
        _: VmId,
        closure: ClosureRef,
        peers: Vec<NodeId>,
        _: FetchProgress,
    ) -> Result<HeldClosure, FetchError> {
        let mut faults = Vec::new();
        for peer in peers {
            match self.from(peer, &closure).await {
                Ok(()) => return Ok(HeldClosure(Box::new(()))),
                Err(fault) => faults.push((peer, fault)),
            }
        }
        Err(if faults.is_empty() { FetchError::NoPeers } else { FetchError::Peers(faults) })
    }
}
