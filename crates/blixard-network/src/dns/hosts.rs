//! The entries of hosts(5), which take precedence over the name servers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::reply::Request;

#[derive(Default)]
pub(super) struct Hosts {
    addresses: BTreeMap<Box<str>, Vec<IpAddr>>,
    names: BTreeMap<IpAddr, String>,
}

impl Hosts {
    /// Skips loopback addresses. Distributions list the host's own name with one, and in a guest it means the guest.
    /// Also skips `0.0.0.0`, because a block list could exhaust this server's memory.
    pub(super) fn parse(text: &str) -> Self {
        let mut hosts = Self::default();
        for line in text.lines() {
            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
            let Some(address) = address.filter(|address| !address.is_loopback() && !address.is_unspecified())
            else {
                continue;
            };
            for name in words.map(|word| word.trim_end_matches('.').to_ascii_lowercase()) {
                hosts.names.entry(address).or_insert_with(|| name.clone());
                hosts.addresses.entry(name.into()).or_default().push(address);
            }
        }
        hosts
    }

    pub(super) fn answer(&self, request: &Request) -> Option<Vec<u8>> {
        if request.wants_address() {
            return request.addresses(self.addresses.get(request.name().as_str())?.iter().copied());
        }
        request.pointer(self.names.get(&request.reverse_address()?)?)
    }
}
