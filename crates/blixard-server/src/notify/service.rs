//! `NotificationService`: lists the receivers, and sends a test message.

use std::sync::Arc;

use blixard_api::hint::with_hint;
use blixard_api::v1::notification_service_server::{self as api, NotificationServiceServer};
use blixard_api::v1::{
    ListReceiversRequest, ListReceiversResponse, NotificationReceiver, TestReceiverRequest,
    TestReceiverResponse,
};
use blixard_core::notify::message::render_test;
use blixard_core::notify::state::Receiver;
use blixard_core::ports::webhook::Webhook;
use blixard_model::ReceiverName;
use futures_util::future::OptionFuture;
use tonic::{Request, Response, Status};

use super::leader::{cluster_id, send};
use crate::Server;
use crate::service::{Bounded, Reply, parse};

pub type NotificationService = Bounded<NotificationServiceServer<NotificationApi>>;

pub fn notification_service(server: &Server, webhook: Arc<dyn Webhook>) -> NotificationService {
    Bounded(NotificationServiceServer::new(NotificationApi { server: server.clone(), webhook }))
}

#[derive(Clone)]
pub struct NotificationApi {
    server: Server,
    webhook: Arc<dyn Webhook>,
}

fn view((name, receiver): (&ReceiverName, &Receiver)) -> NotificationReceiver {
    NotificationReceiver {
        name: name.to_string(),
        format: receiver.policy.format.name().to_owned(),
        has_heartbeat: receiver.policy.heartbeat_url_secret.is_some(),
        open_problems: receiver.reported.len() as u64,
        error: receiver.error.clone().unwrap_or_default(),
        heartbeat_error: receiver.heartbeat_error.clone().unwrap_or_default(),
    }
}

#[tonic::async_trait]
impl api::NotificationService for NotificationApi {
    async fn list(&self, request: Request<ListReceiversRequest>) -> Reply<ListReceiversResponse> {
        self.server.linearize_unless(request.get_ref().stale).await?;
        let receivers = self.server.state.read(|state| state.receivers.iter().map(view).collect());
        Ok(Response::new(ListReceiversResponse { receivers }))
    }

    async fn test(&self, request: Request<TestReceiverRequest>) -> Reply<TestReceiverResponse> {
        let server = &self.server;
        let webhook = self.webhook.as_ref();
        let (TestReceiverRequest { name }, caller) = server.called(request)?;
        let name: ReceiverName = parse(&name)?;
        caller.audit_object(format_args!("receiver {name}"));
        server.linearize().await?;
        let policy =
            server.state.read(|state| Some(state.receivers.get(&name)?.policy.clone())).ok_or_else(|| {
                let hint = "declare it in `blixard.cluster.notifications`, and run `blixard cluster apply`";
                with_hint(Status::not_found(format!("receiver {name} not found")), hint)
            })?;
        let message = render_test(policy.format, &cluster_id(server));
        let heartbeat =
            policy.heartbeat_url_secret.as_ref().map(|secret| send(server, webhook, secret, None));
        let (sent, heartbeat) = tokio::join!(
            send(server, webhook, &policy.url_secret, Some(&message)),
            OptionFuture::from(heartbeat)
        );
        Ok(Response::new(TestReceiverResponse {
            error: sent.err().unwrap_or_default(),
            has_heartbeat: heartbeat.is_some(),
            heartbeat_error: heartbeat.and_then(Result::err).unwrap_or_default(),
        }))
    }
}
