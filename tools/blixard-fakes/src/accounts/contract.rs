//! What every [`Accounts`] promises, checked on the real one and on the fake.

use anyhow::{Context as _, ensure};
use blixard_core::ports::accounts::Accounts;
use blixard_types::VmId;
use blixard_types::spec::OwnNumber;

/// Checks all of it.
///
/// # Errors
/// The first promise that is not kept.
pub async fn keeps(accounts: &dyn Accounts) -> anyhow::Result<()> {
    let (web, db): (VmId, VmId) = ("shop/web".parse()?, "shop/db".parse()?);
    accounts.close(web.clone()).await?;
    let own = accounts.open(web.clone()).await?;
    OwnNumber::of(&own).with_context(|| format!("{own:?} is no account of a vm's own"))?;
    ensure!(accounts.open(web.clone()).await? == own, "it is another one each time");
    ensure!(accounts.open(db.clone()).await? != own, "two vms have the same one");
    accounts.close(web.clone()).await?;
    accounts.close(web.clone()).await?;
    ensure!(accounts.open(web.clone()).await? == own, "its directory was there, and its account is another");
    accounts.close(web).await?;
    Ok(accounts.close(db).await?)
}
