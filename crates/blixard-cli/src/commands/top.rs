//! `blixard top`: the resource use of VMs or hosts, as one table or redrawn in place.

pub(crate) mod report;

use std::time::Duration;

use blixard_api::v1::{ClusterHealthRequest, UsageRequest};
use blixard_api::view::{one_line, sanitize, utc};
use blixard_model::TenantName;
use clap::{Args, ValueEnum};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::args::GlobalArgs;
use crate::args::time::parse_duration;
use crate::connect::{Channel, Target, connect, connect_once};
use crate::environment::Environment;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::{Format, Out, OutputFormat, json};
use crate::session::{Session, call, write_names};
use crate::terminal::progress::{Area, Reporter, clip};
use crate::terminal::{Terminal, keys};
use report::{Top, text};

/// Each refresh calls every host.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The daemon responds within 8 s even if its hosts do not. After this time, the connection counts as lost.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(12);

const HELP: &str = "\
Examples:
  blixard top                      VMs, with the busiest first
  blixard top nodes --sort memory  hosts, with the most memory in use first
  blixard top --tenant shop --json";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct TopArgs {
    /// What to list.
    #[arg(value_enum, value_name = "LIST", default_value_t = Listing::Vms)]
    pub(crate) listing: Listing,
    /// Only list VMs of this tenant, or the hosts that run them.
    #[arg(long, value_name = "TENANT")]
    pub(crate) tenant: Option<TenantName>,
    /// Only list this node, or its VMs. May be repeated.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Vec<String>,
    /// Sort by this column. The highest use comes first.
    #[arg(long, value_enum, value_name = "COLUMN", default_value_t = SortKey::Cpu)]
    pub(crate) sort: SortKey,
    /// Time between refreshes on a terminal, at least 1s.
    #[arg(long, value_name = "TIME", value_parser = interval, default_value = "2s", conflicts_with = "once")]
    pub(crate) interval: Duration,
    /// Print one table and exit, also on a terminal.
    #[arg(long)]
    pub(crate) once: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Listing {
    Vms,
    Nodes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SortKey {
    Cpu,
    Load,
    Memory,
    Full,
    Disk,
    Network,
    Name,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text)?;
    if interval < INTERVAL_MIN { Err("the interval must be at least 1s".to_owned()) } else { Ok(interval) }
}

pub(super) async fn once(session: &mut Session<'_>, args: &TopArgs) -> Result {
    let top = read(session.channel.clone(), args).await?;
    if session.format == Format::Json {
        return json::write(session.out, &top);
    }
    session.reporter.line(text::summary(&top));
    for warning in text::warnings(&top) {
        session.reporter.warning(warning);
    }
    if session.quiet {
        return write_names(session.out, top.names().into_iter());
    }
    Ok(text::table(session.out, &top, usize::MAX)?)
}

/// The terminal for a live table, or `None` if the command prints one result.
pub(super) fn live_terminal(
    global: &GlobalArgs,
    args: &TopArgs,
    environment: &Environment<'_>,
) -> Option<Terminal> {
    let is_live = !args.once && !global.quiet && global.output() == OutputFormat::Table;
    environment.out_terminal.filter(|terminal| is_live && terminal.can_redraw)
}

/// Redraws the table until `q`, Ctrl-C or SIGTERM. Each of them restores the terminal's modes.
pub(crate) async fn live(
    target: &Target,
    args: &TopArgs,
    terminal: Terminal,
    environment: &mut Environment<'_>,
) -> Result {
    let channel = connect(target).await?;
    let top = read(channel.clone(), args).await?;
    let link = Reconnecting { target: target.without_prompts(), channel: Some(channel) };
    let input = environment.take_input();
    let reporter = Reporter::new(&mut *environment.out, Some(terminal));
    let has_keys = environment.input_is_terminal;
    let mut display = Display { reporter, terminal, now_ms: environment.now_ms, has_keys };
    let terminated = async { signal(SignalKind::terminate()).ok()?.recv().await };
    tokio::select! {
        biased;
        () = environment.interrupt.as_mut() => Ok(()),
        Some(()) = terminated, if has_keys => Ok(()),
        () = keys::quit(input), if has_keys => Ok(()),
        Err(failure) = refresh(link, args, top, &mut display) => Err(failure),
    }
}

async fn refresh(
    mut link: Reconnecting,
    args: &TopArgs,
    mut top: Top,
    display: &mut Display<'_>,
) -> Result<!> {
    let mut read_at_ms = (display.now_ms)();
    let mut outage = None;
    loop {
        display.draw(&top, outage.take())?;
        sleep(args.interval).await;
        let timed_out = |_| Err(Failure::new(ErrorKind::Unreachable, "blixardd does not respond"));
        match Box::pin(timeout(REFRESH_TIMEOUT, link.read(args))).await.unwrap_or_else(timed_out) {
            Ok(next) => (top, read_at_ms) = (next, (display.now_ms)()),
            Err(failure) if failure.kind == ErrorKind::Unreachable => {
                let reason = one_line(&failure.message());
                outage = Some(format!("retrying; last update at {}: {reason}", utc(read_at_ms)));
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// A connection that is opened again after it has broken.
struct Reconnecting {
    target: Target,
    channel: Option<Channel>,
}

impl Reconnecting {
    async fn read(&mut self, args: &TopArgs) -> Result<Top> {
        let channel = connect_once(&self.target, self.channel.take()).await?;
        let result = read(channel.clone(), args).await;
        self.channel = result.as_ref().err().is_none_or(Failure::is_temporary).then_some(channel);
        result
    }
}

async fn read(channel: Channel, args: &TopArgs) -> Result<Top> {
    let mut client = channel.monitoring();
    let tenant = args.tenant.as_ref().map_or_default(ToString::to_string);
    let health = client.health(call(ClusterHealthRequest::default())).await?.into_inner();
    let usage = client.usage(call(UsageRequest { nodes: args.node.clone(), tenant })).await?.into_inner();
    Ok(Top::new(health, usage, args))
}

struct Display<'a> {
    reporter: Reporter<'a>,
    terminal: Terminal,
    now_ms: fn() -> u64,
    /// Whether standard input is a terminal.
    has_keys: bool,
}

impl Display<'_> {
    fn draw(&mut self, top: &Top, outage: Option<String>) -> Result {
        let Some(area) = self.reporter.area() else { return Ok(()) };
        let mut lines = vec![text::summary(top)];
        lines.extend(
            outage.into_iter().chain(text::warnings(top)).map(|warning| format!("warning: {warning}")),
        );
        lines.push(String::new());
        // The heading and the footer take one row each.
        let total = top.names().len();
        let shown = area.rows.saturating_sub(lines.len() + 2).min(total);
        let mut table = Vec::new();
        let out =
            &mut Out { to: &mut table, terminal: Some(self.terminal), wide: false, now_ms: self.now_ms };
        text::table(out, top, shown)?;
        lines.extend(String::from_utf8_lossy(&table).lines().map(str::to_owned));
        let key = if self.has_keys { "q" } else { "Ctrl-C" };
        lines.push(format!("{shown} of {total} shown; press {key} to quit"));
        self.reporter.block(lines.iter().map(|line| fit(line, area)).collect());
        Ok(())
    }
}

/// A line that is too long loses its end and its colours.
fn fit(line: &str, area: Area) -> String {
    let plain = sanitize::line(line, false);
    // Tables use the terminal's last column, which is safe because a block is written without line wrapping.
    let clipped = clip(&plain, area.columns + 1);
    if clipped.len() == plain.len() { sanitize::line(line, true) } else { clipped.to_owned() }
}
