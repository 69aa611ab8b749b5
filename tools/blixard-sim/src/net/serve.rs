//! Serves peer requests in a node's own runtime.

use std::time::Duration;

use blixard_core::ports::peer::{
    Incoming, PeerError, PeerRefusal, ReceivedMessages, SenderGone, SharedPeerEndpoint,
};
use blixard_model::NodeId;
use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Answer, Delivery, End, Net};

/// Serves requests until dropped or until the node is unplugged. Byte stream connections are passed to `ends`.
pub(crate) async fn serve(
    net: Net,
    me: NodeId,
    endpoint: SharedPeerEndpoint,
    ends: mpsc::UnboundedSender<End>,
) {
    let mut deliveries = net.plug(me);
    let mut handlers = JoinSet::new();
    while let Some(delivery) = deliveries.recv().await {
        while handlers.try_join_next().is_some() {}
        match delivery {
            // Dropping the connection closes it if no server is running.
            Delivery::Stream { end } => drop(ends.send(end)),
            delivery => drop(handlers.spawn(handle(net.clone(), me, endpoint.clone(), delivery))),
        }
    }
}

async fn handle(net: Net, me: NodeId, endpoint: SharedPeerEndpoint, delivery: Delivery) {
    match delivery {
        Delivery::Stream { .. } => {}
        Delivery::Call { from, call, message, answer } => {
            let Some(message) = net.arrive(from, me, message).await else { return };
            let answered = endpoint.answer(call, message).await;
            // The caller may have stopped waiting.
            drop(answer.send(reply(&net, me, from, answered)));
        }
        Delivery::Snapshot { from, pieces, answer } => {
            let answered = endpoint.install_snapshot(arriving(pieces)).await;
            drop(answer.send(reply(&net, me, from, answered)));
        }
        Delivery::Append { messages, answers, back } => {
            let mut given = endpoint.append(arriving(messages));
            let mut before = Duration::ZERO;
            while let Some(Ok(answer)) = given.next().await {
                let Some(stamped) = back.send(answer, &mut before) else {
                    // On a broken connection the other end must not see a clean end of stream.
                    return answers.closed().await;
                };
                if answers.send(stamped).is_err() {
                    return;
                }
            }
        }
    }
}

/// Converts incoming messages to the endpoint's stream type.
fn arriving(messages: Incoming) -> ReceivedMessages {
    messages.map(|message| message.map_err(|gone| SenderGone { reason: gone.to_string() })).boxed()
}

fn reply(net: &Net, me: NodeId, to: NodeId, answered: Result<Bytes, PeerRefusal>) -> Answer {
    match answered {
        Ok(message) => net.send(me, to, message).map(Ok),
        Err(refusal) => Some(Err(PeerError::Refused { node: me, reason: refusal.to_string() })),
    }
}
