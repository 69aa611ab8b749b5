//! Per-VM accounts with a real systemd.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use blixard_core::ports::accounts::Accounts as _;
use blixard_core::ports::units::{Credential, TransientUnit, UnitManager as _};
use blixard_fakes::accounts::contract;
use blixard_linux::systemd::UserRecords;
use blixard_model::definition::OwnNumber;
use blixard_model::unit::RunUnitName;

use crate::machine::{Machine, run, vm};
use crate::units::written;

#[tokio::test]
#[ignore = "needs a test host"]
async fn user_database_passes_accounts_contract() -> Result<()> {
    let machine = Machine::get().await?;
    let accounts = UserRecords::new(&machine.fixture.state_dir);
    accounts.check()?;
    contract::keeps(&accounts).await
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn unit_runs_under_own_account_with_credentials() -> Result<()> {
    let machine = Machine::get().await?;
    let (accounts, vm) = (UserRecords::new(&machine.fixture.state_dir), vm("own-account")?);
    let account = accounts.open(vm.clone()).await?;
    let uid = OwnNumber::of(&account).context("not a per-VM account")?.uid();
    let secret = tempfile::NamedTempFile::new_in("/root")?;
    std::fs::write(secret.path(), "secret")?;
    let credential = Credential { name: "key".to_owned(), file: secret.path().display().to_string() };
    let script = "echo $(id -u) $(id -g) $(cat /run/blixard-credentials/key) > got; exec sleep 1000";
    let script = machine.script(&vm, script);
    let unit = TransientUnit { account: Some(account.clone()), credentials: vec![credential], ..script };
    let got = Path::new(&unit.working_directory).join("got");
    machine.systemd.start(unit).await?;
    let text = written(&got).await?;
    machine.systemd.stop(RunUnitName::of(&vm)).await?;
    ensure!(text == format!("{uid} {uid} secret\n"), "{text}");
    ensure!(run(&["getent", "passwd", &account.user]).await?.contains(&uid.to_string()));
    accounts.close(vm).await?;
    ensure!(
        run(&["getent", "passwd", &account.user]).await.is_err(),
        "the account still resolves after it was closed"
    );
    Ok(())
}
