//! Dispatches commands, and holds the helpers that they share.

mod access;
mod audit;
mod backup;
mod change;
mod clients;
mod cluster;
mod context;
mod delete;
mod deploy;
mod deployment;
mod diff;
mod doctor;
mod drain;
mod events;
mod explain;
mod failover;
mod gc;
mod group;
mod guest;
mod import;
mod join;
mod journal;
mod keys;
mod logs;
mod network;
mod node;
mod packaging;
mod placement;
mod progress;
mod proxy;
mod rotate_ca;
mod rotate_key;
mod secret;
mod status;
mod targets;
mod task;
mod token;
pub(crate) mod top;
mod ui;
mod vm;
mod volume;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _, Write};
use std::time::Duration;

use crate::args::access::TenantCommand;
use crate::args::cluster::{ClusterCommand, TokenCommand};
use crate::args::network::NetworkCommand;
use crate::args::node::NodeCommand;
use crate::args::vm::VmCommand;
use crate::args::volume::VolumeCommand;
use crate::args::{Cli, Command};
use crate::connect::{Channel, Target, connect};
use crate::error::{ErrorKind, Failure};
use crate::output::screen::Screen;
use crate::output::style::Out;
use crate::output::{Format, OutputFormat, json};
use crate::run::{Environment, SUCCESS};
use bytes::Bytes;
use change::Action;
pub(crate) use deploy::Unlisted;
use progress::Reporter;
use serde::Serialize;

/// Timeout of a call, in addition to any time that the call asks the daemon to wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The daemon connection and the output streams of one command.
struct Session<'a> {
    channel: Channel,
    format: Format,
    /// Whether list commands print only names (`--quiet`).
    quiet: bool,
    poll_interval: Duration,
    out: &'a mut Out<'a>,
    reporter: Reporter<'a>,
}

impl Session<'_> {
    /// Prints a result in the selected format.
    fn print(
        &mut self,
        json: &impl Serialize,
        write_text: impl FnOnce(&mut Out<'_>) -> io::Result<()>,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Json => json::write(self.out, json),
            Format::Table => Ok(write_text(self.out)?),
        }
    }

    /// Prints a result whose text is one line.
    fn print_line(&mut self, json: &impl Serialize, text: impl Display) -> Result<(), Failure> {
        self.print(json, |out| writeln!(out, "{text}"))
    }

    /// Prints a list. `--quiet` prints only the names, and an empty table is replaced by a note on standard error.
    fn print_list(
        &mut self,
        json: &impl Serialize,
        names: impl ExactSizeIterator<Item = impl Display>,
        empty_note: &str,
        write_table: impl FnOnce(&mut Out<'_>) -> io::Result<()>,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Table if self.quiet => write_names(self.out, names),
            Format::Table if names.len() == 0 => {
                self.reporter.line(empty_note);
                Ok(())
            }
            _ => self.print(json, write_table),
        }
    }
}

/// Runs a command and returns its exit code, which is not zero only if it comes from a program in a guest.
pub(crate) async fn run(cli: Cli, environment: &mut Environment<'_>) -> Result<u8, Failure> {
    let target = match cli.command {
        // These commands must work whatever the contexts file contains.
        Command::Context(_) | Command::Proxy | Command::Completions { .. } | Command::Man { .. } => {
            Target::Socket(cli.socket.clone())
        }
        _ => crate::context::select(&cli, &environment.remote_access, environment.err_terminal.is_some())?,
    };
    if let Command::Vm(VmCommand::Console { vm, read_only: false }) = &cli.command
        && environment.input_is_terminal
        && environment.out_terminal.is_some()
        && Format::from(cli.output()) != Format::Json
        && Box::pin(guest::console::run(&target, &vm.vm, environment)).await?
    {
        return Ok(SUCCESS);
    }
    if let Command::Top(args) = &cli.command
        && let Some(terminal) = top::live_terminal(&cli, args, environment)
    {
        return Box::pin(top::live(&target, args, terminal, environment)).await.map(|()| SUCCESS);
    }
    match &cli.command {
        Command::Vm(VmCommand::Guest(command)) => guest::run(&cli, &target, command, environment).await,
        Command::Proxy => proxy::run(&cli.socket, environment).await.map(|()| SUCCESS),
        _ => run_formatted(cli, &target, environment).await.map(|()| SUCCESS),
    }
}

