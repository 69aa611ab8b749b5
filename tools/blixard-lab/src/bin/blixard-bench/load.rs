//! Closed-loop load: each caller writes, waits for the response and writes again.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_pki::AccessToken;
use bytes::Bytes;
use clap::Args;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::api_calls::Call;
use crate::api_client::{self, Bearer};
use crate::etcd::kv_client::KvClient;
use crate::etcd::maintenance_client::MaintenanceClient;
use crate::etcd::{PutRequest, StatusRequest};

/// Callers per connection. A typical client uses only one or a few connections.
const CALLERS_PER_CONNECTION: usize = 64;

#[derive(Args)]
pub(crate) struct Arguments {
    /// Target, as http://host:port
    #[arg(long, default_value = "")]
    endpoint: String,
    /// Connect with TLS, and trust the certificate in this PEM file
    #[arg(long)]
    ca: Option<PathBuf>,
    /// Instead of writing keys, start the VM `load` through the daemon of this API token
    #[arg(long)]
    token_file: Option<PathBuf>,
    /// Number of concurrent callers
    #[arg(long)]
    callers: usize,
    /// Measurement duration, in milliseconds
    #[arg(long)]
    measure_ms: u64,
    /// Warm-up duration, in milliseconds
    #[arg(long, default_value_t = 0)]
    warm_ms: u64,
    /// Value size, in bytes
    #[arg(long, default_value_t = 300)]
    value: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Write each key once and stop
    #[arg(long)]
    fill: bool,
}

#[derive(Debug, Serialize)]
struct Report {
    /// Writes acknowledged during the measurement.
    writes: usize,
    /// Writes acknowledged, including the warm-up.
    all_writes: usize,
    errors: usize,
    seconds: f64,
    p50_us: u32,
    p99_us: u32,
    max_us: u32,
}

/// One caller's results.
#[derive(Default)]
struct Seen {
    latencies: Vec<u32>,
    early: usize,
    errors: usize,
}

pub(crate) fn endpoint(address: &str) -> anyhow::Result<Endpoint> {
    Ok(Endpoint::from_shared(address.to_owned())?.tcp_nodelay(true))
}

pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    ensure!(arguments.callers > 0, "--callers must be at least 1");
    let token = arguments.token_file.as_ref().map(std::fs::read_to_string).transpose()?;
    let token = token.map(|text| text.parse::<AccessToken>()).transpose()?;
    let mut channels = Vec::new();
    for _ in 0..arguments.callers.div_ceil(CALLERS_PER_CONNECTION) {
        channels.push(match (&token, &arguments.ca) {
            (Some(token), _) => api_client::connect(token).await?,
            (None, Some(ca)) => api_client::connect_trusting(ca, &endpoint(&arguments.endpoint)?).await?,
            (None, None) => endpoint(&arguments.endpoint)?.connect().await.context("cannot connect")?,
        });
    }
    let begun = Instant::now();
    let from = begun + Duration::from_millis(arguments.warm_ms);
    let until = from + Duration::from_millis(arguments.measure_ms);
    let mut callers = JoinSet::new();
    for (caller, channel) in (0..arguments.callers).zip(channels.iter().cycle()) {
        let plan = Plan {
            bearer: token.as_ref().map_or(Ok(None), api_client::bearer)?,
            value: Bytes::from(vec![b'v'; arguments.value]),
            next: caller as u64,
            step: arguments.callers as u64,
            keys: arguments.keys,
            fill: arguments.fill,
            from,
            until,
        };
        callers.spawn(call(channel.clone(), plan));
    }
    let mut seen = Seen::default();
    while let Some(of_one) = callers.join_next().await {
        let of_one = of_one?;
        seen.latencies.extend(of_one.latencies);
        seen.early += of_one.early;
        seen.errors += of_one.errors;
    }
    let seconds = if arguments.fill {
        begun.elapsed().as_secs_f64()
    } else {
        Duration::from_millis(arguments.measure_ms).as_secs_f64()
    };
    seen.latencies.sort_unstable();
    let report = Report {
        writes: seen.latencies.len(),
        all_writes: seen.latencies.len() + seen.early,
        errors: seen.errors,
        seconds,
        p50_us: quantile(&seen.latencies, 50),
        p99_us: quantile(&seen.latencies, 99),
        max_us: seen.latencies.last().copied().unwrap_or_default(),
    };
    println!("{}", serde_json::to_string(&report)?);
    Ok(())
}

fn quantile(sorted: &[u32], percent: usize) -> u32 {
    sorted.get(sorted.len().saturating_sub(1) * percent / 100).copied().unwrap_or_default()
}

struct Plan {
    bearer: Bearer,
    value: Bytes,
    next: u64,
    step: u64,
    keys: u64,
    fill: bool,
    from: Instant,
    until: Instant,
}

async fn call(channel: Channel, mut plan: Plan) -> Seen {
    let mut client = KvClient::new(channel.clone());
    let mut seen = Seen::default();
    loop {
        let begun = Instant::now();
        if (plan.fill && plan.next >= plan.keys) || (!plan.fill && begun >= plan.until) {
            return seen;
        }
        let key = format!("key-{:012}", plan.next % plan.keys).into();
        let answer = if plan.bearer.is_some() {
            Call::Write.send(channel.clone(), &plan.bearer, "load".to_owned()).await
        } else {
            client.put(PutRequest { key, value: plan.value.clone() }).await.map(drop)
        };
        let ended = Instant::now();
        match answer {
            Err(_) => {
                seen.errors += 1;
                // Retry immediately, but let other tasks run first.
                tokio::task::yield_now().await;
                continue;
            }
            Ok(()) if !plan.fill && ended > plan.until => {}
            Ok(()) if ended < plan.from => seen.early += 1,
            Ok(()) => {
                seen.latencies.push(u32::try_from((ended - begun).as_micros()).unwrap_or(u32::MAX));
            }
        }
        plan.next += plan.step;
    }
}

/// Prints the index of the endpoint that is the leader.
pub(crate) async fn leader(endpoints: &[String]) -> anyhow::Result<()> {
    for (number, address) in endpoints.iter().enumerate() {
        let Ok(channel) = endpoint(address)?.connect().await else { continue };
        let Ok(status) = MaintenanceClient::new(channel).status(StatusRequest {}).await else { continue };
        let status = status.into_inner();
        if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader) {
            println!("{number}");
            return Ok(());
        }
    }
    anyhow::bail!("none of the endpoints is the leader")
}
