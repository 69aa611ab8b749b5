//! Runs `blixard-bench every-rpc` against a single node that has a VM, a task, a volume and a secret of the tenant `shop`.

use anyhow::Context as _;
use serde_json::Value;

use super::Context;
use crate::runners::{self, Runner};

const CHECKOUT: Runner<'_> = Runner::agent("checkout").with_spec(
    r#"tenant = "shop"; agent.transport = "serial"; volumes = [ { name = "data"; image = "data.img"; sizeMib = 1; } ];"#,
);

const REPORT: Runner<'_> =
    Runner::sleeper("report").with_spec(r#"tenant = "shop"; kind = "task"; schedule.cron = "0 0 29 2 *";"#);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let host = &context.node_with("[api]\nlisten = \"127.0.0.1:7443\"\n")?;
    host.copy_in(&binaries.writers, "/usr/local/bin/blixard-bench", 0o755)?;
    let flake = runners::write(host, &[CHECKOUT, REPORT])?;
    host.run_ok(&["blixard", "deploy", flake])?;
    host.shell("blixard vm stop shop/checkout; blixard snapshot create shop/checkout first; blixard vm start shop/checkout")?;
    host.shell("printf old | blixard secret set shop/payment-key")?;

    host.run_ok(&["nix", "store", "add", "--name", "source", flake])?;
    let metadata: Value =
        serde_json::from_str(&host.run_ok(&["nix", "flake", "metadata", "--json", flake])?)?;
    let text = |pointer: &str| {
        metadata
            .pointer(pointer)
            .and_then(Value::as_str)
            .with_context(|| format!("{metadata} lacks {pointer}"))
    };
    host.run_ok(&["blixard-bench", "every-rpc", text("/path")?, text("/locked/narHash")?]).map(drop)
}
