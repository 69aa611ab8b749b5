//! Implements [`AcmeClient`] with lego in a sandbox.
//!
//! Each order starts in an empty directory. lego gets a signing request, and so never sees a certificate's key.

mod text;

use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ingress::state::{CHAIN_MAX_BYTES, OrderFailure};
use blixard_core::ports::ingress::{AcmeClient, AcmeClientMissing, CertificateOrder};
use blixard_core::ports::sandbox::{Access, Limits, Network, ProgramEnd, SandboxedProgram};
use blixard_core::time::UnixMillis;
use blixard_launcher::Launcher;
use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const SCRIPT: &str = include_str!("lego/order.sh");
/// lego sleeps through a rate limit, which would hold up other orders. It is ended once it has had this time to log it.
const RATE_LIMIT_GRACE: Duration = Duration::from_millis(500);

const LIMITS: Limits = Limits {
    time_ms: 2 * 60_000,
    memory_max: 1 << 30,
    tasks_max: 256,
    stdout_max: CHAIN_MAX_BYTES as u64,
    stderr_max: 1 << 20,
};
/// Some providers need many minutes to publish a record.
const DNS_TIME_MS: u64 = 30 * 60_000;

pub struct Lego(pub Launcher);

fn before_contact(reason: String) -> OrderFailure {
    OrderFailure { reason, has_reached_authority: false, limited_until: None }
}

impl Lego {
    fn command(&self, order: &CertificateOrder) -> Result<SandboxedProgram, AcmeClientMissing> {
        let script = ["/bin/sh", "-ec", SCRIPT, "sh"].map(str::to_owned);
        let lego = self.0.find("lego").ok_or(AcmeClientMissing)?;
        let argv = script.into_iter().chain([lego]).chain(arguments(order)).collect();
        let limits = if order.dns.is_some() { Limits { time_ms: DNS_TIME_MS, ..LIMITS } } else { LIMITS };
        let access = Access { directory: Some("/tmp"), ..Access::default() };
        Ok(SandboxedProgram { network: Network::Host, access, ..self.0.command("acme", argv, limits) })
    }
}

#[async_trait]
impl AcmeClient for Lego {
    fn check(&self) -> Result<(), AcmeClientMissing> {
        self.0.find("lego").map(drop).ok_or(AcmeClientMissing)
    }

    async fn order(&self, order: CertificateOrder) -> Result<String, OrderFailure> {
        let variables =
            blixard_core::secret::formats::variables(order.dns.as_ref().map_or(&[], |(_, secret)| secret))
                .map_err(|error| before_contact(format!("cannot use `environmentSecret`: {error}")))?;
        let lines: Vec<_> = variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        let mut secrets = vec![
            ("ACCOUNT_KEY", order.account_key.clone().into_bytes()),
            ("REQUEST", order.request.clone().into()),
            ("VARIABLES", lines.concat().into()),
        ];
        secrets.extend(order.acme.ca_certificate.clone().map(|pem| ("LEGO_CA_CERTIFICATES", pem.into())));
        let command = self.command(&order).map_err(|error| before_contact(error.to_string()))?;
        let (mut log, limited, start) = (Vec::new(), Notify::new(), Instant::now());
        let mut keep = |bytes: &[u8]| {
            let seen = log.len().saturating_sub(text::RATE_LIMITED.len());
            log.extend_from_slice(bytes);
            if String::from_utf8_lossy(log.split_at(seen).1).contains(text::RATE_LIMITED) {
                limited.notify_one();
            }
        };
        let ended = tokio::select! {
            ended = self.0.run(command, &secrets, &mut keep) => Some(ended),
            () = limited.notified().then(|()| sleep(RATE_LIMIT_GRACE)) => None,
        };
        let log = String::from_utf8_lossy(&log);
        let at = UnixMillis(order.at.0 + (start.elapsed().as_secs() + 1) * 1000);
        let failure = text::rate_limit(&log, at).unwrap_or_else(|| text::failure(&order, &log, &variables));
        match ended {
            Some(Ok(output)) if output.end == ProgramEnd::Exited(0) => {
                Ok(String::from_utf8_lossy_owned(output.stdout))
            }
            Some(Err(error)) => {
                Err(OrderFailure { reason: format!("{} ({error})", failure.reason), ..failure })
            }
            _ => Err(failure),
        }
    }
}

/// The arguments of [`SCRIPT`] after the first.
fn arguments(CertificateOrder { name, acme, dns, .. }: &CertificateOrder) -> Vec<String> {
    let dns = dns.as_ref().map(|(settings, _)| settings);
    let mut all = vec![
        acme.server.clone(),
        acme.authority().replace(':', "_"),
        acme.email.clone(),
        name.as_str().replace('*', "_"),
        if dns.is_some_and(|dns| dns.skip_propagation_check) { "skip" } else { "" }.to_owned(),
    ];
    match dns.and_then(|dns| dns.dns_provider.as_ref()) {
        Some(provider) => all.push(format!("--dns={provider}")),
        // Nothing reads the directory, because the proxies compute the response.
        None => all.extend(["--http", "--http.webroot=/tmp/webroot"].map(str::to_owned)),
    }
    let resolver = dns.and_then(|dns| dns.dns_resolver.as_ref());
    all.extend(resolver.map(|resolver| format!("--dns.resolvers={resolver}")));
    all
}
