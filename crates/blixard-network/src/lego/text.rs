//! Reads the variables of a DNS provider, and explains lego's failures without them.

use blixard_core::model::ingress::OrderFailure;
use blixard_core::ports::ingress::CertificateOrder;

/// Shorter values are settings, and hiding them would garble the message.
const SECRET_MIN: usize = 8;
const REASON_MAX_CHARS: usize = 600;

/// Parses lines of `NAME=VALUE`, as in a systemd environment file. An error quotes nothing, because the text is secret.
pub(super) fn variables(secret: &[u8]) -> Result<Vec<(String, String)>, String> {
    let text = str::from_utf8(secret).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("`environmentSecret` is not text in UTF-8")?.trim_start_matches('\u{feff}');
    let lines = text
        .split(['\n'])
        .map(str::trim)
        .zip(1..)
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let variable = |line: &str| {
        let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
        let (name, value) = (name.trim(), value.trim());
        let is_name = name.starts_with(|first: char| first.is_ascii_uppercase())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let unquoted =
            ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        (is_name && !value.contains('\r')).then(|| (name.to_owned(), unquoted.unwrap_or(value).to_owned()))
    };
    let invalid =
        |number: usize| format!("line {number} of `environmentSecret` is not of the form NAME=VALUE");
    lines.map(|(line, number)| variable(line).ok_or_else(|| invalid(number))).collect()
}

/// Makes one sentence of lego's last message, which may have several lines.
pub(super) fn failure(order: &CertificateOrder, log: &str, variables: &[(String, String)]) -> OrderFailure {
    let is_stamped =
        |line: &str| line.get(..5).is_some_and(|start| start.ends_with('/') && start.starts_with('2'));
    let lines: Vec<&str> = log.lines().collect();
    let last = lines.iter().rposition(|line| is_stamped(line)).unwrap_or(lines.len().saturating_sub(1));
    let stamp = if lines.get(last).is_some_and(|line| is_stamped(line)) { 2 } else { 0 };
    let mut message = lines
        .iter()
        .skip(last)
        .flat_map(|line| line.split_whitespace())
        .skip(stamp)
        .collect::<Vec<_>>()
        .join(" ");
    for (name, value) in variables.iter().filter(|(_, value)| value.len() >= SECRET_MIN) {
        message = message.replace(value, &format!("${name}"));
    }
    let detail =
        message.rsplit_once(&format!("[{}] ", order.name)).map_or(message.as_str(), |(_, detail)| detail);
    let detail: String = detail.chars().take(REASON_MAX_CHARS).collect();
    let is_unreachable = message.contains("get directory");
    let has_reached_authority =
        log.contains("acme: Registering") || log.contains("Obtaining") || log.contains("acme: error");
    let reason = if is_unreachable {
        format!("cannot reach the certificate authority: {detail}")
    } else if order.dns.is_none() && log.contains("Trying to solve HTTP-01") {
        format!("{detail}; check that the domain's DNS records lead to port 80 of an ingress host")
    } else {
        format!("lego failed: {detail}")
    };
    OrderFailure { reason, has_reached_authority: has_reached_authority && !is_unreachable }
}

#[cfg(test)]
mod tests {
    use blixard_core::model::ingress::{Acme, CertificatePolicy};

    use super::*;

    fn order(dns: Option<(CertificatePolicy, Vec<u8>)>) -> CertificateOrder {
        let acme = Acme {
            email: "a@b.test".into(),
            accept_terms: true,
            server: String::new(),
            ca_certificate: None,
        };
        CertificateOrder {
            name: "a.test".parse().unwrap(),
            acme,
            account_key: String::new(),
            request: String::new(),
            dns,
        }
    }

    #[test]
    fn variables_are_read_as_people_write_them() {
        let read =
            variables("\u{feff}# token\r\nexport A_1=\"x y\"\r\n\nB = 'a=b'\nC=$(id)".as_bytes()).unwrap();
        assert_eq!(
            read,
            [("A_1", "x y"), ("B", "a=b"), ("C", "$(id)")].map(|(name, value)| (name.into(), value.into()))
        );
        for text in ["A=1\nsecret-token", "A=1\n-x=1", "A=1\nB=1\rC=2"] {
            assert_eq!(
                variables(text.as_bytes()).unwrap_err(),
                "line 2 of `environmentSecret` is not of the form NAME=VALUE"
            );
        }
        assert!(variables(b"A\x00=\x001\x00").is_err());
    }

    #[test]
    fn only_an_order_counts_against_the_limits() {
        let down = failure(
            &order(None),
            "2026/01/02 03:04:05 Could not create client: get directory at 'x': refused\n",
            &[],
        );
        assert!(
            down.reason.starts_with("cannot reach the certificate authority") && !down.has_reached_authority
        );
        let log = "2026/01/02 03:04:05 [INFO] [a.test] acme: Trying to solve HTTP-01\n2026/01/02 03:04:06 Could not obtain \
                   certificates:\n\terror: one or more domains had a problem:\n[a.test] acme: error: 400 :: refused\n";
        let refused = failure(&order(None), log, &[]);
        assert!(
            refused.reason.starts_with("acme: error: 400 :: refused; check") && refused.has_reached_authority
        );
    }

    #[test]
    fn credentials_are_hidden() {
        let variables = [("TOKEN".to_owned(), "very-secret".to_owned())];
        let log = "2026/01/02 03:04:05 GET /update?token=very-secret failed";
        let failed = failure(&order(Some(Default::default())), log, &variables);
        assert_eq!(failed.reason, "lego failed: GET /update?token=$TOKEN failed");
    }
}
