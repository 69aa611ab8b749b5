//! Measures the time until any node accepts a write again.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::etcd::PutRequest;
use crate::etcd::kv_client::KvClient;
use crate::load::endpoint;

/// Interval between writes to each endpoint. Earlier writes stay pending, and their responses count too.
const INTERVAL: Duration = Duration::from_millis(5);
/// Overall timeout.
const LIMIT: Duration = Duration::from_secs(30);

pub(crate) async fn run(endpoints: &[String]) -> anyhow::Result<()> {
    let mut clients = Vec::new();
    for address in endpoints {
        clients.push(KvClient::new(endpoint(address)?.connect().await.context("cannot connect")?));
    }
    println!("ready");
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    let begun = Instant::now();
    tokio::time::timeout(LIMIT, first_write(&clients)).await.context("no write was accepted")??;
    println!("{}", begun.elapsed().as_micros());
    Ok(())
}

async fn first_write(clients: &[KvClient<Channel>]) -> anyhow::Result<()> {
    let mut pending = JoinSet::new();
    let mut turns = tokio::time::interval(INTERVAL);
    loop {
        tokio::select! {
            _ = turns.tick() => {
                for client in clients {
                    let mut client = client.clone();
                    let put = PutRequest { key: Bytes::from_static(b"failover"), value: Bytes::from_static(b"1") };
                    pending.spawn(async move { client.put(put).await });
                }
            }
            Some(answer) = pending.join_next() => {
                if answer?.is_ok() {
                    return Ok(());
                }
            }
        }
    }
}
