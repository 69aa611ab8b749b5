//! Placement helpers for [`crate::runners`].

use crate::host::Host;
pub(super) use crate::runners::{Runner, deploy, write};
use crate::scenario::cluster::await_ready;
use crate::scenario::guest::Guest;

/// Spec attributes for one local volume.
pub(super) const LOCAL_VOLUME: &str = r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 1; } ];"#;
/// Spec attributes for a VM that is replaced while it may still run on a partitioned host.
pub(super) const REPLACE: &str = r#"placement.onPartition = "replace";"#;

/// Like [`deploy`], while all of `hosts` except `target` are cordoned.
pub(super) fn deploy_on(
    caller: &Host,
    hosts: &[Host],
    target: &Host,
    runners: &[Runner<'_>],
) -> anyhow::Result<()> {
    let set_others = |verb| {
        let mut others = hosts.iter().filter(|host| host.name() != target.name());
        others.try_for_each(|host| caller.run_ok(&["blixard", "node", verb, host.name()]).map(drop))
    };
    await_ready(caller, target)?;
    set_others("cordon")?;
    deploy(caller, runners)?;
    set_others("uncordon")
}

/// Whether a running VM is outside the slice that is killed when its host's lease expires.
pub(super) fn is_unfenced(host: &Host, name: &'static str) -> anyhow::Result<bool> {
    let guest = Guest { host, name };
    anyhow::ensure!(guest.main_pid()?.is_some(), "{name} does not run on {}", host.name());
    Ok(guest.property("Slice")?.starts_with("blixardkeep-"))
}
