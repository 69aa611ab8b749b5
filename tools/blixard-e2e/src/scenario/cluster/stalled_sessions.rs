//! A session whose reader stalls pauses its writer, however small the messages are, and loses nothing.

use anyhow::ensure;

use super::{Kind, LIMIT, bootstrap_config, join};
use crate::runners::{self, Runner};
use crate::scenario::{Area, Context, Needs, Scenario, Tier};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "stalled_sessions",
    shows: "`vm exec` keeps its connections while many small messages wait for a stalled reader",
    tier: Tier::Long,
    area: Area::Cluster,
    needs: Needs::Blixard,
    run,
};

/// Writes lines of 64 bytes with pauses, so that each becomes a message of its own.
const WRITER: &str = r#"$| = 1; for (1..60000) { print "x" x 63, "\n"; select undef, undef, undef, 0.0003 }"#;

/// Stalls a session's output and another's input. Each prints the number of lines that it received.
const SESSIONS: &str = "set -o pipefail
    writer='/usr/bin/perl /usr/local/lib/writer.pl' reader='/bin/sleep 40; /usr/bin/wc -l'
    blixard vm exec -n web -- $writer | sh -c \"$reader\" & output=$!
    $writer | blixard vm exec web -- /bin/sh -c \"$reader\"
    wait $output";

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, host] = context.test_cluster(2)?.hosts() else { anyhow::bail!("expected two hosts") };
    server.install_blixard_with(&binaries, &bootstrap_config(server, Kind::Builds))?;
    server.run_ok(&["blixard", "cluster", "init"])?;
    join(host, &binaries, server, Kind::Host)?;
    let spec = r#"agent.transport = "serial"; placement.onPartition = "keep";"#;
    runners::deploy(server, &[Runner::agent("web").with_spec(spec)])?;
    host.write("/usr/local/lib/writer.pl", WRITER, 0o644)?;
    // From the host, each session passes its socket, the server, and the host again.
    let counts = host.run_within(5 * LIMIT, &["bash", "-ec", SESSIONS], &[])?.ok()?;
    ensure!(counts == "60000\n60000\n", "{counts}");
    Ok(())
}
