//! Explains lego's failures, without the variables of the DNS provider.

use blixard_core::ingress::state::OrderFailure;
use blixard_core::ports::ingress::CertificateOrder;
use blixard_core::time::UnixMillis;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// Shorter values are settings, and hiding them would garble the message.
const SECRET_MIN: usize = 8;
const REASON_MAX_CHARS: usize = 600;
/// The end of the error's type in RFC 8555.
pub(super) const RATE_LIMITED: &str = "acme:error:rateLimited";
/// The pause after a rate limit that states no time.
const RATE_LIMIT_MS: u64 = 3_600_000;

/// The message of a line, which lego 5 writes as JSON.
fn plain(line: &str) -> String {
    let record: Value = serde_json::from_str(line).unwrap_or_default();
    if line.contains("retrying request")
        && let Some(nanoseconds) = record.get("timeout")
    {
        return format!("retrying in {nanoseconds}ns");
    }
    ["error", "msg"].into_iter().find_map(|key| record.get(key)?.as_str()).unwrap_or(line).to_owned()
}

/// Finds a rate limit, and its end: the header `Retry-After`, or the time in Let's Encrypt's text.
pub(super) fn rate_limit(log: &str, now: UnixMillis) -> Option<OrderFailure> {
    let log = log.lines().map(plain).collect::<Vec<_>>().join("\n");
    let (_, rest) = log.split_once(RATE_LIMITED)?;
    let header = || {
        let pause: SignedDuration =
            rest.split_once("retrying in ")?.1.split_whitespace().next()?.parse().ok()?;
        // One second is lego's own first pause.
        now.0.checked_add(u64::try_from(pause.as_millis()).ok().filter(|pause| *pause > 1000)?)
    };
    let stated = || {
        let time: Timestamp = format!("{}Z", rest.split_once("retry after ")?.1.get(..19)?).parse().ok()?;
        u64::try_from(time.as_millisecond()).ok()
    };
    let detail = rest.trim_start_matches([' ', ':']).chars().take_while(|char| *char != '\n');
    let detail: String = detail.take(REASON_MAX_CHARS).collect();
    Some(OrderFailure {
        reason: format!("the authority's rate limit is reached: {detail}"),
        has_reached_authority: true,
        limited_until: Some(UnixMillis(header().max(stated()).unwrap_or(now.0 + RATE_LIMIT_MS))),
    })
}

/// Makes one sentence of lego's last message, which may have several lines.
pub(super) fn failure(order: &CertificateOrder, log: &str, variables: &[(String, String)]) -> OrderFailure {
    let is_stamped =
        |line: &str| line.get(..5).is_some_and(|start| start.ends_with('/') && start.starts_with('2'));
    let lines: Vec<String> = log.lines().map(plain).collect();
    let last = lines.iter().rposition(|line| is_stamped(line)).unwrap_or(lines.len().saturating_sub(1));
    let stamp = if lines.get(last).is_some_and(|line| is_stamped(line)) { 2 } else { 0 };
    let words = lines.iter().skip(last).flat_map(|line| line.split_whitespace());
    let mut message = words.skip(stamp).collect::<Vec<_>>().join(" ");
    for (name, value) in variables.iter().filter(|(_, value)| value.len() >= SECRET_MIN) {
        message = message.replace(value, &format!("${name}"));
    }
    let detail =
        message.rsplit_once(&format!("[{}] ", order.name)).map_or(message.as_str(), |(_, detail)| detail);
    let detail: String = detail.chars().take(REASON_MAX_CHARS).collect();
    let is_unreachable = message.contains("get directory");
    let signs = ["acme: Registering", "Obtaining", "acme: error"];
    let has_reached_authority = !is_unreachable && signs.iter().any(|sign| log.contains(sign));
    let reason = if is_unreachable {
        format!("cannot reach the certificate authority: {detail}")
    } else if order.dns.is_none() && log.contains("Trying to solve HTTP-01") {
        format!("{detail}; check that the domain's DNS records lead to port 80 of an ingress host")
    } else {
        format!("lego failed: {detail}")
    };
    OrderFailure { reason, has_reached_authority, limited_until: None }
}

#[cfg(test)]
mod tests {
    use blixard_core::ingress::state::{Acme, CertificatePolicy};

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
            at: UnixMillis(0),
            account_key: String::new(),
            request: String::new(),
            dns,
        }
    }

    #[test]
    fn only_an_order_counts_against_the_limits() {
        let log = "2026/01/02 03:04:05 Could not create client: get directory at 'x': refused\n";
        let down = failure(&order(None), log, &[]);
        assert!(down.reason.starts_with("cannot reach the certificate authority"));
        assert!(!down.has_reached_authority);
        let log = "2026/01/02 03:04:05 [INFO] [a.test] acme: Trying to solve HTTP-01\n2026/01/02 03:04:06 Could not obtain \
                   certificates:\n\terror: one or more domains had a problem:\n[a.test] acme: error: 400 :: refused\n";
        let refused = failure(&order(None), log, &[]);
        assert!(refused.reason.starts_with("acme: error: 400 :: refused; check"));
        assert!(refused.has_reached_authority);
    }

    #[test]
    fn rate_limit_lasts_as_long_as_the_authority_says() {
        let error = "acme: error: 429 :: urn:ietf:params:acme:error:rateLimited :: too many";
        for (log, end) in [
            (
                format!("[WARN] retry: {error}\n[DEBUG] POST x (status: 429): retrying in 2h0m0s (5 left)"),
                7_200_000,
            ),
            (
                format!(
                    "{{\"msg\":\"retry: {error}\"}}\n{{\"msg\":\"retrying request\",\"timeout\":9000000000}}"
                ),
                9000,
            ),
            (format!("{error}, retry after 1970-01-02 00:00:00 UTC: see"), 86_400_000),
            (format!("{error}\nretrying in 1s (5 left)"), RATE_LIMIT_MS),
        ] {
            let found = rate_limit(&log, UnixMillis(0)).unwrap();
            assert_eq!(found.limited_until, Some(UnixMillis(end)), "{log}");
            assert!(found.reason.contains("rate limit is reached: too many"), "{log}");
        }
        let other = r#"{"level":"ERROR","msg":"Error","error":"obtain certificate: refused"}"#;
        assert_eq!(rate_limit(other, UnixMillis(0)), None);
        assert_eq!(failure(&order(None), other, &[]).reason, "lego failed: obtain certificate: refused");
    }

    #[test]
    fn credentials_are_hidden() {
        let variables = [("TOKEN".to_owned(), "very-secret".to_owned())];
        let log = "2026/01/02 03:04:05 GET /update?token=very-secret failed";
        let failed = failure(&order(Some(Default::default())), log, &variables);
        assert_eq!(failed.reason, "lego failed: GET /update?token=$TOKEN failed");
    }
}
