//! A system bus with a systemd that starts nothing. It lets the real daemon and the real guest agent run.

use std::process::Stdio;

use futures_util::StreamExt as _;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use zbus::message::Type;
use zbus::zvariant::{ObjectPath, Value};
use zbus::{Connection, Message, MessageStream};

const ADDRESS: &str = "unix:path=/run/dbus/system_bus_socket";
const CONFIG: &str = r#"<busconfig><listen>ADDRESS</listen><policy context="default">
    <allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"#;

pub(crate) async fn start() {
    std::fs::write("/run/dbus/config", CONFIG.replace("ADDRESS", ADDRESS)).unwrap();
    let mut command = tokio::process::Command::new("dbus-daemon");
    command.args(["--config-file=/run/dbus/config", "--print-address"]).stdout(Stdio::piped());
    let mut output = BufReader::new(command.spawn().unwrap().stdout.unwrap()).lines();
    output.next_line().await.unwrap().expect("dbus-daemon has exited");
    let bus = zbus::connection::Builder::address(ADDRESS).unwrap().build().await.unwrap();
    let mut messages = MessageStream::from(&bus);
    bus.request_name("org.freedesktop.systemd1").await.unwrap();
    tokio::spawn(async move {
        while let Some(Ok(message)) = messages.next().await {
            if message.message_type() == Type::MethodCall {
                respond(&bus, &message).await.unwrap();
            }
        }
    });
}

/// The file `failed-units` lists the units that have failed. Only guests ask for them.
async fn respond(bus: &Connection, call: &Message) -> zbus::Result<()> {
    let (header, failed) = (call.header(), std::fs::read_to_string("failed-units").unwrap_or_default());
    let root = || ObjectPath::from_static_str_unchecked("/");
    let unit = |name| (name, "", "loaded", "failed", "failed", "", root(), 0_u32, "", root());
    let mut units: Vec<_> = failed.lines().map(unit).collect();
    match header.member().unwrap().as_str() {
        "Subscribe" => bus.reply(&header, &()).await,
        "Get" if call.body().deserialize::<(&str, &str)>()?.1 == "TriggeredBy" => {
            bus.reply(&header, &Value::from(Vec::<String>::new())).await
        }
        "Get" => {
            bus.reply(&header, &Value::from(if units.is_empty() { "running" } else { "degraded" })).await
        }
        "ListUnitsFiltered" | "ListUnitsByNames" => bus.reply(&header, &units).await,
        "ListUnitsByPatterns" => {
            units.clear();
            bus.reply(&header, &units).await
        }
        _ => bus.reply_error(&header, "org.freedesktop.systemd1.NoSuchUnit", &"no such unit").await,
    }
}
