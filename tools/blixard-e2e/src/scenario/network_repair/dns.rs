//! A guest's queries, while its host has various name servers. All of them are mocks on the host's loopback.

use super::IN_GUEST;
use super::traffic::address_of;
use crate::expect_text;
use crate::host::Host;

const MOCKS: [&str; 7] = [
    "127.0.0.53 udp answers",
    "::1 udp answers",
    "127.0.0.71 udp silent",
    "127.0.0.72 udp fails",
    "127.0.0.73 tcp answers",
    "127.0.0.74 udp slow",
    "127.0.0.75 udp denies",
];

/// The mocks' answer. Its TTL shows that the reply is the name server's own.
const FORWARDED: &str = "60 IN A 192.0.2.99";

pub(super) fn guest_resolves_what_its_host_does(host: &Host) -> anyhow::Result<()> {
    host.write("/run/name_server.pl", include_str!("name_server.pl"), 0o644)?;
    for mock in MOCKS {
        host.shell(&format!("systemd-run --quiet perl /run/name_server.pl {mock}"))?;
    }
    host.await_success(&format!("[ $(ss -Hlntu sport = 53 | wc -l) = {} ]", MOCKS.len()))?;
    let configure = |servers: &str| {
        let lines: Vec<_> = servers.split(' ').map(|server| format!("nameserver {server}\n")).collect();
        host.write("/etc/resolv.conf", lines.concat() + "search lan\n", 0o644)
    };
    let expect = |query: &str, expected: &str| {
        let output = host.shell(&format!("{IN_GUEST} dig +tries=1 +timeout=4 @10.213.0.1 {query}"))?;
        expect_text(&output.split_whitespace().collect::<Vec<_>>().join(" "), expected)
    };

    for servers in [
        "127.0.0.53",
        "::1",
        "127.0.0.71 127.0.0.72 ::1",
        "127.0.0.70 ::1",
        "127.0.0.73",
        "127.0.0.74 127.0.0.75",
    ] {
        configure(servers)?;
        for transport in ["+notcp", "+tcp"] {
            expect(&format!("{transport} www.example.org"), FORWARDED)
                .map_err(|error| error.context(servers))?;
        }
    }
    configure("127.0.0.53")?;
    host.shell("echo '192.0.2.50 files.example.org' >> /etc/hosts")?;
    let web = address_of(host, "web")?;
    for (query, expected) in [
        ("files.example.org", "IN A 192.0.2.50"),
        ("files.example.org AAAA", "status: NOERROR"),
        ("-x 192.0.2.50", "IN PTR files.example.org."),
        ("nas", "IN A 192.0.2.99"),
        ("missing.example.org", "status: NXDOMAIN"),
        ("web", "EDNS: version: 0"),
        ("+edns=1 +noednsnegotiation web", "status: BADVERS"),
        ("default.internal", "status: NOERROR"),
        (&format!("-x {web}"), "IN PTR web.default.internal."),
    ] {
        expect(query, expected)?;
    }

    // More queries than a guest may have in progress wait for a silent server.
    configure("127.0.0.71")?;
    let query = r"\0\1\1\0\0\1\0\0\0\0\0\0\3www\7example\3org\0\0\1\0\1";
    host.shell(&format!(
        r#"{IN_GUEST} bash -c 'for _ in {{1..100}}; do printf "{query}" > /dev/udp/10.213.0.1/53; done'"#
    ))?;
    expect("+notcp web.default.internal", &format!("IN A {web}"))?;
    expect("+tcp web.default.internal", &format!("IN A {web}"))
}
