//! Calls a daemon's TLS listener at a fixed rate, whether or not earlier calls have finished.

use std::error::Error as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::{Desired, GetVmRequest, SetDesiredRequest};
use blixard_pki::AccessToken;
use clap::{Args, ValueEnum};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::api_client::{Bearer, bearer, connect, request};

/// Calls that are due while this many are unfinished are skipped, which lowers the reported rate.
const MAX_IN_FLIGHT: usize = 2000;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub(crate) struct Arguments {
    /// File that contains the API token
    #[arg(long)]
    token_file: PathBuf,
    /// Calls per second
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Duration, in seconds
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    call: Call,
    /// The VM that the calls name
    vm: String,
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Call {
    /// `VmService/Get`
    Read,
    /// `VmService/SetDesired`, with the state `running`
    Write,
}

impl Call {
    pub(crate) async fn send(self, channel: Channel, bearer: &Bearer, vm: String) -> Result<(), Status> {
        let mut client = VmServiceClient::new(channel);
        match self {
            Self::Read => client.get(request(bearer, GetVmRequest { vm, stale: false })).await.map(drop),
            Self::Write => {
                let start = SetDesiredRequest { vm, desired: Desired::Running.into(), ..Default::default() };
                client.set_desired(request(bearer, start)).await.map(drop)
            }
        }
    }
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Figures {
    /// The duration of each successful call, in milliseconds.
    latencies: Vec<f64>,
    /// The number of calls that the rate limit refused.
    limited: u32,
    /// The number of calls that failed because the server closed the connection. The next call opens a new one.
    disconnected: u32,
    /// The time until the last response.
    seconds: f64,
}

impl Figures {
    fn record(&mut self, (result, took): (Result<(), Status>, Duration)) -> anyhow::Result<()> {
        match result {
            Ok(()) => self.latencies.push(took.as_secs_f64() * 1000.0),
            // A status that the server sent has no source.
            Err(status) if status.source().is_some() => self.disconnected += 1,
            Err(status) => {
                ensure!(status.code() == Code::ResourceExhausted, "a call failed: {status}");
                self.limited += 1;
            }
        }
        Ok(())
    }
}

pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let Arguments { token_file, rate, seconds, call, vm } = arguments;
    let token: AccessToken = std::fs::read_to_string(token_file)?.parse()?;
    let (channel, bearer) = (connect(&token).await?, bearer(&token)?);
    let (mut calls, mut figures, begun) = (JoinSet::new(), Figures::default(), Instant::now());
    for number in 0..rate * seconds {
        if let Some(pause) = (Duration::from_secs(number.into()) / rate).checked_sub(begun.elapsed()) {
            sleep(pause).await;
        }
        while let Some(finished) = calls.try_join_next() {
            figures.record(finished?)?;
        }
        if calls.len() < MAX_IN_FLIGHT {
            let (channel, bearer, vm, sent) = (channel.clone(), bearer.clone(), vm.clone(), Instant::now());
            calls.spawn(async move {
                let result = timeout(CALL_TIMEOUT, call.send(channel, &bearer, vm)).await;
                (result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response"))), sent.elapsed())
            });
        }
    }
    while let Some(finished) = calls.join_next().await {
        figures.record(finished?)?;
    }
    figures.seconds = begun.elapsed().as_secs_f64();
    println!("{}", serde_json::to_string(&figures)?);
    Ok(())
}
