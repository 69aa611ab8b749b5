//! The leader obtains the certificates that are due.
//!
//! HTTP challenges, DNS challenges and supplied certificates each have their own queue, so that a slow DNS provider
//! delays no other domain. See docs/design/ingress.md.

use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::InspectNetworkRequest;
use blixard_core::ingress::state::{Acme, CertificateSupply, IngressPolicy, Issued, OrderFailure, Origin};
use blixard_core::model::command::{Command, IngressCommand};
use blixard_core::model::{ClusterState, KeyPurpose};
use blixard_core::ports::ingress::{AcmeClient, CertificateOrder};
use blixard_core::time::UnixMillis;
use blixard_model::{Domain, NodeId, Revision, Sha256Hash};
use blixard_pki::{ClusterKey, WebCertificate};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::Server;
use crate::hosts::ConsoleAccess;
use crate::leader::duties::Duty;
use crate::status::internal;

/// The longest sleep, so that a change of the clock is noticed.
const SLEEP_MAX: Duration = Duration::from_mins(1);
/// The shortest time between two searches for a due certificate.
const SEARCH_PAUSE: Duration = Duration::from_millis(200);
/// How long the proxies have to learn a domain before its challenge.
const PROXY_TIMEOUT: Duration = Duration::from_secs(8);

struct Issuer {
    server: Server,
    hosts: Arc<dyn ConsoleAccess>,
    client: Arc<dyn AcmeClient>,
}

