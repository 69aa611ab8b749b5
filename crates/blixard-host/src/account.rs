//! The account that a vm is started under: the one that its spec names, or one of its own.
//!
//! Owns: that specs name only accounts that this host gives to vms. Otherwise everybody who may deploy could be root
//! here. Refuses to know: how a host finds its users.

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::ports::accounts::AccountError;
use blixard_types::spec::Account;
use blixard_types::{VmId, chain};

use crate::Host;

/// Why a vm has no account to start under.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoAccount {
    /// Its spec names one that whoever runs the host has not listed.
    #[error(
        "its spec names the account {user}:{group}, which this host does not give to vms: leave `account` out of the \
         spec, or add {{ user = \"{user}\", group = \"{group}\" }} to `accounts` below [host] in the host's blixardd.toml"
    )]
    NotGiven {
        /// The user.
        user: String,
        /// Its group.
        group: String,
    },
    /// It cannot get one of its own.
    #[error(transparent)]
    Own(#[from] AccountError),
}

/// The run with the account that it is under.
pub(crate) async fn given(host: &Host, vm: &VmId, run: &RunIntent) -> Result<RunIntent, NoAccount> {
    if let Some(named) = &run.spec.account {
        check(named, &host.named_accounts)?;
        return Ok(run.clone());
    }
    Ok(run.under(host.accounts.open(vm.clone()).await?))
}

fn check(named: &Account, given: &[Account]) -> Result<(), NoAccount> {
    let Account { user, group } = named.clone();
    if given.contains(named) { Ok(()) } else { Err(NoAccount::NotGiven { user, group }) }
}

/// Nobody is the vm any more. A record that stays does no harm: it is gone with the next boot.
pub(crate) async fn close(host: &Host, vm: &VmId) {
    if let Err(error) = host.accounts.close(vm.clone()).await {
        tracing::warn!(%vm, error = chain(&error), "the host goes on knowing the account of a vm that has ended");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_gets_an_account_that_the_host_lists_and_hears_how_to_list_another() {
        let account = |user: &str, group: &str| Account { user: user.to_owned(), group: group.to_owned() };
        let given = [account("microvm", "kvm")];
        assert!(check(&account("microvm", "kvm"), &given).is_ok());
        // A group gives rights, too.
        for (user, group) in [("root", "root"), ("microvm", "disk"), ("microvm", "root")] {
            let refused = check(&account(user, group), &given).unwrap_err().to_string();
            let cure = format!("add {{ user = \"{user}\", group = \"{group}\" }} to `accounts`");
            assert!(refused.contains(&cure), "{refused}");
        }
    }
}
