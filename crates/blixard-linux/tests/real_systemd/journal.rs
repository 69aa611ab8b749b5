//! Consoles in a real journal.

use anyhow::{Context, Result, ensure};
use blixard_core::ports::journal::{Journal, LogLines, LogQuery};
use blixard_core::ports::units::UnitManager;
use blixard_fakes::units::contract::TIMEOUT;
use blixard_linux::systemd::Journalctl;
use blixard_model::unit::RunUnitName;
use futures_util::StreamExt;
use tokio::time::timeout;

use crate::machine::{Machine, run, vm};

#[tokio::test]
#[ignore = "needs a test host"]
async fn followed_console_has_only_unit_output() -> Result<()> {
    let machine = Machine::get().await?;
    let vm = vm("con-sole")?;
    let name = RunUnitName::of(&vm);
    let mut followed = read(&name, None, true).await?;
    // Unique text, because the journal may contain an earlier run.
    let round = std::process::id();
    let script =
        format!(r"printf 'one {round}\r\n\377 two\n'; echo three >&2; echo last {round}; exec sleep 1000");
    machine.systemd.start(machine.script(&vm, &script)).await?;
    let last = format!("last {round}");
    let texts = until_line(&mut followed, &last).await?;
    machine.systemd.stop(name.clone()).await?;
    let expected = [&format!("one {round}"), "\u{fffd} two", "three", &last];
    ensure!(texts.ends_with(&expected.map(str::to_owned)), "{texts:?}");
    let lines = read(&name, Some(2), false).await?;
    let texts: Vec<String> = lines.filter_map(|line| async { Some(line.ok()?.text) }).collect().await;
    ensure!(texts == ["three", &last], "{texts:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn priority_prefix_is_plain_text() -> Result<()> {
    let machine = Machine::get().await?;
    let vm = vm("prefix")?;
    let name = RunUnitName::of(&vm);
    let mut followed = read(&name, None, true).await?;
    machine.systemd.start(machine.script(&vm, "echo '<6>hello'; echo last; exec sleep 1000")).await?;
    let texts = until_line(&mut followed, "last").await?;
    machine.systemd.stop(name).await?;
    ensure!(texts == ["<6>hello", "last"], "{texts:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn rate_limited_lines_leave_visible_gap() -> Result<()> {
    let machine = Machine::get().await?;
    let vm = vm("flood")?;
    let name = RunUnitName::of(&vm);
    let drop_ins = format!("/run/systemd/system/{name}.d");
    std::fs::create_dir_all(&drop_ins)?;
    std::fs::write(
        format!("{drop_ins}/limit.conf"),
        "[Service]\nLogRateLimitIntervalSec=1s\nLogRateLimitBurst=10\n",
    )?;
    // systemd caches the list of drop-in directories.
    run(&["systemctl", "daemon-reload"]).await?;
    let mut followed = read(&name, None, true).await?;
    // journald reports the gap with the first line after the interval.
    let script = "seq 2000; while sleep 1; do echo last; done";
    machine.systemd.start(machine.script(&vm, script)).await?;
    let texts = until_line(&mut followed, "last").await?;
    machine.systemd.stop(name).await?;
    std::fs::remove_dir_all(drop_ins)?;
    ensure!(texts.iter().any(|text| text.starts_with("[blixard: journald dropped ")), "{texts:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn silent_unit_has_empty_log() -> Result<()> {
    let _machine = Machine::get().await?;
    for tail in [None, Some(10)] {
        let name = RunUnitName::of(&vm("silent")?);
        let lines = read(&name, tail, false).await?;
        ensure!(lines.collect::<Vec<_>>().await.is_empty());
    }
    Ok(())
}

async fn read(unit: &RunUnitName, tail: Option<u32>, follow: bool) -> Result<LogLines> {
    Ok(Journalctl::new("journalctl").lines(unit.clone(), LogQuery { tail, follow, since: None }).await?)
}

async fn until_line(lines: &mut LogLines, last: &str) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    let reading = async {
        while let Some(line) = lines.next().await {
            texts.push(line?.text);
            if texts.last().is_some_and(|text| text == last) {
                break;
            }
        }
        anyhow::Ok(())
    };
    let result = timeout(TIMEOUT, reading).await;
    result.with_context(|| format!("only {texts:?}"))??;
    Ok(texts)
}
