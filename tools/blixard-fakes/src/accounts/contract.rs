//! The contract of [`Accounts`], for both the adapter and the fake.

use anyhow::{Context as _, ensure};
use blixard_core::ports::accounts::Accounts;
use blixard_model::VmId;
use blixard_model::definition::OwnNumber;

/// Runs the contract and returns the first violation.
pub async fn keeps(accounts: &dyn Accounts) -> anyhow::Result<()> {
    let (web, db): (VmId, VmId) = ("shop/web".parse()?, "shop/db".parse()?);
    accounts.close(web.clone()).await?;
    let account = accounts.open(web.clone()).await?;
    OwnNumber::of(&account).with_context(|| format!("{account:?} is not a per-VM account"))?;
    ensure!(accounts.open(web.clone()).await? == account, "opening twice returned different accounts");
    ensure!(accounts.open(db.clone()).await? != account, "two VMs have the same account");
    accounts.close(web.clone()).await?;
    accounts.close(web.clone()).await?;
    ensure!(
        accounts.open(web.clone()).await? == account,
        "the account changed although its directory still exists"
    );
    accounts.close(web).await?;
    Ok(accounts.close(db).await?)
}
