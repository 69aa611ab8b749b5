//! `blixard ingress`.

mod logs;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::time::Duration;

use blixard_api::v1::{self, ListDomainsRequest, RenewCertificateRequest};
use blixard_api::view::{Label as _, cell, domain_clients, one_line, utc};
use blixard_model::Domain;
use clap::Subcommand;
use serde::Serialize;
use serde_json::json;

use crate::error::{Failure, Result};
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, or_nothing};
use crate::session::{Session, call, request_id, waiting_call};

#[derive(Debug, Subcommand)]
pub(crate) enum IngressCommand {
    /// List the domains, with their healthy replicas, their certificate's expiry and its last error.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard ingress list")]
    List {
        /// Read the called server's own state, which works without a quorum and may be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Print a domain's requests, with the replica, the duration and the cause of a failure.
    ///
    /// The ingress hosts need `services.blixard.ingress.accessLog = true`. Query strings are not logged.
    #[command(after_help = "Example:\n  blixard ingress logs wiki.example.org --follow")]
    Logs(logs::LogsArgs),
    /// Order a domain's certificate now, for example after you have corrected its DNS records.
    ///
    /// Certificates renew by themselves. The command waits up to 45 seconds for the order, and the exit code is 8 if that
    /// fails or has not ended.
    #[command(after_help = "Example:\n  blixard ingress renew wiki.example.org")]
    Renew {
        /// A domain of `blixard ingress list`.
        domain: Domain,
    },
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Site {
    domain: String,
    url: String,
    vm: String,
    port: String,
    replicas: u64,
    healthy_replicas: u64,
    allow_clients: Vec<String>,
    /// `none`, `http-01`, `dns-01` or `secret`.
    certificate: &'static str,
    expires_at_ms: Option<u64>,
    next_attempt_at_ms: Option<u64>,
    error: Option<String>,
    redirect_to: Option<String>,
    sign_in: Option<String>,
    sign_in_error: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    guard_notes: Vec<String>,
    #[serde(skip)]
    clients: &'static str,
}

impl From<v1::IngressDomain> for Site {
    fn from(site: v1::IngressDomain) -> Self {
        let route = site.route.clone().unwrap_or_default();
        Self {
            clients: domain_clients(&site),
            certificate: site.source().label(),
            domain: site.domain,
            url: site.url,
            vm: site.vm,
            port: site.port,
            replicas: site.replicas,
            healthy_replicas: site.healthy_replicas,
            allow_clients: site.allow_clients,
            expires_at_ms: Some(site.expires_at_ms).filter(|at| *at > 0),
            next_attempt_at_ms: Some(site.next_attempt_at_ms).filter(|at| *at > 0),
            error: some(site.error),
            redirect_to: some(route.redirect_to),
            sign_in: some(route.sign_in),
            sign_in_error: some(route.error),
            guard_notes: route.guard_notes,
        }
    }
}

pub(super) async fn run(session: &mut Session<'_>, command: IngressCommand) -> Result {
    match command {
        IngressCommand::List { stale } => list(session, stale).await,
        IngressCommand::Logs(args) => logs::run(session, &args).await,
        IngressCommand::Renew { domain } => renew(session, &domain).await,
    }
}

async fn list(session: &mut Session<'_>, stale: bool) -> Result {
    let listed = session.network().list_domains(call(ListDomainsRequest { stale })).await?.into_inner();
    let sites: Vec<Site> = listed.domains.into_iter().map(Site::from).collect();
    for problem in &listed.problems {
        session.reporter.warning(one_line(problem));
    }
    session.print_list(
        &json!({ "domains": sites, "hosts": listed.hosts, "problems": listed.problems }),
        sites.iter().map(|site| &site.domain).collect::<BTreeSet<_>>().into_iter(),
        "no domains; set `blixard.vm.ports.NAME.domains` in a guest",
        |out| write_table(out, &sites),
    )
}

/// An error follows the table, which would cut off its fix.
fn write_table(out: &mut Out<'_>, sites: &[Site]) -> io::Result<()> {
    let mut table = Table::new(["URL", "VM", "HEALTHY", "CLIENTS", "CERTIFICATE", "EXPIRES"]);
    for site in sites {
        table.row([
            cell(&site.url),
            site.redirect_to.as_ref().map_or_else(|| cell(&site.vm), |target| cell(&format!("to {target}"))),
            format!("{}/{}", site.healthy_replicas, site.replicas),
            site.clients.to_owned(),
            site.certificate.to_owned(),
            or_nothing(site.expires_at_ms.map(utc)),
        ]);
    }
    table.write(out)?;
    let mut seen = BTreeSet::new();
    for site in sites {
        for note in site.guard_notes.iter().chain(&site.sign_in_error) {
            writeln!(out, "\n{}: {}", one_line(&site.url), one_line(note))?;
        }
        if let Some(error) = &site.error
            && seen.insert(&site.domain)
        {
            let next = site.next_attempt_at_ms.map(|at_ms| format!(" (next attempt: {})", utc(at_ms)));
            writeln!(out, "\n{}: {}{}", one_line(&site.domain), one_line(error), next.unwrap_or_default())?;
        }
    }
    Ok(())
}

async fn renew(session: &mut Session<'_>, domain: &Domain) -> Result {
    let request = RenewCertificateRequest { request_id: request_id()?, domain: domain.to_string() };
    let request = waiting_call(request, Duration::from_secs(45));
    let response = session.network().renew_certificate(request).await?.into_inner();
    let site = Site::from(response.domain.unwrap_or_default());
    if !response.ended {
        return Err(Failure::unfinished(format!("the order for {domain} has not ended"))
            .hint("run `blixard ingress list` later"));
    }
    if let Some(error) = &site.error {
        let error = one_line(error);
        return Err(Failure::unfinished(format!("cannot renew the certificate for {domain}: {error}")));
    }
    session.print(&site, |out| {
        let expiry = or_nothing(site.expires_at_ms.map(utc));
        writeln!(out, "{domain}: renewed; the certificate expires at {expiry}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::Terminal;

    #[test]
    fn terminal_shows_the_date_of_an_expiry() {
        let terminal = Terminal { columns: || 120, rows: || 24, colour: false, can_redraw: true };
        let site = Site::from(v1::IngressDomain { expires_at_ms: 4_102_444_800_000, ..Default::default() });
        let mut screen = Vec::new();
        write_table(&mut Out { terminal: Some(terminal), ..Out::piped(&mut screen) }, &[site]).unwrap();
        assert!(String::from_utf8(screen).unwrap().contains("2100-01-01T00:00:00Z"));
    }
}
