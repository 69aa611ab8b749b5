//! A server that a recovery on another machine has replaced. It runs no guest, and answers every call with the steps
//! that return it to the cluster.

use blixard_api::hint::with_hint;
use blixard_core::model::Role;
use blixard_model::chain;
use blixard_pki::RecoveryNotice;
use blixard_server::ReplacementCheck;
use tonic::service::{InterceptorLayer, Routes};
use tonic::{Request, Status};

use super::RunError;
use crate::config::Config;
use crate::drain::end_all_guests;
use crate::net::socket::listen;
use crate::notify;
use crate::transport::socket_listener::incoming;

pub(super) async fn run(
    config: &Config,
    check: &ReplacementCheck,
    notice: &RecoveryNotice,
    stop_signal: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let name = check.state.read(|state| state.name_of(check.node));
    let survivor = &notice.survivor;
    let text = format!(
        "the cluster was recovered on {survivor} without {name}, so {name} runs no VM and accepts no change until it rejoins"
    );
    let hint = format!(
        "run `blixard cluster token create --node {name}` on {survivor}, and then \
         `systemctl stop blixardd && blixardd rejoin TOKEN && systemctl start blixardd` here; no volume is changed"
    );
    tracing::error!(hint, "{text}");
    let (listener, _) = listen(&config.api.socket, &config.api.group)?;
    let refuse =
        move |_: Request<()>| Err::<Request<()>, _>(with_hint(Status::failed_precondition(&text), &hint));
    let api = crate::transport::http2::socket_server()
        .layer(InterceptorLayer::new(refuse))
        .serve_with_incoming(Routes::default(), incoming(listener));
    notify::ready();
    let served = async {
        tokio::select! {
            served = api => served,
            never = check.remind() => match never {},
            () = stop_signal => Ok(()),
        }
    };
    // The recovered cluster may run the same VMs on restored volumes.
    let guests = async {
        if config.node.roles.contains(&Role::Host)
            && let Err(error) = end_all_guests().await
        {
            tracing::error!(error = chain(&error), "cannot shut down the guests of a replaced server");
        }
    };
    Ok(tokio::join!(served, guests).0?)
}
