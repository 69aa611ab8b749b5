//! Chooses the account that a VM runs under: the one in its spec, or a dedicated one.
//!
//! A spec may name only accounts that this host allows. Otherwise anyone who can deploy could become root here.

use blixard_core::fencing::assignment::RunIntent;
use blixard_model::definition::Account;
use blixard_model::{VmId, chain};

use super::HostFailure;
use crate::Host;

/// The spec names an account that is not in `host.accounts`.
#[derive(Debug, thiserror::Error)]
#[error(
    "this host does not allow the account {user}:{group} for VMs: remove `account` from the spec, or \
     add {{ user = \"{user}\", group = \"{group}\" }} to `accounts` under [host] in the host's \
     blixardd.toml"
)]
struct NotAllowed {
    user: String,
    group: String,
}

/// Returns the VM's run instructions with the Unix account that it runs as filled in.
pub(crate) async fn prepare(host: &Host, vm: &VmId, run: &RunIntent) -> Result<RunIntent, HostFailure> {
    if let Some(named) = &run.spec.account {
        check(named, &host.named_accounts)?;
        return Ok(run.clone());
    }
    Ok(run.under(host.accounts.open(vm.clone()).await?))
}

fn check(named: &Account, allowed: &[Account]) -> Result<(), NotAllowed> {
    let Account { user, group } = named.clone();
    if allowed.contains(named) { Ok(()) } else { Err(NotAllowed { user, group }) }
}

/// Removes the VM's dedicated account. If that fails, the leftover user record is harmless and disappears at the next
/// boot.
pub(crate) async fn release(host: &Host, vm: &VmId) {
    if let Err(error) = host.accounts.close(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "cannot remove the account of a stopped VM");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_account_is_rejected_with_hint() {
        let account = |user: &str, group: &str| Account { user: user.to_owned(), group: group.to_owned() };
        let allowed = [account("microvm", "kvm")];
        assert!(check(&account("microvm", "kvm"), &allowed).is_ok());
        // The group must match too, because it grants privileges.
        for (user, group) in [("root", "root"), ("microvm", "disk"), ("microvm", "root")] {
            let refused = check(&account(user, group), &allowed).unwrap_err().to_string();
            let hint = format!("add {{ user = \"{user}\", group = \"{group}\" }} to `accounts`");
            assert!(refused.contains(&hint), "{refused}");
        }
    }
}
