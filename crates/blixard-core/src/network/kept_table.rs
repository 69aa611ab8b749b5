//! An nftables table that a unit keeps in force, whatever happens to the daemon and to the host's other rules.

/// A table of the family `inet`, which never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptTable {
    pub name: String,
    /// Its sets and chains, on one line.
    pub body: String,
    /// Those of a table with the same name in the family `netdev`. If empty, there is no such table.
    link_body: String,
}

fn join(parts: &[String]) -> String {
    parts.iter().map(|part| format!("{part};")).collect::<Vec<_>>().join(" ")
}

impl KeptTable {
    /// Each of `parts` declares a set or a chain.
    pub(super) fn new(name: &str, parts: &[String]) -> Self {
        Self { name: name.to_owned(), body: join(parts), link_body: String::new() }
    }

    pub(super) fn with_link_chains(self, parts: &[String]) -> Self {
        Self { link_body: join(parts), ..self }
    }

    /// The command that keeps the table for as long as it runs.
    pub fn argv(&self) -> Vec<String> {
        ["sh", "-c", include_str!("keep-table.sh"), "keep-table", &self.name, &self.body, &self.link_body]
            .map(str::to_owned)
            .into()
    }
}
