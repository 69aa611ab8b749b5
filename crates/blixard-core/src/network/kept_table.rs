//! An nftables table that a unit keeps in force, whatever happens to the daemon and to the host's other rules.

/// A table of the family `inet`, which never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptTable {
    pub name: String,
    /// Its sets and chains, on one line.
    pub body: String,
}

impl KeptTable {
    /// Each of `parts` declares a set or a chain.
    pub(super) fn new(name: &str, parts: &[String]) -> Self {
        Self { name: name.to_owned(), body: parts.join("; ") + ";" }
    }

    /// The command that keeps the table for as long as it runs.
    #[must_use]
    pub fn argv(&self) -> Vec<String> {
        ["sh", "-c", include_str!("keep-table.sh"), "keep-table", &self.name, &self.body]
            .map(str::to_owned)
            .into()
    }
}
