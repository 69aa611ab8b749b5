//! A VM's taps, and its place in the cluster network.

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::host::attach;
use blixard_core::host::unit::taps;
use blixard_core::network::has_tap;
use blixard_core::ports::units::TransientUnit;
use blixard_model::VmId;
use blixard_model::unit::RunUnitName;

use super::HostFailure;
use crate::Host;

/// Creates the VM's taps. Adds the network namespace and the commands that remove the taps to `unit`.
pub(crate) async fn prepare(
    host: &Host,
    vm: &VmId,
    run: &RunIntent,
    unit: &mut TransientUnit,
) -> Result<(), HostFailure> {
    let taps = taps(&run.spec, host.layout.bridge.as_deref());
    if !taps.is_empty() || has_tap(&run.spec) || unit.outbound_table.is_some() {
        // Wait for the systemd units of the VM's previous run, which may still remove tap devices with these names.
        host.units.stop(RunUnitName::of(vm)).await?;
    }
    unit.tap_removals = taps.iter().map(|tap| host.networks.removal(tap)).collect();
    host.networks.prepare(vm.clone(), taps).await?;
    unit.namespace = attach::namespace(vm, &run.spec, run.network, host.network.lan(), &host.layout)
        .map_err(HostFailure::of_policy)?;
    Ok(())
}

/// Waits until the host's rules cover the VM.
pub(crate) async fn await_rules(host: &Host, vm: &VmId, run: &RunIntent) -> Result<(), HostFailure> {
    Ok(host.network.await_rules(vm, &run.spec, run.network).await?)
}

/// Removes the VM's taps.
pub(crate) async fn release(host: &Host, vm: &VmId) -> Result<(), HostFailure> {
    Ok(host.networks.remove(vm.clone()).await?)
}
