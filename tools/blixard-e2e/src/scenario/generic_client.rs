//! Calls the API as a generic gRPC client does: reflection, health, and a change without a request ID.

use anyhow::ensure;

use super::Context;
use super::cluster::{Kind, start_cluster};
use super::guest::Guest;
use crate::host::Host;
use crate::runners::{self, Runner};

/// A script that sends one protobuf message, and prints the bytes of the response in hexadecimal.
fn call(method: &str, message: &[u8]) -> String {
    let frame = [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap_or_default()], message].concat();
    let escaped = frame.iter().map(|byte| format!(r"\x{byte:02x}")).collect::<Vec<_>>().concat();
    format!(
        "printf '{escaped}' | curl -sS --max-time 10 --http2-prior-knowledge --unix-socket /run/blixard/blixardd.sock \
         -H content-type:application/grpc --data-binary @- http://blixardd/{method} | od -An -v -tx1 | tr -d ' \\n'"
    )
}

fn hex(text: &str) -> String {
    text.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// `status` is 1 for `SERVING` and 2 for `NOT_SERVING`.
fn await_health(host: &Host, status: u8) -> anyhow::Result<()> {
    let check = call("grpc.health.v1.Health/Check", b"");
    host.await_success(&format!("{check} | grep -x 000000000208{status:02x}")).map(drop)
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let manual = std::fs::read_to_string(context.workspace.root().join("docs/manual/api.md"))?;
    let [n1, n2, n3, host] =
        &start_cluster(context, [Kind::AllRoles, Kind::Witness, Kind::Witness, Kind::Host])?;

    for caller in [n1, host] {
        await_health(caller, 1)?;
        for version in ["v1", "v1alpha"] {
            let method = format!("grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
            // The request's fields 7 and 4: `list_services` and `file_containing_symbol`.
            let listed = caller.shell(&call(&method, b"\x3a\x00"))?;
            for service in manual.split('`').filter(|word| word.ends_with("Service")) {
                let name = hex(&format!("blixard.v1.{service}"));
                ensure!(listed.contains(&name), "{version} lists no {service}: {listed}");
            }
            ensure!(!listed.contains(&hex("RaftService")), "{version} lists an internal service");
            let file = caller.shell(&call(&method, b"\x22\x14blixard.v1.VmService"))?;
            ensure!(file.contains(&hex("RestartVmRequest")), "{version} does not describe VmService: {file}");
        }
    }

    runners::deploy(n1, &[Runner::sleeper("web")])?;
    // Each of the two calls must get its own request ID. Field 2 is `vm`, and field 3 is `desired`.
    for (desired, status) in [(STOPPED, "stopped"), (RUNNING, "healthy")] {
        host.shell(&call(
            "blixard.v1.VmService/SetDesired",
            &[b"\x12\x03web\x18".as_slice(), &[desired]].concat(),
        ))?;
        Guest { host: n1, name: "web" }.await_status(status)?;
    }

    n2.kill()?;
    n1.kill()?;
    await_health(n3, 2)
}

/// The values of the enum `Desired`.
const RUNNING: u8 = 1;
const STOPPED: u8 = 2;
