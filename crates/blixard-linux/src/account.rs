//! Looks up the numbers of a Unix account.

use blixard_model::definition::{Account, NoAccount};

/// Returns an account's UID and GID. An unreadable /etc/passwd or /etc/group is treated as empty.
pub(crate) fn numbers(account: &Account) -> Result<(u32, u32), NoAccount> {
    let [users, groups] =
        ["/etc/passwd", "/etc/group"].map(|file| std::fs::read_to_string(file).unwrap_or_default());
    account.numbers(&users, &groups)
}
