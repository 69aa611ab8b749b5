//! Match rules and decoding for the D-Bus signals that concern units.
//!
//! Any bus client can send a signal to any other, so the sender, which the bus authenticates, is always checked.

use zbus::Message;
use zbus::message::Type;
use zbus::zvariant::OwnedObjectPath;

/// The name of systemd on the bus.
pub(crate) const SYSTEMD: &str = "org.freedesktop.systemd1";
/// The D-Bus name of the message bus itself.
pub(crate) const BUS: &str = "org.freedesktop.DBus";

pub(crate) const MANAGER: &str = "org.freedesktop.systemd1.Manager";
pub(crate) const PROPERTIES: &str = "org.freedesktop.DBus.Properties";

/// D-Bus match rules for the signals that the daemon receives. The first is for the bus itself, and the others are for
/// systemd.
pub(crate) const RULES: [&str; 6] = [
    "type='signal',sender='org.freedesktop.DBus',interface='org.freedesktop.DBus',\
     member='NameOwnerChanged',arg0='org.freedesktop.systemd1'",
    "type='signal',sender='org.freedesktop.systemd1',interface='org.freedesktop.systemd1.Manager',\
     member='JobRemoved'",
    "type='signal',sender='org.freedesktop.systemd1',interface='org.freedesktop.systemd1.Manager',\
     member='UnitNew'",
    "type='signal',sender='org.freedesktop.systemd1',interface='org.freedesktop.systemd1.Manager',\
     member='UnitRemoved'",
    "type='signal',sender='org.freedesktop.systemd1',interface='org.freedesktop.systemd1.Manager',\
     member='Reloading'",
    "type='signal',sender='org.freedesktop.systemd1',interface='org.freedesktop.DBus.Properties',\
     member='PropertiesChanged',path_namespace='/org/freedesktop/systemd1/unit'",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Signal {
    /// systemd has reconnected to the bus under the unique name `now`, or has disconnected.
    Owner { now: Option<String> },
    /// The systemd job with the object path `job` has ended, with a result such as `done`, `failed`, `timeout` or
    /// `canceled`.
    JobRemoved { job: String, unit: String, result: String },
    /// The properties of a systemd unit have changed.
    Unit { name: String },
    /// systemd has finished reloading its unit files.
    Reloaded,
}

impl Signal {
    /// Decodes a D-Bus signal, if its sender is the bus itself or systemd. `systemd` is the unique bus name of
    /// systemd's connection.
    pub(crate) fn in_message(message: &Message, systemd: Option<&str>) -> Option<Self> {
        if message.message_type() != Type::Signal {
            return None;
        }
        let header = message.header();
        let sender = header.sender()?.as_str();
        let interface = header.interface()?.as_str();
        let member = header.member()?.as_str();
        if sender == BUS {
            return Self::of_bus(message, interface, member);
        }
        if systemd != Some(sender) {
            return None;
        }
        match (interface, member) {
            (PROPERTIES, "PropertiesChanged") => unit_at(header.path()?).map(|name| Self::Unit { name }),
            (MANAGER, member) => Self::of_manager(message, member),
            _ => None,
        }
    }

    fn of_bus(message: &Message, interface: &str, member: &str) -> Option<Self> {
        if (interface, member) != (BUS, "NameOwnerChanged") {
            return None;
        }
        let (name, _, now): (String, String, String) = message.body().deserialize().ok()?;
        (name == SYSTEMD).then(|| Self::Owner { now: Some(now).filter(|owner| !owner.is_empty()) })
    }

    fn of_manager(message: &Message, member: &str) -> Option<Self> {
        let body = message.body();
        match member {
            "JobRemoved" => {
                let (_, job, unit, result): (u32, OwnedObjectPath, String, String) =
                    body.deserialize().ok()?;
                let job = job.to_string();
                Some(Self::JobRemoved { job, unit, result })
            }
            "UnitNew" | "UnitRemoved" => {
                let (name, _): (String, OwnedObjectPath) = body.deserialize().ok()?;
                Some(Self::Unit { name })
            }
            // The signal's argument is `true` when systemd starts reloading, and `false` when it has finished.
            "Reloading" => (!body.deserialize::<bool>().ok()?).then_some(Self::Reloaded),
            _ => None,
        }
    }
}

/// The prefix of the D-Bus object paths of all systemd units.
const UNITS: &str = "/org/freedesktop/systemd1/unit";

/// Returns the name of the unit at a D-Bus object path, or `None` if `path` is not a unit's object path.
///
/// As in `sd_bus_path_encode(3)`, a leading digit and every byte outside `A-Z a-z 0-9` is escaped as `_` and two hex
/// digits.
fn unit_at(path: &str) -> Option<String> {
    let label = path.strip_prefix(UNITS)?.strip_prefix('/')?;
    let mut name = Vec::with_capacity(label.len());
    let mut rest = label.bytes();
    while let Some(byte) = rest.next() {
        name.push(match byte {
            b'_' => hex(rest.next()?)? << 4 | hex(rest.next()?)?,
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => byte,
            _ => return None,
        });
    }
    String::from_utf8(name).ok()
}

fn hex(digit: u8) -> Option<u8> {
    let value = char::from(digit).to_digit(16)?;
    u8::try_from(value).ok()
}

#[cfg(test)]
mod tests {
    use serde::Serialize;
    use zbus::zvariant::{DynamicType, ObjectPath};

    use super::*;

    const OWNER: &str = ":1.2";

    fn signal<B: Serialize + DynamicType>(
        sender: &str,
        path: &str,
        interface: &str,
        member: &str,
        body: &B,
    ) -> Message {
        let signal = Message::signal(path, interface, member).unwrap();
        signal.sender(sender).unwrap().build(body).unwrap()
    }

    fn of_manager<B: Serialize + DynamicType>(member: &str, body: &B) -> Option<Signal> {
        let message = signal(OWNER, "/org/freedesktop/systemd1", MANAGER, member, body);
        Signal::in_message(&message, Some(OWNER))
    }

    fn job() -> (u32, ObjectPath<'static>, &'static str, &'static str) {
        let path = ObjectPath::try_from("/org/freedesktop/systemd1/job/9").unwrap();
        (9, path, "a.service", "done")
    }

    #[test]
    fn job_removed_is_decoded() {
        assert_eq!(
            of_manager("JobRemoved", &job()),
            Some(Signal::JobRemoved {
                job: "/org/freedesktop/systemd1/job/9".to_owned(),
                unit: "a.service".to_owned(),
                result: "done".to_owned(),
            })
        );
    }

    #[test]
    fn forged_signal_is_ignored() {
        let forged = signal(":1.66", "/org/freedesktop/systemd1", MANAGER, "JobRemoved", &job());
        assert_eq!(Signal::in_message(&forged, Some(OWNER)), None);
        assert_eq!(Signal::in_message(&forged, None), None);
        let owner = (SYSTEMD, "", ":1.66");
        let forged = signal(":1.66", "/org/freedesktop/DBus", BUS, "NameOwnerChanged", &owner);
        assert_eq!(Signal::in_message(&forged, Some(OWNER)), None);
    }

    #[test]
    fn changed_properties_name_their_unit_by_path() {
        let path = "/org/freedesktop/systemd1/unit/a_2eservice";
        let message = signal(OWNER, path, PROPERTIES, "PropertiesChanged", &());
        assert_eq!(
            Signal::in_message(&message, Some(OWNER)),
            Some(Signal::Unit { name: "a.service".to_owned() })
        );
    }

    #[test]
    fn only_end_of_reload_is_reported() {
        assert_eq!(of_manager("Reloading", &true), None);
        assert_eq!(of_manager("Reloading", &false), Some(Signal::Reloaded));
    }

    #[test]
    fn name_owner_change_is_decoded() {
        let owner = |now: &str| {
            let body = (SYSTEMD, OWNER, now);
            let message = signal(BUS, "/org/freedesktop/DBus", BUS, "NameOwnerChanged", &body);
            Signal::in_message(&message, Some(OWNER))
        };
        assert_eq!(owner(""), Some(Signal::Owner { now: None }));
        assert_eq!(owner(":1.9"), Some(Signal::Owner { now: Some(":1.9".to_owned()) }));
    }

    #[test]
    fn escaped_path_decodes_to_unit_name() {
        for (label, name) in [
            ("dbus_2eservice", "dbus.service"),
            ("_31a_5f", "1a_"),
            (r"blixard_2dvm_2da_2db_5cx2dc_2drun_2eservice", r"blixard-vm-a-b\x2dc-run.service"),
        ] {
            assert_eq!(unit_at(&format!("{UNITS}/{label}")).as_deref(), Some(name));
        }
    }

    #[test]
    fn other_paths_name_no_unit() {
        for path in [
            "/org/freedesktop/systemd1",
            "/org/freedesktop/systemd1/unit",
            "/org/freedesktop/systemd1/units/a",
            "/org/freedesktop/systemd1/unit/a/b",
            "/org/freedesktop/systemd1/unit/a_2",
            "/org/freedesktop/systemd1/unit/a_zz",
            "/org/freedesktop/systemd1/unit/_ff",
        ] {
            assert_eq!(unit_at(path), None, "{path}");
        }
    }
}
