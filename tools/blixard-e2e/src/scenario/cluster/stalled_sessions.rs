//! A session whose reader stalls pauses its writer, however small the messages are, and loses nothing.

use anyhow::ensure;

use super::{Kind, LIMIT, start_cluster};
use crate::runners::{self, Runner};
use crate::scenario::Context;

/// Fills the pipes, and then writes short lines with pauses, so that each becomes a message of its own. Creates the file
/// in its argument at the end.
const WRITER: &str = r#"$| = 1; print "x" x 1e6;
    for (1..40000) { print "\n"; select undef, undef, undef, 0.0005 }
    open my $done, ">", $ARGV[0] or die $!"#;

/// Stalls a session's output and another's input until their writers are done. Each prints the number of lines that it
/// received. The guest and the host share the VM's runtime directory.
const SESSIONS: &str = r#"set -o pipefail
    writer='/usr/bin/perl /usr/local/lib/writer.pl' dir=/run/blixard-vms/default/web
    reader() { echo "until [ -e $dir/$1 ]; do /bin/sleep 1; done; /usr/bin/wc -l"; }
    { blixard vm exec -n web -- $writer $dir/output || { touch $dir/output; false; }; } | sh -c "$(reader output)" &
    $writer $dir/input | blixard vm exec web -- /bin/sh -c "$(reader input)"
    wait $!"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let [server, host] = &start_cluster(context, [Kind::Builds, Kind::Host])?;

    let spec = r#"agent.transport = "serial"; placement.onPartition = "keep";"#;
    runners::deploy(server, &[Runner::agent("web").with_spec(spec)])?;
    host.write("/usr/local/lib/writer.pl", WRITER, 0o644)?;
    // From the host, each session passes its socket, the server, and the host again.
    let counts = host.run_within(5 * LIMIT, &["bash", "-ec", SESSIONS], &[])?.ok()?;
    ensure!(counts == "40000\n40000\n", "{counts}");
    Ok(())
}
