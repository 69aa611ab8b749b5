//! `blixard vm logs` and `vm console`.

use std::io::Write as _;

use blixard_proto::v1::{LogLine, LogsRequest};
use blixard_types::VmId;

use super::{Session, vm};
use crate::args::vm::{LogsArgs, VmArg};
use crate::error::Failure;
use crate::output::json::{self, Vm};
use crate::output::style::has_colour;
use crate::output::{Format, sanitize, spec, utc};

/// Lines of history that `vm console` shows: the height of a standard terminal.
const SCREEN: u32 = 24;

/// What is known about the end of a followed console.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// A service, which is followed until the user interrupts.
    Never,
    NotYet,
    /// A finished task, whose last lines may still be in flight.
    Finished,
}

pub(super) async fn run(session: &mut Session<'_, '_>, args: &LogsArgs) -> Result<(), Failure> {
    let since_ms = args.since.map(|since| since.at_ms((session.out.now_ms)()));
    let request = LogsRequest { vm: args.vm.vm.to_string(), tail: args.lines, follow: args.follow, since_ms };
    let mut lines = session.vms().logs(request).await?.into_inner();
    let mut ending = if args.follow { Ending::NotYet } else { Ending::Never };
    loop {
        tokio::select! {
            biased;
            line = lines.message() => {
                let Some(line) = line? else { return Ok(()) };
                // An older host ignores `since_ms`.
                if line.at_ms >= since_ms.unwrap_or_default() {
                    write(session, args, &line)?;
                }
                if args.follow {
                    session.out.flush()?;
                }
            }
            () = tokio::time::sleep(session.poll_interval), if ending != Ending::Never => {
                if ending == Ending::Finished {
                    return Ok(());
                }
                ending = check_ending(session, &args.vm.vm).await;
            }
        }
    }
}

async fn check_ending(session: &Session<'_, '_>, id: &VmId) -> Ending {
    match vm::get(session, id, false).await.map(Vm::from) {
        Ok(vm) if !spec::is_task(&vm.spec) => Ending::Never,
        Ok(vm) if vm.finished => Ending::Finished,
        _ => Ending::NotYet,
    }
}

pub(super) async fn console(session: &mut Session<'_, '_>, vm: VmArg) -> Result<(), Failure> {
    session.reporter.line(format_args!("console of {} (read-only); press Ctrl-C to exit", vm.vm));
    run(
        session,
        &LogsArgs { vm, follow: true, lines: Some(SCREEN), since: None, timestamps: false, raw: false },
    )
    .await
}

fn write(session: &mut Session<'_, '_>, args: &LogsArgs, line: &LogLine) -> Result<(), Failure> {
    let LogLine { at_ms, text } = line;
    if session.format == Format::Json {
        return json::write_line(session.out, &json::LogLine { at_ms: *at_ms, text });
    }
    if args.timestamps {
        write!(session.out, "{} ", utc(*at_ms))?;
    }
    // Piped output is filtered too, because `| tail` or `| grep` passes it on to a terminal.
    let text = if args.raw { text } else { &sanitize::line(text, has_colour(session.out.terminal)) };
    Ok(writeln!(session.out, "{text}")?)
}
