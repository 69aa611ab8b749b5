//! Decides whether only a promotion can advance a deployment, for `--until-promotion`.
//!
//! The status `awaiting-promotion` is not enough. It appears when the first group's canaries are healthy, while other
//! groups may still be updating, and `deployment promote` would not approve their canaries yet.

use blixard_model::rollout_wait::Wait;

/// A VM whose update has not ended.
pub(crate) struct Unfinished<'a> {
    pub(crate) vm: &'a str,
    /// Why the VM waits for its turn. `None` while it is being updated.
    pub(crate) wait: Option<&'a str>,
}

/// The number of the deployment whose promotion all these VMs wait for, directly or through `update.after`.
///
/// The API has the reasons only as text, so they are compared with the texts of [`Wait`].
pub(crate) fn awaited(vms: &[Unfinished<'_>]) -> Option<u64> {
    let mut number = None;
    for vm in vms {
        let wait = vm.wait?;
        match promotion_in(wait) {
            Some(found) => number = Some(found),
            None if follows_one_of(wait, vms) => {}
            None => return None,
        }
    }
    number
}

fn promotion_in(wait: &str) -> Option<u64> {
    let number = wait.trim_matches(|char: char| !char.is_ascii_digit()).parse().ok()?;
    (Wait::Promotion(number).to_string() == wait).then_some(number)
}

/// A prerequisite that is not in `vms` has just finished, or belongs to another deployment.
fn follows_one_of(wait: &str, vms: &[Unfinished<'_>]) -> bool {
    let workload = wait.split(' ').next().unwrap_or_default();
    let is_member = |other: &Unfinished<'_>| {
        let replica = other.vm.rsplit_once('-').filter(|(_, index)| index.parse::<u32>().is_ok());
        other.vm == workload || replica.is_some_and(|(group, _)| group == workload)
    };
    workload.parse().is_ok_and(|workload| Wait::Order(workload).to_string() == wait)
        && vms.iter().any(is_member)
}

pub(crate) fn hint(number: u64) -> String {
    format!("run `blixard deployment promote {number}` or `blixard deployment abort {number}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn awaited_by(vms: &[(&str, Option<Wait>)]) -> Option<u64> {
        let texts: Vec<_> = vms.iter().map(|(vm, wait)| (*vm, wait.as_ref().map(Wait::to_string))).collect();
        awaited(&texts.iter().map(|(vm, wait)| Unfinished { vm, wait: wait.as_deref() }).collect::<Vec<_>>())
    }

    #[test]
    fn every_other_vm_must_depend_on_the_promotion() {
        let after = |workload: &str| Some(Wait::Order(workload.parse().unwrap()));
        for (other, expected) in [
            (Some(Wait::Promotion(12)), Some(12)),
            (after("shop/web"), Some(12)),
            (after("shop/db"), None),
            (Some(Wait::Canary), None),
            (Some(Wait::Paused(12)), None),
            (None, None),
        ] {
            let vms = [("shop/web-1", Some(Wait::Promotion(12))), ("shop/api-1", other)];
            assert_eq!(awaited_by(&vms), expected, "{vms:?}");
        }
        assert_eq!(awaited_by(&[]), None);
    }
}