/// Runs a command that formats its own output, unlike the commands that pass on the bytes of a guest.
async fn run_formatted(cli: Cli, target: &Target, environment: &mut Environment<'_>) -> Result<(), Failure> {
    let output = cli.output();
    let quiet = cli.quiet;
    let format = Format::from(output);
    let is_raw = matches!(&cli.command, Command::Logs(args) | Command::Vm(VmCommand::Logs(args)) if args.raw);
    let mut screen;
    let to: &mut dyn Write = if environment.out_terminal.is_some() && !is_raw {
        screen = Screen::new(&mut *environment.out);
        &mut screen
    } else {
        &mut *environment.out
    };
    let wide = output == OutputFormat::Wide;
    let out = &mut Out { to: &mut *to, terminal: environment.out_terminal, wide, now_ms: environment.now_ms };
    let result = match cli.command {
        Command::Completions { shell } => packaging::completions(shell, out),
        Command::Man { dir } => packaging::manual(&dir),
        Command::Context(ref command) => {
            context::run(&cli, command, &environment.remote_access, &mut environment.input, out)
        }
        Command::Version => status::version(out, format, target).await,
        Command::Doctor { state_dir } => {
            doctor::run(out, format, target, (environment.probe)(state_dir)).await
        }
        Command::Cluster(ClusterCommand::Join { .. }) if matches!(target, Target::Api(_)) => {
            Err(Failure::new(ErrorKind::Usage, "`cluster join` cannot use an API token")
                .hint("run it as root on the machine that joins, with `--context local` or an SSH context"))
        }
        command => {
            // Connect first, so that a missing daemon is reported before slow work such as locking a flake.
            let channel = connect(target).await?;
            let redrawable = environment.err_terminal.filter(|terminal| terminal.can_redraw);
            let reporter = if quiet {
                Reporter::quiet(&mut *environment.err)
            } else {
                Reporter::new(&mut *environment.err, redrawable)
            };
            let poll_interval = environment.poll_interval;
            let session = &mut Session { channel, format, quiet, poll_interval, out, reporter };
            match command {
                Command::Deploy(args) => {
                    announce(session, target);
                    session.channel.wait_for_rate_limit();
                    deploy::run(session, args, &environment.nix, environment.interrupt.as_mut()).await
                }
                Command::Plan(args) => {
                    announce(session, target);
                    session.channel.wait_for_rate_limit();
                    deploy::run(session, args.into(), &environment.nix, environment.interrupt.as_mut()).await
                }
                Command::Ui(args) => {
                    announce(session, target);
                    Box::pin(ui::run(session, target, &args)).await
                }
                Command::Rollback(args) => {
                    announce(session, target);
                    let can_ask = environment.input_is_terminal && environment.err_terminal.is_some();
                    let keyboard =
                        can_ask.then(|| std::mem::replace(&mut environment.input, Box::new(io::empty())));
                    deploy::rollback::flake(session, &args, keyboard, environment.interrupt.as_mut()).await
                }
                Command::Vm(VmCommand::Rollback(args)) => {
                    announce(session, target);
                    deploy::rollback::vm(session, &args, environment.interrupt.as_mut()).await
                }
                Command::Cluster(ClusterCommand::Join { token, no_wait }) => {
                    let token = join::read_token(token, &mut environment.input)?;
                    join::run(session, target, token, no_wait).await
                }
                Command::Cluster(ClusterCommand::Apply(args)) => {
                    announce(session, target);
                    access::apply(session, args, &environment.nix).await
                }
                Command::Volume(VolumeCommand::Import(args)) => import::run(session, target, &args).await,
                Command::Secret(command) => {
                    let input = (!environment.input_is_terminal).then_some(&mut environment.input);
                    secret::run(session, command, input).await
                }
                command => dispatch(session, command).await,
            }
        }
    };
    // Flush standard output even if the command failed, so that its output appears before the error message.
    let flushed = to.flush();
    result.and_then(|()| Ok(flushed?))
}

