//! Exclusive access to the disposable test machine.

use std::fs::File;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use blixard_core::ports::units::TransientUnit;
use blixard_fakes::units::contract::Fixture;
use blixard_linux::systemd::Systemd;
use blixard_model::VmId;
use tokio::process::Command;

/// The machine, locked by one test.
pub(crate) struct Machine {
    pub(crate) systemd: Systemd,
    pub(crate) fixture: Fixture,
    _lock: File,
}

impl Machine {
    /// Fails unless the machine is marked as disposable, because `--include-ignored` also selects these tests.
    pub(crate) async fn get() -> Result<Self> {
        ensure!(
            std::env::var("BLIXARD_REAL_SYSTEMD").as_deref() == Ok("1"),
            "this test disrupts its machine; run `cargo xtask e2e systemd_adapter`"
        );
        let first = std::fs::read_to_string("/proc/1/comm")?;
        ensure!(first.trim() == "systemd", "process 1 is {first}");
        let lock = File::create("/run/blixard-real-systemd.lock")?;
        lock.lock()?;
        Ok(Self {
            systemd: Systemd::connect().await?,
            fixture: Fixture {
                state_dir: "/var/lib/blixard-real-systemd".to_owned(),
                runtime_dir: "/run/blixard-real-systemd".to_owned(),
                runs: argv(&["/bin/sleep", "1000"]),
                never_ready: argv(&["/bin/sleep", "1000"]),
                fails: argv(&["/bin/false"]),
                completes: argv(&["/bin/true"]),
                missing: argv(&["/nowhere/program"]),
            },
            _lock: lock,
        })
    }

    /// A unit that runs until it is killed.
    pub(crate) fn unit(&self, vm: &VmId) -> TransientUnit {
        self.fixture.unit(vm, &self.fixture.runs)
    }

    /// A unit that runs a shell script.
    pub(crate) fn script(&self, vm: &VmId, script: &str) -> TransientUnit {
        self.fixture.unit(vm, &argv(&["/bin/sh", "-c", script]))
    }
}

/// Prints a line to standard error.
#[expect(clippy::print_stderr, reason = "reports measurements")]
pub(crate) fn print_notice(text: &str) {
    eprintln!("{text}");
}

fn argv(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

pub(crate) fn vm(name: &str) -> Result<VmId> {
    Ok(format!("real/{name}").parse()?)
}

/// Runs a command and returns its output.
pub(crate) async fn run(words: &[&str]) -> Result<String> {
    let (program, arguments) = words.split_first().context("no program")?;
    #[expect(clippy::disallowed_methods, reason = "tests act on the machine as an operator does")]
    let mut command = Command::new(program);
    let output = command.args(arguments).stdin(Stdio::null()).output().await?;
    ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
