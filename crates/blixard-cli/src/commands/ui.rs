//! `blixard ui`: serves the dashboard on a loopback port, and makes its API calls through the current context.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::v1::ClusterHealthRequest;
use blixard_web::{Api, Dashboard, Login, OneTimeLink};
use clap::Args;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tonic::Status;
use tower::ServiceExt as _;

use crate::connect::{Channel, reconnect};
use crate::error::{Failure, Result};
use crate::output::{Format, json};
use crate::session::{Session, call};

const RECONNECT_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  blixard ui\n  blixard ui --context office --port 7480 --no-open")]
pub(crate) struct UiArgs {
    /// Port to listen on, at 127.0.0.1. By default, the system picks a free one.
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
    /// Print the link without opening a browser.
    #[arg(long)]
    pub(crate) no_open: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: &UiArgs) -> Result {
    session.announce_target();
    session.monitoring().health(call(ClusterHealthRequest::default())).await?;
    let port = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        Failure::usage(format!("cannot listen on 127.0.0.1:{port}: {error}"))
            .hint("leave out `--port` to use a free port")
    })?;
    let link = OneTimeLink::generate(listener.local_addr()?)?;
    match session.format {
        Format::Json => json::write_line(session.out, &serde_json::json!({ "url": link.href() }))?,
        Format::Table => writeln!(session.out, "{}", link.href())?,
    }
    session.out.flush()?;
    let is_opening = !args.no_open && session.out.terminal.is_some() && open_browser(&link.href());
    let action = if is_opening { "opening this link in your browser" } else { "open this link in a browser" };
    session.reporter.line(format_args!("{action}; it works once. Press Ctrl-C to stop the dashboard"));

    let channel = watch::Sender::new(session.channel.clone());
    let lost = Arc::new(Notify::new());
    let url = link.dashboard_url();
    let dashboard = Dashboard::new(api(channel.subscribe(), Arc::clone(&lost)), Login::Link(link), url);
    tokio::join!(dashboard.serve(listener), keep_connected(session, &channel, &lost));
    Ok(())
}

/// Sends each call over the current channel. A failed call is not repeated, because it may have been executed.
fn api(channel: watch::Receiver<Channel>, lost: Arc<Notify>) -> Api {
    Api::new(tower::service_fn(move |request| {
        let channel = channel.borrow().clone();
        let lost = Arc::clone(&lost);
        async move {
            channel.oneshot(request).await.map_err(|_| {
                lost.notify_one();
                let hint = "`blixard ui` is reconnecting, and prints the cause if that fails";
                with_hint(Status::unavailable("lost the connection to the daemon"), hint)
            })
        }
    }))
}

async fn keep_connected(session: &mut Session<'_>, channel: &watch::Sender<Channel>, lost: &Notify) {
    let mut reported = String::new();
    loop {
        lost.notified().await;
        let old = channel.borrow().clone();
        match reconnect(session.target, Some(old)).await {
            Ok(new) => {
                new.wait_for_rate_limit();
                channel.send_replace(new);
                reported.clear();
            }
            Err(failure) if failure.message() != reported => {
                reported = failure.message();
                session.reporter.warning(format_args!("{reported}; retrying"));
            }
            Err(_) => {}
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the desktop's opener is the only way to reach the user's browser"
)]
fn open_browser(url: &str) -> bool {
    let is_mac = cfg!(target_os = "macos");
    // Without a display, xdg-open starts a text browser, which would use up the link.
    if !is_mac && ["DISPLAY", "WAYLAND_DISPLAY"].iter().all(|name| std::env::var_os(name).is_none()) {
        return false;
    }
    let mut command = tokio::process::Command::new(if is_mac { "open" } else { "xdg-open" });
    // In a process group of its own, the browser outlives Ctrl-C.
    command
        .arg(url)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .is_ok()
}
