//! Loads one of the host's nftables tables, and restores it when another program has changed it.

use blixard_core::network::{probes, refusals};
use blixard_core::ports::host_network::HostNetworkError;
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage, NfTablesMessage};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use rustix::net::netlink::NETFILTER;

use crate::command::run;
use crate::netlink;

/// The table as it was loaded.
#[derive(Default)]
pub(crate) struct Firewall {
    script: String,
    /// The table as `nft` printed it. `None` if another transaction may have changed it before that.
    listing: Option<String>,
    /// The generation of the rule set in which the table was last known to be intact.
    intact_at: Option<u32>,
}

impl Firewall {
    /// `table` has the table's family and name. Returns whether the previous table may have been damaged.
    pub(crate) async fn apply(&mut self, table: &str, script: String) -> Result<bool, HostNetworkError> {
        // The kernel changes the elements of the probes' set by itself.
        let options = if table.ends_with(probes::TABLE) { "--terse " } else { "" };
        let list = &format!("nft {options}list table {table}");
        let before = generation().await?;
        let is_intact =
            self.intact_at == Some(before) || self.listing.is_some() && self.listing == listing(list).await;
        if is_intact && self.script == script {
            self.intact_at = Some(before);
            return Ok(false);
        }
        if !is_intact && self.listing.is_some() {
            tracing::warn!("another program has changed the nftables table `{table}`; restoring it");
        }
        *self = Self::default();
        run("nft -f -", &script).await?;
        let listing = listing(list).await;
        let after = generation().await?;
        if after == before.wrapping_add(1) {
            *self = Self { script, listing, intact_at: Some(after) };
        }
        Ok(!is_intact)
    }
}

async fn listing(command: &str) -> Option<String> {
    run(command, "").await.ok().map(|listing| without_counts(&without_refusals(&listing)))
}

/// The kernel changes the elements of this set by itself.
fn without_refusals(listing: &str) -> String {
    let parts = listing.split_once(&format!("set {} {{", refusals::SET));
    let parts = parts.and_then(|(before, rest)| Some([before, rest.split_once("\n\t}")?.1]));
    parts.map_or_else(|| listing.to_owned(), |parts| parts.concat())
}

/// Newer versions of `nft` print the number of a set's elements in a comment, even with `--terse`.
fn without_counts(listing: &str) -> String {
    let lines =
        listing.lines().map(|line| line.split_once("# count ").map_or(line, |(start, _)| start).trim_end());
    lines.collect::<Vec<_>>().join("\n")
}

/// The kernel counts the transactions of all tables.
async fn generation() -> Result<u32, HostNetworkError> {
    netlink::with_socket(NETFILTER, "read the state of nftables", |netlink| {
        let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0);
        let request = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
        let reply = netlink.request(NetfilterMessage::new(header, request))?;
        let attributes = match reply.map(|reply| reply.inner) {
            Some(NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(reply))) => reply.attributes,
            _ => Vec::new(),
        };
        let id = |attribute| if let GenAttribute::Id(id) = attribute { Some(id) } else { None };
        let generation = attributes.into_iter().find_map(id);
        generation.ok_or_else(|| std::io::Error::other("the reply has no generation"))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_no_change_of_the_table() {
        let listing = |elements| {
            without_refusals(&format!("\tset refused {{\n\t\tsize 9{elements}\n\t}}\n\tchain a {{"))
        };
        assert_eq!(listing("\n\t\telements = { 10.213.0.2 . 10.0.0.1 }"), "\t\n\tchain a {");
        assert_eq!(listing(""), "\t\n\tchain a {");
    }

    #[test]
    fn noted_probes_are_no_change_of_the_table() {
        let listing = |comment| without_counts(&format!("set passed {{\n\tsize 65535{comment}\n}}\n"));
        assert_eq!(listing("\t# count 7"), listing(""));
    }
}