/// Names a remote cluster before a command changes it.
fn announce(session: &mut Session<'_>, target: &Target) {
    if let Some(description) = target.description() {
        session.reporter.line(format_args!("using {description}"));
    }
}

/// Runs a command that needs only the daemon.
async fn dispatch(session: &mut Session<'_>, command: Command) -> Result<(), Failure> {
    match command {
        Command::Vm(command) => vm_command(session, command).await,
        Command::Ps(args) => vm_command(session, VmCommand::List(args)).await,
        Command::Logs(args) => vm_command(session, VmCommand::Logs(args)).await,
        Command::Volume(VolumeCommand::List { tenant, stale }) => {
            volume::list(session, tenant, stale.stale).await
        }
        Command::Volume(VolumeCommand::Delete(args)) => volume::delete(session, &args).await,
        Command::Volume(VolumeCommand::Forget(args)) => volume::forget(session, &args).await,
        Command::Deployment(command) => Box::pin(deployment::run(session, command)).await,
        Command::Task(command) => Box::pin(task::run(session, command)).await,
        Command::Node(command) => node_command(session, command).await,
        Command::Cluster(command) => cluster_command(session, command).await,
        Command::Network(NetworkCommand::Check) => network::check(session).await,
        Command::Rebalance(args) => placement::rebalance(session, &args).await,
        Command::Events(args) => events::list(session, &args).await,
        Command::Watch(filter) => events::watch(session, &filter).await,
        Command::Gc(args) => gc::run(session, &args).await,
        Command::Status => status::run(session).await,
        Command::Top(args) => Box::pin(top::once(session, &args)).await,
        Command::Tenant(TenantCommand::List) => access::tenants(session).await,
        Command::Token(command) => access::token(session, command).await,
        Command::Whoami => access::whoami(session).await,
        Command::Audit(args) => audit::run(session, args).await,
        // These commands never get here, because `run_formatted` handles them itself.
        Command::Deploy(_)
        | Command::Plan(_)
        | Command::Rollback(_)
        | Command::Ui(_)
        | Command::Secret(_)
        | Command::Volume(VolumeCommand::Import(_))
        | Command::Doctor { .. }
        | Command::Context(_)
        | Command::Proxy
        | Command::Version
        | Command::Completions { .. }
        | Command::Man { .. } => Ok(()),
    }
}

async fn node_command(session: &mut Session<'_>, command: NodeCommand) -> Result<(), Failure> {
    match command {
        NodeCommand::List { labels, stale } => node::list(session, &labels.selector, stale.stale).await,
        NodeCommand::Show { node, stale } => node::show(session, &node.node, stale.stale).await,
        NodeCommand::Cordon(args) => node::cordon(session, args).await,
        NodeCommand::Uncordon(args) => node::uncordon(session, args).await,
        NodeCommand::Drain(args) if args.dry_run => drain::preview(session, &args.node.node).await,
        NodeCommand::Drain(args) => drain::run(session, args).await,
        NodeCommand::Rename { node, name } => node::rename(session, node.node, &name).await,
        NodeCommand::Lost(args) => node::lost(session, args).await,
        NodeCommand::Remove(args) if args.dry_run => node::preview_removal(session, &args.node).await,
        NodeCommand::Remove(args) => cluster::remove(session, &args).await,
    }
}

