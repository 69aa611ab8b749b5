//! Starts many units with plain `StartTransientUnit` calls on one connection: the baseline of
//! `cargo xtask bench start-storm`. The units have the same settings as VM units, and their accounts are created before
//! the first call. They are not monitored.
//!
//! Prints nothing, because systemd records when each unit became active.

use std::collections::BTreeMap;

use blixard_core::ports::accounts::Accounts as _;
use blixard_core::ports::units::{Readiness, RestartPolicy, TransientUnit};
use blixard_linux::systemd::{UserRecords, run_unit_settings};
use blixard_model::VmId;
use blixard_model::unit::RunUnitName;
use futures_util::StreamExt as _;
use systemd_zbus::{ManagerProxy, Mode};

/// Parent of the units' directories, with one subdirectory per tenant.
const HOMES: &str = "/var/lib/blixard-bare";

/// Maximum number of concurrent D-Bus calls, the same as in the daemon's systemd adapter.
const CALLS_AT_ONCE: usize = 64;

pub(crate) async fn run(count: u32, program: &[String]) -> anyhow::Result<()> {
    let connection = zbus::connection::Builder::system()?.build().await?;
    let manager = ManagerProxy::new(&connection).await?;
    let accounts = UserRecords::new(HOMES);
    accounts.check()?;
    let mut units = Vec::new();
    for number in 1..=count {
        units.push(unit(number, program, &accounts).await?);
    }
    let starts = units.iter().map(|unit| {
        let manager = &manager;
        async move {
            let settings = run_unit_settings(unit).await?;
            manager.start_transient_unit(unit.name.as_str(), Mode::Fail, &settings, &[]).await?;
            anyhow::Ok(())
        }
    });
    let mut starts = futures_util::stream::iter(starts).buffer_unordered(CALLS_AT_ONCE);
    while let Some(started) = starts.next().await {
        started?;
    }
    Ok(())
}

/// Returns the unit that a host creates for the `sleeper` fixture.
async fn unit(number: u32, program: &[String], accounts: &UserRecords) -> anyhow::Result<TransientUnit> {
    let vm: VmId = format!("bare/sleeper-{number}").parse()?;
    let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    Ok(TransientUnit {
        name: RunUnitName::of(&vm),
        description: format!("Blixard VM {vm}, generation 1"),
        slice: "blixard-bare.slice".to_owned(),
        account: Some(accounts.open(vm.clone()).await?),
        argv: program.to_vec(),
        environment: BTreeMap::from([
            variable("BLIXARD_EPOCH", "1"),
            variable("BLIXARD_GENERATION", "1"),
            variable("BLIXARD_VM", &vm.to_string()),
        ]),
        working_directory: format!("{HOMES}/{vm}"),
        runtime_directory: format!("/run/blixard-bare/{vm}"),
        readiness: Readiness::Executed,
        start_timeout_ms: 90_000,
        stop_timeout_ms: 1_000,
        restart: RestartPolicy::Always { delay_ms: 1000, burst: 5, within_ms: 300_000 },
        memory_max: 32 << 20,
        tasks_max: 1024,
        cpu_quota: 2_000_000,
        cpu_weight: 100,
        devices: vec!["/dev/kvm".to_owned()],
        writable: Vec::new(),
        credentials: Vec::new(),
        bound_to: None,
        before: "blixard-drain.service",
        files: None,
        tap_removals: Vec::new(),
        namespace: None,
        outbound_table: None,
    })
}
