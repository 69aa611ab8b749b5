//! A generation that crashes is rolled back within seconds, and `deploy` reports the rollback once it has finished.

use std::time::Duration;

use anyhow::ensure;

use super::runners::{self, Runner};
use super::{figure, status};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::guest::{Guest, field};
use crate::{expect_text, wait};

const VM: &str = "web";
/// Less than the backoff between five placements, and than the default health deadline.
const ROLLBACK_MAX: Duration = Duration::from_mins(1);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    // It is not healthy at once, so a `deploy` that returned early would be noticed.
    let good = Runner::sleeper(VM).with_spec("health.activeForMs = 1000;");
    runners::deploy(host, &[good])?;

    // The health and restart settings are the defaults.
    let crashes = Runner { script: "echo no such disk; exit 3", spec: "health = { };", ..good };
    let printed = check_rollback(host, crashes, 2)?;
    ensure!(printed.contains("exited with status 3") && printed.contains("no such disk"), "{printed}");
    ensure!(status::count_events(host, "failed")? == 1, "the generation was placed again after its burst");

    // Its starts are further apart than the window, so systemd restarts it indefinitely.
    let spec = "health.deadlineMs = 5000; restart = { burst = 2; withinMs = 1000; };";
    let printed = check_rollback(host, Runner { script: "sleep 1; exit 3", spec, ..good }, 3)?;
    ensure!(printed.contains("before the health deadline"), "{printed}");
    ensure!(status::count_events(host, "failed")? == 1, "the slow crash loop used up its burst");

    let spec =
        r#"interfaces = [ { kind = "tap"; id = "vm-web"; mac = "02:00:00:00:00:01"; bridge = "absent"; } ];"#;
    expect_text(&check_rollback(host, good.with_spec(spec), 4)?, "absent")?;
    ensure!(status::count_events(host, "failed")? == 3, "the host failure was not retried exactly once");
    Ok(())
}

/// Deploys a broken generation, checks that the first one is healthy again when `deploy` fails, and returns its output.
fn check_rollback(host: &Host, broken: Runner<'_>, generation: u64) -> anyhow::Result<String> {
    let flake = runners::write(host, &[broken])?;
    let (output, took) = wait::timed(|| host.run(&["blixard", "deploy", flake]));
    let shown = Guest { host, name: VM }.shown()?;
    let printed = output?.refused()?;
    figure(&format!("deploying and rolling back generation {generation}"), Duration::ZERO, took);
    let summary = format!("rolled back to generation 1: generation {generation} did not become healthy");
    ensure!(printed.contains("rolling back to generation 1") && printed.contains(&summary), "{printed}");
    ensure!(field(&shown, "status") == "healthy" && field(&shown, "runningGeneration") == 1, "{shown}");
    ensure!(took < ROLLBACK_MAX, "the rollback took {took:?}");
    Ok(printed)
}
