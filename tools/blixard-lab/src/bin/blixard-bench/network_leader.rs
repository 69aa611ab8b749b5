//! The leader of a simulated cluster whose VMs use the cluster network.
//!
//! It prints `listening`, and `ready` once all VMs are healthy. For each line on standard input it then moves one VM,
//! and prints that VM's name once it is healthy on another host.

use std::time::Duration;

use anyhow::{Context as _, bail};
use blixard_core::model::command::{Command, NetworkCommand, PlacementCommand};
use blixard_core::model::{ClusterState, Run};
use blixard_core::network::map::MapVm;
use blixard_model::definition::{Identity, Network};
use blixard_model::network::TUNNEL_PORT;
use blixard_model::{Definition, NodeId, VmId};
use blixard_server::Server;
use tokio::time::timeout;

use crate::idle::{self, Cluster, FIRST_HOST, propose, until};

const SETUP_TIMEOUT: Duration = Duration::from_mins(3);
const MOVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn run(cluster: Cluster) -> anyhow::Result<()> {
    idle::lead(&cluster, async |server| {
        println!("listening");
        timeout(SETUP_TIMEOUT, populate(server, &cluster))
            .await
            .context("the VMs did not become healthy")??;
        println!("ready");
        let vms: Vec<VmId> = server.state.read(|state| state.vms.keys().cloned().collect());
        for vm in vms {
            if !crate::next_request().await? {
                break;
            }
            timeout(MOVE_TIMEOUT, move_vm(server, &vm))
                .await
                .with_context(|| format!("{vm} did not move"))??;
            println!("{vm}");
        }
        Ok(())
    })
    .await
}

async fn populate(server: &Server, cluster: &Cluster) -> anyhow::Result<()> {
    for number in FIRST_HOST..FIRST_HOST + cluster.hosts {
        // Any 42 digits followed by `A=` are the base64 of 32 bytes.
        let (node, key) = (NodeId(number), format!("{number:042}A="));
        propose(server, Command::Network(NetworkCommand::AnnounceTunnel { node, key, port: TUNNEL_PORT }))
            .await?;
    }
    idle::await_hosts(server, cluster.hosts).await;
    let (identity, network) = (Some(Identity::default()), Some(Network::default()));
    idle::deploy(server, cluster.vms, &Definition { identity, network, ..Definition::minimal(1, 256) })
        .await?;
    until(server, |state| state.vms.keys().all(|vm| healthy_on(state, vm).is_some())).await;
    Ok(())
}

async fn move_vm(server: &Server, vm: &VmId) -> anyhow::Result<()> {
    let run = server.state.read(|state| state.vms.get(vm).map(|vm| vm.run.clone()));
    let Some(Run::Placed { node, epoch, .. }) = run else { bail!("{vm} is not placed") };
    let rebalance = PlacementCommand::Rebalance { moves: vec![(vm.clone(), epoch)], max_parallel: 1 };
    propose(server, Command::Placement(rebalance)).await?;
    // The rebalance would wait until the destination has prefetched the closure, which simulated hosts never do.
    propose(server, Command::MoveVm { vm: vm.clone(), epoch }).await?;
    until(server, |state| healthy_on(state, vm).is_some_and(|host| host != node)).await;
    Ok(())
}

fn healthy_on(state: &ClusterState, vm: &VmId) -> Option<NodeId> {
    MapVm::of(state, vm).filter(|vm| vm.healthy)?.node
}