async fn cluster_command(session: &mut Session<'_>, command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init => cluster::init(session).await,
        ClusterCommand::Token(TokenCommand::Create { ttl, roles, node }) => {
            token::create(session, ttl, &roles, node).await
        }
        ClusterCommand::Token(TokenCommand::List) => token::list(session).await,
        ClusterCommand::Token(TokenCommand::Revoke { token }) => token::revoke(session, &token).await,
        // These commands never get here, because `run_formatted` handles them itself.
        ClusterCommand::Join { .. } | ClusterCommand::Apply(_) => Ok(()),
        ClusterCommand::Failover(command) => failover::run(session, command).await,
        ClusterCommand::Network(command) => network::run(session, command).await,
        ClusterCommand::Backup(args) => backup::run(session, args).await,
        ClusterCommand::RotateCa(args) => rotate_ca::run(session, args).await,
        ClusterCommand::RotateKey(args) => rotate_key::cluster_key(session, args).await,
        ClusterCommand::RotateApiKey(args) => rotate_key::api_key(session, args).await,
        ClusterCommand::Status { digest } => cluster::status(session, digest).await,
        ClusterCommand::Preemption { to } => placement::preemption(session, to).await,
    }
}

/// Runs a `vm` command. If its name is not that of a VM, runs it on the group with that name.
async fn vm_command(session: &mut Session<'_>, command: VmCommand) -> Result<(), Failure> {
    let (failure, name) = match (vm_action(session, &command).await, command.vm()) {
        (Err(failure), Some(name)) if failure.kind == ErrorKind::NotFound => (failure, name.clone()),
        (result, _) => return result,
    };
    let vms = vm::list_for_lookup(session.vms(), command.is_stale()).await;
    match group::Group::among(&vms, &name) {
        Some(group) => Box::pin(group::run(session, command, &group)).await,
        None => Err(vm::hint_similar_names(&vms, &name, failure)),
    }
}

async fn vm_action(session: &mut Session<'_>, command: &VmCommand) -> Result<(), Failure> {
    match command {
        VmCommand::List(args) if args.watch => vm::watch(session, args).await,
        VmCommand::List(args) => vm::list(session, args).await,
        VmCommand::Show { vm, stale } => vm::show(session, &vm.vm, stale.stale).await,
        VmCommand::Explain { vm, stale } => explain::run(session, &vm.vm, stale.stale).await,
        VmCommand::Start(args) => change::run(session, args, Action::Start).await,
        VmCommand::Stop { change, force } => {
            change::run(session, change, if *force { Action::Kill } else { Action::Stop }).await
        }
        VmCommand::Restart(args) => change::run(session, args, Action::Restart).await,
        VmCommand::History { vm } => vm::history(session, &vm.vm).await,
        VmCommand::Diff(args) => diff::run(session, args).await,
        VmCommand::HostKey { vm } => secret::host_key(session, &vm.vm).await,
        VmCommand::Delete(args) => delete::run(session, args).await,
        VmCommand::Logs(args) if args.unit.is_some() => journal::run(session, args).await,
        VmCommand::Logs(args) => logs::run(session, args).await,
        VmCommand::Console { vm, .. } => logs::console(session, vm.clone()).await,
        // These commands never get here, because `run` and `run_formatted` handle them.
        VmCommand::Guest(_) | VmCommand::Rollback(_) => Ok(()),
    }
}

/// Prints the names in a list, for `--quiet`.
fn write_names(out: &mut Out<'_>, mut names: impl Iterator<Item = impl Display>) -> Result<(), Failure> {
    Ok(names.try_for_each(|name| writeln!(out, "{name}"))?)
}

/// The error returned when a destructive command only showed a preview, because `--confirm` was not given.
fn unconfirmed() -> Failure {
    let error = "not confirmed; nothing was changed";
    Failure::new(ErrorKind::Refused, error).hint("run again with `--confirm`")
}

/// Builds a gRPC request that the daemon answers immediately.
fn call<T>(message: T) -> tonic::Request<T> {
    waiting_call(message, Duration::ZERO)
}

/// Builds a gRPC request that the daemon may hold for up to `wait`.
fn waiting_call<T>(message: T, wait: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(wait.saturating_add(TIMEOUT));
    request
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Generates the request ID of a call that changes the cluster. The daemon applies each ID at most once, which makes
/// retries safe.
fn request_id() -> Result<Bytes, Failure> {
    let mut id = [0; 16];
    let drawn = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut id));
    drawn.map_err(|error| Failure::new(ErrorKind::Internal, error))?;
    Ok(Bytes::copy_from_slice(&id))
}
