//! Lists the guest's listening TCP sockets.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

const LISTENERS_MAX: usize = 1024;

/// Reads the kernel's tables in `directory`. Returns `None` if the list would be incomplete.
pub(super) fn read(directory: &Path) -> Option<Vec<SocketAddr>> {
    // A kernel without IPv6 lacks the second table.
    let tables = [Some(File::open(directory.join("tcp")).ok()?), File::open(directory.join("tcp6")).ok()];
    // Listeners come first, so the connections of a busy guest are not read.
    let listeners = |table| BufReader::new(table).lines().skip(1).map_while(|line| listener(&line.ok()?));
    let found: BTreeSet<_> = tables.into_iter().flatten().flat_map(listeners).collect();
    (found.len() <= LISTENERS_MAX).then(|| found.into_iter().collect())
}

fn listener(line: &str) -> Option<SocketAddr> {
    let [_, local, _, "0A", ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let (address, port) = local.split_once(':')?;
    // The kernel prints each 32-bit word of the address in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(short) => IpAddr::from(short),
        Err(long) => IpAddr::from(<[u8; 16]>::try_from(long).ok()?),
    };
    Some(SocketAddr::new(address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_tables_give_only_listeners() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("tcp"),
            "sl\n 0: 0100007F:0BB8 0:0 0A 0\n 1: 0200D50A:0050 1:1 01 0\n",
        )
        .unwrap();
        std::fs::write(dir.path().join("tcp6"), "sl\n 0: 00000000000000000000000001000000:201E 0:0 0A 0\n")
            .unwrap();
        assert_eq!(format!("{:?}", read(dir.path()).unwrap()), "[127.0.0.1:3000, [::1]:8222]");
    }
}
