//! Dispatches commands, and holds the helpers that they share.

mod clients;
mod cluster;
mod delete;
mod deploy;
mod events;
mod explain;
mod gc;
mod import;
mod logs;
mod node;
mod packaging;
mod placement;
mod progress;
mod status;
mod vm;
mod volume;

use std::fs::File;
use std::io::{Read as _, Write};
use std::time::Duration;

use tonic::transport::Channel;

use crate::args::cluster::{ClusterCommand, TokenCommand};
use crate::args::volume::VolumeCommand;
use crate::args::{Cli, Command, NodeCommand, VmCommand};
use crate::connect::connect;
use crate::error::{ErrorKind, Failure};
use crate::output::{Format, Width};
use crate::run::Environment;
use progress::Reporter;

pub(crate) use deploy::Unlisted;
pub(crate) use progress::Columns;

/// Timeout of a call, in addition to any time that the call asks the daemon to wait.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The daemon connection and the output streams of one command.
struct Session<'a> {
    channel: Channel,
    format: Format,
    width: Width,
    out: &'a mut dyn Write,
    reporter: Reporter<'a>,
}

pub(crate) async fn run(cli: Cli, environment: &mut Environment<'_>) -> Result<(), Failure> {
    match cli.command {
        Command::Completions { shell } => return packaging::completions(shell, environment.out),
        Command::Man { dir } => return packaging::manual(&dir),
        _ => {}
    }
    // Connect first, so that a missing daemon is reported before slow work such as locking a flake.
    let channel = connect(&cli.socket).await?;
    let Environment { out, err, terminal, nix, interrupt } = environment;
    let reporter = Reporter::new(&mut **err, *terminal);
    let (format, width) = cli.output.parts();
    let mut session = Session { channel, format, width, out: &mut **out, reporter };
    match cli.command {
        Command::Deploy(args) => deploy::run(&mut session, args, nix, interrupt.as_mut()).await,
        Command::Vm(command) => of_vm(&mut session, command).await,
        Command::Volume(VolumeCommand::List { tenant, stale }) => {
            volume::list(&mut session, tenant, stale.stale).await
        }
        Command::Volume(VolumeCommand::Import(args)) => import::run(&mut session, &args).await,
        Command::Volume(VolumeCommand::Delete(args)) => volume::delete(&mut session, &args).await,
        Command::Volume(VolumeCommand::Forget(args)) => volume::forget(&mut session, &args).await,
        Command::Node(NodeCommand::List { stale }) => node::list(&mut session, stale.stale).await,
        Command::Node(NodeCommand::Cordon(args)) => node::cordon(&mut session, args).await,
        Command::Node(NodeCommand::Uncordon(args)) => node::uncordon(&mut session, args).await,
        Command::Node(NodeCommand::Drain(args)) => node::drain(&mut session, args).await,
        Command::Node(NodeCommand::Lost(args)) => node::lost(&mut session, args).await,
        Command::Node(NodeCommand::Remove(args)) => cluster::remove(&mut session, &args).await,
        Command::Cluster(ClusterCommand::Init) => cluster::init(&mut session).await,
        Command::Cluster(ClusterCommand::Token(TokenCommand::Create { ttl, roles })) => {
            cluster::create_token(&mut session, ttl, &roles).await
        }
        Command::Cluster(ClusterCommand::Status { digest }) => cluster::status(&mut session, digest).await,
        Command::Cluster(ClusterCommand::Preemption { to }) => placement::preempt(&mut session, to).await,
        Command::Rebalance(args) => placement::rebalance(&mut session, &args).await,
        Command::Events(args) => events::known(&mut session, &args).await,
        Command::Watch(args) => events::watch(&mut session, &args).await,
        Command::Gc(args) => gc::run(&mut session, &args).await,
        Command::Status => status::run(&mut session).await,
        // Handled above, without a daemon.
        Command::Completions { .. } | Command::Man { .. } => Ok(()),
    }
}

async fn of_vm(session: &mut Session<'_>, command: VmCommand) -> Result<(), Failure> {
    let about = command.vm().cloned();
    let done = match command {
        VmCommand::List(args) => vm::list(session, args).await,
        VmCommand::Show { vm, stale } => vm::show(session, &vm.vm, stale.stale).await,
        VmCommand::Explain { vm, stale } => explain::run(session, &vm.vm, stale.stale).await,
        VmCommand::Start(args) => vm::start(session, &args).await,
        VmCommand::Stop(args) => vm::stop(session, &args).await,
        VmCommand::Restart(args) => vm::restart(session, &args).await,
        VmCommand::History { vm } => vm::history(session, &vm.vm).await,
        VmCommand::Delete(args) if args.dry_run => delete::preview(session, &args).await,
        VmCommand::Delete(args) if args.volumes && !args.confirm => {
            delete::preview(session, &args).await.and_then(|()| Err(unconfirmed()))
        }
        VmCommand::Delete(args) => delete::run(session, &args).await,
        VmCommand::Logs(args) => logs::run(session, &args).await,
        VmCommand::Console { vm } => logs::console(session, vm).await,
    };
    match (done, about) {
        (Err(failure), Some(vm)) => Err(vm::with_similar_names(session, &vm, failure).await),
        (done, _) => done,
    }
}

/// The error of a destructive command that only showed a preview.
fn unconfirmed() -> Failure {
    let error = std::io::Error::other("not confirmed; nothing was changed");
    Failure::new(ErrorKind::Refused, error).hint("run again with `--confirm`")
}

/// A request that the daemon answers immediately.
fn call<T>(message: T) -> tonic::Request<T> {
    waiting_call(message, Duration::ZERO)
}

/// A request that the daemon may hold for up to `wait`.
fn waiting_call<T>(message: T, wait: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(wait.saturating_add(TIMEOUT));
    request
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Generates the idempotency key of a mutating call.
fn request_id() -> Result<[u8; 16], Failure> {
    let mut id = [0; 16];
    let drawn = File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut id));
    drawn.map_err(|error| Failure::new(ErrorKind::Internal, error))?;
    Ok(id)
}
