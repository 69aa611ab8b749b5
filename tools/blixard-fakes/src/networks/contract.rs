//! The contract of [`Networks`], for both the adapter and the fake.

use anyhow::ensure;
use blixard_core::ports::taps::{NetworkError, Networks, Tap};
use blixard_model::VmId;

/// Interfaces that must exist beforehand.
#[derive(Debug, Clone)]
pub struct Fixture {
    pub bridge: String,
    /// An interface that Blixard did not create.
    pub foreign: String,
}

fn tap(id: &str, bridge: Option<&str>) -> Tap {
    Tap {
        id: id.to_owned(),
        account: None,
        multi_queue: false,
        bridge: bridge.map(str::to_owned),
        macvtap: None,
    }
}

/// Runs the contract and returns the first violation.
pub async fn keeps(networks: &dyn Networks, fixture: &Fixture) -> anyhow::Result<()> {
    let (web, db): (VmId, VmId) = ("web".parse()?, "shop/db".parse()?);
    ensure!(networks.vms().await?.is_empty(), "VMs are listed before any tap was created");
    networks.remove(web.clone()).await?;

    let taps = vec![tap("bx-web-0", Some(&fixture.bridge)), tap("bx-web-1", None)];
    networks.prepare(web.clone(), taps.clone()).await?;
    networks.prepare(web.clone(), taps).await?;
    ensure!(networks.vms().await? == [web.clone()].into(), "the taps are not attributed to their VM");

    refuses(networks, &db, &fixture.bridge, &fixture.foreign, &web).await?;
    ensure!(networks.vms().await? == [web.clone()].into(), "a rejected request changed the taps");

    networks.prepare(db.clone(), vec![tap("bx-db-0", None)]).await?;
    // A generation with different taps replaces the previous ones.
    networks.prepare(web.clone(), vec![tap("bx-web-2", None)]).await?;
    networks.prepare(db.clone(), vec![tap("bx-db-0", None), tap("bx-web-0", None)]).await?;

    networks.remove(web.clone()).await?;
    networks.remove(web).await?;
    ensure!(networks.vms().await? == [db.clone()].into(), "a removal affected another VM");
    networks.remove(db).await?;
    ensure!(networks.vms().await?.is_empty(), "taps remain after all removals");
    Ok(())
}

async fn refuses(
    networks: &dyn Networks,
    vm: &VmId,
    bridge: &str,
    foreign: &str,
    owner: &VmId,
) -> anyhow::Result<()> {
    let of = |taps: Vec<Tap>| networks.prepare(vm.clone(), taps);
    for id in [foreign, bridge] {
        let refused = of(vec![tap(id, None)]).await;
        let right = matches!(&refused, Err(NetworkError::Foreign { id: named }) if named == id);
        ensure!(right, "the foreign interface {id} was not rejected: {refused:?}");
    }
    let taken = of(vec![tap("bx-db-0", None), tap("bx-web-0", None)]).await;
    let right = matches!(&taken, Err(NetworkError::Taken { id, vm }) if id == "bx-web-0" && vm == owner);
    ensure!(right, "another VM's tap was not rejected: {taken:?}");
    for none in ["bx-no-bridge", foreign] {
        let refused = of(vec![tap("bx-db-0", Some(none))]).await;
        let right = matches!(&refused, Err(NetworkError::NoBridge { bridge }) if bridge == none);
        ensure!(right, "{none} was accepted as a bridge: {refused:?}");
    }
    Ok(())
}
