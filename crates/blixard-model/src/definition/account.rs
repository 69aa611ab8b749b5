//! The Unix account that runs a VM's hypervisor: one named in the spec, or one dedicated to the VM.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A user and a group on the host. The VM fails to start if either does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// The name of the Unix user.
    #[schemars(regex(pattern = r"^[a-z_][a-z0-9_-]{0,30}$"))]
    pub user: String,
    /// The name of the Unix group.
    #[schemars(regex(pattern = r"^[a-z_][a-z0-9_-]{0,30}$"))]
    pub group: String,
}

/// A user or group that does not exist on a host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no {what} {name} on this host")]
pub struct NoAccount {
    /// The kind of account that is missing: "user" or "group".
    pub what: &'static str,
    /// The name of the user or group that does not exist.
    pub name: String,
}

/// Looks up the numeric ID of a user or group name in `/etc/passwd` or `/etc/group` (`name:x:id:…`).
fn number_in(text: &str, name: &str) -> Option<u32> {
    text.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next() == Some(name);
        found.then(|| fields.nth(1)?.parse().ok()).flatten()
    })
}

impl Account {
    /// Whether `text` is a user or group name that useradd accepts, and so not a number, systemd specifier or option.
    pub(super) fn is_name(text: &str) -> bool {
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte);
        text.len() <= 31
            && text.starts_with(|first: char| first.is_ascii_lowercase() || first == '_')
            && text.bytes().all(plain)
    }

    /// Whether a name is reserved for dedicated VM accounts.
    pub(super) fn is_reserved(name: &str) -> bool {
        name.starts_with(OwnNumber::PREFIX)
    }

    /// The UID and GID, given the content of `/etc/passwd` and `/etc/group`. A dedicated VM account is in neither file,
    /// and gets its IDs from its name.
    ///
    /// # Errors
    /// Fails if the user or the group does not exist.
    pub fn numbers(&self, users: &str, groups: &str) -> Result<(u32, u32), NoAccount> {
        if let Some(number) = OwnNumber::of(self) {
            return Ok((number.uid(), number.uid()));
        }
        let number = |what, text, name: &String| {
            number_in(text, name).ok_or_else(|| NoAccount { what, name: name.clone() })
        };
        Ok((number("user", users, &self.user)?, number("group", groups, &self.group)?))
    }
}

/// The index of a dedicated VM account on a host.
///
/// These accounts use the last 65536 UIDs of the range that systemd reserves for containers (systemd's `UIDS-GIDS.md`).
/// Other allocators skip the block once its first UID is registered. journald stores the logs of this range in the
/// system journal, whereas other free UIDs would each get their own journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnNumber(u16);

impl OwnNumber {
    /// The first UID of the range for VM accounts. It marks the range as taken for other allocators, and belongs to no
    /// VM.
    pub const BLOCK: u32 = 0x6FFF_0000;
    /// Number of dedicated VM accounts. The last UIDs of the range are skipped, because they are the overflow IDs.
    pub const COUNT: u16 = 65_533;
    /// The name prefix of all dedicated VM accounts.
    pub const PREFIX: &str = "blixard-vm";
    /// The directory of the systemd user records (`<uid>.user`) of dedicated VM accounts. A record exists while its VM
    /// may run.
    pub const RECORDS: &str = "/run/userdb";

    /// The dedicated VM account at the zero-based position `others` in the UID range, wrapping around at its end.
    pub const fn after(others: u16) -> Self {
        Self(others % Self::COUNT + 1)
    }

    /// The dedicated VM account with the next UID, wrapping around at the end of the range.
    #[must_use]
    pub const fn next(self) -> Self {
        Self::after(self.0)
    }

    /// The dedicated VM account with this UID, if the UID is in their range.
    pub fn of_uid(uid: u32) -> Option<Self> {
        let number = u16::try_from(uid.checked_sub(Self::BLOCK)?).ok()?;
        (1..=Self::COUNT).contains(&number).then_some(Self(number))
    }

    /// The index of an account, if it is a dedicated VM account.
    pub fn of(account: &Account) -> Option<Self> {
        let number = account.user.strip_prefix(Self::PREFIX)?.strip_prefix('-')?.parse().ok()?;
        let candidate = (1..=Self::COUNT).contains(&number).then_some(Self(number))?;
        (candidate.account() == *account).then_some(candidate)
    }

    /// The account's UID, which is also its GID.
    pub fn uid(self) -> u32 {
        Self::BLOCK + u32::from(self.0)
    }

    /// The user and group of this dedicated VM account, which have the same name.
    pub fn account(self) -> Account {
        let name = format!("{}-{}", Self::PREFIX, self.0);
        Account { user: name.clone(), group: name }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dedicated_account_round_trips_through_name_and_uid() {
        for number in [OwnNumber::after(0), OwnNumber::after(OwnNumber::COUNT - 1)] {
            assert_eq!(OwnNumber::of(&number.account()), Some(number));
            assert_eq!(OwnNumber::of_uid(number.uid()), Some(number));
            assert_eq!(number.account().numbers("", ""), Ok((number.uid(), number.uid())));
        }
        assert_eq!(OwnNumber::after(OwnNumber::COUNT - 1).next(), OwnNumber::after(0));
        assert_eq!(OwnNumber::after(0).uid(), 1_878_982_657);
        for uid in [0, 1000, OwnNumber::BLOCK, OwnNumber::BLOCK + 65_534, 0x7000_0000] {
            assert_eq!(OwnNumber::of_uid(uid), None);
        }
        let account = |user: &str, group: &str| Account { user: user.to_owned(), group: group.to_owned() };
        for (user, group) in
            [("blixard-vm-1", "kvm"), ("blixard-vm-0", "blixard-vm-0"), ("blixard-vm-01", "blixard-vm-01")]
        {
            assert_eq!(OwnNumber::of(&account(user, group)), None);
        }
    }

    #[test]
    fn lookup_matches_whole_name_and_reports_missing() {
        let users =
            "root:x:0:0:root:/root:/bin/sh\nmicrovm-x:x:7:7::/:/bin/sh\nmicrovm:x:995:107::/:/bin/sh\n";
        let numbers = |user: &str, group: &str| {
            let account = Account { user: user.to_owned(), group: group.to_owned() };
            account.numbers(users, "kvm:x:107:\n").map_err(|error| error.to_string())
        };
        assert_eq!(numbers("microvm", "kvm"), Ok((995, 107)));
        assert_eq!(numbers("micro", "kvm"), Err("there is no user micro on this host".to_owned()));
        assert_eq!(numbers("microvm", "kv"), Err("there is no group kv on this host".to_owned()));
        assert_eq!(number_in("microvm", "microvm"), None);
    }
}
