//! Implements [`AcmeClient`] with lego in a sandbox.
//!
//! Each order starts in an empty directory. lego gets a signing request, and so never sees a certificate's key.

mod text;

use blixard_core::model::ingress::{CHAIN_MAX_BYTES, OrderFailure};
use blixard_core::ports::BoxFuture;
use blixard_core::ports::ingress::{AcmeClient, AcmeClientMissing, CertificateOrder};
use blixard_core::ports::sandbox::{Access, Limits, Network, ProgramEnd, SandboxedProgram};
use blixard_launcher::Launcher;

/// lego 5 takes its options after the command, and keeps the account's key one directory higher. The provider's variables
/// come from a file, because every user can read the environment of a unit.
const SCRIPT: &str = r#"lego=$1 account=/tmp/lego/accounts/$2/$3 key=$3.key chain=/tmp/lego/certificates/$4.crt skip=$5
shift 5
mkdir -p "$account/keys" /tmp/webroot
cp "$ACCOUNT_KEY" "$account/$key"
cp "$ACCOUNT_KEY" "$account/keys/$key"
set -- --path /tmp/lego --csr "$REQUEST" "$@"
case $("$lego" --version) in
*"version "[5-9]* | *"version v"[5-9]*) set -- run "$@" ${skip:+--dns.propagation.disable-ans} ;;
*) set -- "$@" ${skip:+--dns.disable-cp} run ;;
esac
(
  while IFS= read -r line; do export "$line"; done <"$VARIABLES"
  exec "$lego" "$@" >&2
)
cat "$chain""#;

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
    OrderFailure { reason, has_reached_authority: false }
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

    async fn run(&self, order: CertificateOrder) -> Result<String, OrderFailure> {
        let variables =
            text::variables(order.dns.as_ref().map_or(&[], |(_, secret)| secret)).map_err(before_contact)?;
        let lines: Vec<_> = variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        let mut secrets = vec![
            ("ACCOUNT_KEY", order.account_key.clone().into_bytes()),
            ("REQUEST", order.request.clone().into()),
            ("VARIABLES", lines.concat().into()),
        ];
        secrets.extend(order.acme.ca_certificate.clone().map(|pem| ("LEGO_CA_CERTIFICATES", pem.into())));
        let command = self.command(&order).map_err(|error| before_contact(error.to_string()))?;
        let mut log = Vec::new();
        let ended = self.0.run(command, &secrets, &mut |bytes| log.extend_from_slice(bytes)).await;
        let log = String::from_utf8_lossy(&log);
        match ended {
            Ok(output) if output.end == ProgramEnd::Exited(0) => {
                Ok(String::from_utf8_lossy(&output.stdout).into_owned())
            }
            Ok(_) => Err(text::failure(&order, &log, &variables)),
            Err(error) => Err(OrderFailure {
                reason: format!("lego failed: {error}"),
                ..text::failure(&order, &log, &variables)
            }),
        }
    }
}

/// The arguments of [`SCRIPT`] after the first.
fn arguments(CertificateOrder { name, acme, dns, .. }: &CertificateOrder) -> Vec<String> {
    let dns = dns.as_ref().map(|(settings, _)| settings);
    let mut all = vec![
        acme.authority().replace(':', "_"),
        acme.email.clone(),
        name.as_str().replace('*', "_"),
        if dns.is_some_and(|dns| dns.skip_propagation_check) { "skip" } else { "" }.to_owned(),
        format!("--server={}", acme.server),
        format!("--email={}", acme.email),
        "--accept-tos".to_owned(),
        "--http-timeout=20".to_owned(),
    ];
    match dns.and_then(|dns| dns.dns_provider.as_ref()) {
        Some(provider) => all.push(format!("--dns={provider}")),
        // Nothing reads the directory, because the proxies compute the response.
        None => all.extend(["--http", "--http.webroot=/tmp/webroot"].map(str::to_owned)),
    }
    all.extend(
        dns.and_then(|dns| dns.dns_resolver.as_ref()).map(|resolver| format!("--dns.resolvers={resolver}")),
    );
    all
}

impl AcmeClient for Lego {
    fn check(&self) -> Result<(), AcmeClientMissing> {
        self.0.find("lego").map(drop).ok_or(AcmeClientMissing)
    }

    fn order(&self, order: CertificateOrder) -> BoxFuture<'_, Result<String, OrderFailure>> {
        Box::pin(self.run(order))
    }
}