type Queue = fn(&CertificateSupply<'_>) -> bool;

pub(crate) fn duties(hosts: &Arc<dyn ConsoleAccess>, client: &Arc<dyn AcmeClient>) -> Vec<Duty> {
    let queues: [Queue; 3] = [
        |source| matches!(source, CertificateSupply::Http(_)),
        |source| matches!(source, CertificateSupply::Dns(..)),
        |source| matches!(source, CertificateSupply::Secret(_)),
    ];
    let duty = |queue| {
        let hosts = Arc::clone(hosts);
        let client = Arc::clone(client);
        let work = move |server| {
            Issuer { server, hosts: Arc::clone(&hosts), client: Arc::clone(&client) }.work(queue)
        };
        Duty::new("certificates", work).only_if(|state| !state.ingress.routes.is_empty())
    };
    queues.map(duty).into()
}

fn before_contact(reason: impl Into<String>) -> OrderFailure {
    OrderFailure { reason: reason.into(), has_reached_authority: false, limited_until: None }
}

/// The certificate that is due first.
fn next(state: &ClusterState, queue: Queue, now: UnixMillis) -> Option<(UnixMillis, Domain)> {
    let wanted = state.ingress.wanted().into_iter().filter(|(_, source)| queue(source));
    let due = wanted.filter_map(|(name, source)| Some((state.certificate_due(name, source, now)?, name)));
    due.min().map(|(at, name)| (at, name.clone()))
}

/// The current chain, if another public server has issued it. The new server may be one for staging, which no client trusts.
fn chain_to_match(state: &ClusterState, name: &Domain, acme: &Acme) -> Option<String> {
    let Origin::Acme { server, chain, .. } = &state.ingress.served(name)?.1.origin else { return None };
    (*server != acme.server && acme.ca_certificate.is_none()).then(|| chain.clone())
}

impl Issuer {
    async fn work(self, queue: Queue) -> Result<(), Status> {
        let mut changes = self.server.state.changes();
        loop {
            changes.mark_unchanged();
            let now = self.server.clock.wall();
            match self.server.state.read(|state| next(state, queue, now)) {
                Some((at, name)) if at <= now => self.attempt(&name).await?,
                due => {
                    let wait = due.map_or(SLEEP_MAX, |(at, _)| Duration::from_millis(at.since(now)));
                    drop(timeout(wait.min(SLEEP_MAX), changes.changed()).await);
                    sleep(SEARCH_PAUSE).await;
                }
            }
        }
    }

    async fn attempt(&self, name: &Domain) -> Result<(), Status> {
        let server = &self.server;
        let key = server.key_for(KeyPurpose::Secrets).await?;
        let (policy, attempt) = server.state.read(|ClusterState { ingress, .. }| {
            (ingress.policy.clone(), ingress.certificates.get(name).map_or(0, |record| record.attempt) + 1)
        });
        let thumbprint = policy.acme.as_ref().map(|_| key.acme_account()).transpose().map_err(internal)?;
        let thumbprint = thumbprint.map(|account| account.thumbprint());
        let begin = IngressCommand::Begin { name: name.clone(), attempt, thumbprint };
        server.proposer_here().submit(Command::Ingress(begin)).await?;
        let result = self.obtain(name, &policy, &key).await;
        match &result {
            Ok(_) => tracing::info!(%name, "obtained a certificate"),
            Err(failure) => tracing::warn!(%name, reason = failure.reason, "cannot obtain a certificate"),
        }
        let end = IngressCommand::End { name: name.clone(), attempt, result };
        server.proposer().submit(Command::Ingress(end)).await?;
        Ok(())
    }

    async fn obtain(
        &self,
        name: &Domain,
        policy: &IngressPolicy,
        key: &ClusterKey,
    ) -> Result<Issued, OrderFailure> {
        let (acme, dns) = match policy.source_of(name).map(|(_, source)| source) {
            None => return Err(before_contact("the policy has changed")),
            Some(CertificateSupply::Secret(id)) => {
                let (certificate, version) =
                    self.server.supplied_certificate(name, id).await.map_err(before_contact)?;
                let checked = certificate.check(None, self.server.clock.wall());
                checked.map_err(|error| before_contact(format!("cannot use the secret {id}: {error}")))?;
                return Ok(certificate.issued(Origin::Secret { id: id.clone(), version }));
            }
            Some(CertificateSupply::Http(acme)) => (acme, None),
            Some(CertificateSupply::Dns(acme, settings)) => {
                let variables = match &settings.environment_secret {
                    Some(id) => self.server.secret_value(id).await.map_err(before_contact)?.0,
                    None => Vec::new(),
                };
                (acme, Some((settings.clone(), variables)))
            }
        };
        self.client.check().map_err(|error| before_contact(error.to_string()))?;
        if dns.is_none() {
            self.await_proxies().await?;
        }
        let failed = |error: &dyn std::error::Error| before_contact(format!("cannot create a key: {error}"));
        let nonce = Sha256Hash::of(&self.server.entropy.id());
        let private_key = key.certificate_key(name, nonce).map_err(|error| failed(&error))?;
        let account_key = key.acme_account().map_err(|error| failed(&error))?.to_pem();
        let request = private_key.request(name).map_err(|error| failed(&error))?;
        let at = self.server.clock.wall();
        let order =
            CertificateOrder { name: name.clone(), acme: acme.clone(), account_key, request, dns, at };
        let chain = self.client.order(order).await?;
        let current = self.server.state.read(|state| chain_to_match(state, name, acme));
        let certificate =
            WebCertificate::parse(name, format!("{chain}\n{}", private_key.to_pem()).as_bytes())
                .and_then(|new| new.check(current.as_deref(), self.server.clock.wall()).map(|()| new))
                .map_err(|error| OrderFailure {
                    reason: format!("cannot use the authority's response: {error}"),
                    has_reached_authority: true,
                    limited_until: None,
                })?;
        let server = acme.server.clone();
        let chain = certificate.chain().to_owned();
        Ok(certificate.issued(Origin::Acme { server, chain, key: key.fingerprint(), nonce }))
    }

    /// A challenge that reaches a proxy too early fails, and counts against the authority's limits.
    async fn await_proxies(&self) -> Result<(), OrderFailure> {
        let (revision, hosts): (_, Vec<NodeId>) = self.server.state.read(|state| {
            let hosts = state
                .ingress_hosts()
                .filter(|(_, proxy)| proxy.problem.is_none() || proxy.ports.contains(&80));
            (state.ingress.revision, hosts.map(|(id, _)| id).collect())
        });
        let ready =
            join_all(hosts.into_iter().map(|host| timeout(PROXY_TIMEOUT, self.await_proxy(host, revision))))
                .await;
        if ready.iter().any(Result::is_ok) {
            return Ok(());
        }
        Err(before_contact("no ingress host serves port 80, so none can answer the challenge"))
    }

    async fn await_proxy(&self, host: NodeId, revision: Revision) {
        let applied = || async {
            let response =
                self.hosts.network_of(host).await.ok()?.inspect(InspectNetworkRequest { probe: false }).await;
            response.ok()?.into_inner().proxy_revision
        };
        while applied().await.is_none_or(|applied| applied < revision.0) {
            sleep(SEARCH_PAUSE).await;
        }
    }
}
