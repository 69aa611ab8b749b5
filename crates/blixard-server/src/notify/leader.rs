//! The leader sends the cluster's problems, their recoveries and a heartbeat to each receiver.
//!
//! Nothing else waits for this task, so a receiver that hangs delays only messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::access::state::Grants;
use blixard_core::model::command::{AutomationCommand, Command};
use blixard_core::notify::message::{Message, render};
use blixard_core::notify::state::{Receiver, Topic, TopicKind};
use blixard_core::notify::{Findings, Outbox};
use blixard_core::ports::webhook::{Webhook, WebhookError};
use blixard_core::problems;
use blixard_model::{ReceiverName, SecretId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::Server;
use crate::hosts::ConsoleAccess;
use crate::leader::duties::Duty;
use crate::monitor::Monitor;

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);

pub(crate) fn duty(hosts: Arc<dyn ConsoleAccess>, webhook: Arc<dyn Webhook>) -> Duty {
    Duty::new("notifications", move |server| notify(server, Arc::clone(&hosts), Arc::clone(&webhook)))
        .only_if(|state| !state.receivers.is_empty())
}

async fn notify(
    server: Server,
    hosts: Arc<dyn ConsoleAccess>,
    webhook: Arc<dyn Webhook>,
) -> Result<(), Status> {
    let monitor = Monitor::new(server.clone(), hosts);
    let mut senders: BTreeMap<ReceiverName, Sender> = BTreeMap::new();
    loop {
        // Without a quorum there are no findings, and the heartbeat stops.
        if let Some(findings) = findings(&monitor).await {
            let receivers = server.state.read(|state| state.receivers.clone());
            senders.retain(|name, _| receivers.contains_key(name));
            for name in receivers.keys() {
                senders.entry(name.clone()).or_default();
            }
            let pairs = senders.values_mut().zip(&receivers);
            let deliveries = pairs.map(|(sender, (name, receiver))| {
                sender.serve(&server, &*webhook, name, receiver, &findings)
            });
            join_all(deliveries).await;
        }
        sleep(ROUND_INTERVAL).await;
    }
}

async fn findings(monitor: &Monitor) -> Option<Findings> {
    let measured = monitor.measure().await;
    let found = monitor.read(Grants::admin(), move |view| {
        view.observed.stale.is_none().then(|| problems::derive(view, &measured).findings())
    });
    found.await.ok()?
}

/// Sends a request to the URL in a secret.
pub(crate) async fn send(
    server: &Server,
    webhook: &dyn Webhook,
    secret: &SecretId,
    message: Option<&Message>,
) -> Result<(), String> {
    let (url, _) = server.secret_value(secret).await?;
    let url = blixard_core::secret::formats::url(&url).map_err(|_| WebhookError::InvalidUrl.to_string())?;
    webhook.send(url, message).await.map_err(|error| error.to_string())
}

pub(crate) fn cluster_id(server: &Server) -> String {
    server.state.read(|state| state.identity.map(|identity| identity.cluster.to_string())).unwrap_or_default()
}

#[derive(Default)]
struct Sender {
    outbox: Outbox,
    heartbeat_at: Option<Instant>,
}

impl Sender {
    async fn serve(
        &mut self,
        server: &Server,
        webhook: &dyn Webhook,
        name: &ReceiverName,
        Receiver { policy, reported, error: known, heartbeat_error: known_of_heartbeat }: &Receiver,
        findings: &Findings,
    ) {
        // A message about its own failure would keep the receiver's outbox from emptying.
        let mut findings = findings.clone();
        findings.remove(&Topic { kind: TopicKind::Receiver, subject: name.to_string() });
        let batch = self.outbox.observe(&findings, reported, server.clock.boot());
        let mut error = if self.outbox.is_empty() { None } else { known.clone() };
        if let Some(batch) = batch {
            let message = render(policy.format, &cluster_id(server), &batch);
            error = send(server, webhook, &policy.url_secret, Some(&message)).await.err();
            if error.is_none() {
                self.outbox.delivered(&batch);
                let (raised, cleared) = batch.effect();
                record(server, AutomationCommand::Delivered { name: name.clone(), raised, cleared }).await;
            } else {
                self.outbox.failed(server.clock.boot());
            }
        }
        // The outside monitor is the only way to report a receiver that fails.
        let is_due = error.is_none() && self.heartbeat_at.is_none_or(|at| at.elapsed() >= HEARTBEAT_INTERVAL);
        let mut heartbeat_error = known_of_heartbeat.clone();
        if is_due && let Some(secret) = &policy.heartbeat_url_secret {
            self.heartbeat_at = Some(Instant::now());
            heartbeat_error = send(server, webhook, secret, None).await.err();
        }
        if (&error, &heartbeat_error) != (known, known_of_heartbeat) {
            if let Some(reason) = error.as_ref().or(heartbeat_error.as_ref()) {
                tracing::warn!(receiver = %name, reason, "cannot send a notification or a heartbeat");
            }
            record(server, AutomationCommand::DeliveryStatus { name: name.clone(), error, heartbeat_error })
                .await;
        }
    }
}

/// If this fails, the next round repeats the message.
async fn record(server: &Server, command: AutomationCommand) {
    if let Err(failure) = server.proposer_here().submit(Command::Automation(command)).await {
        tracing::info!(%failure, "cannot record a notification");
    }
}
