//! `blixard vm logs` and `vm console`.

use blixard_proto::v1::{LogLine, LogsRequest};

use super::Session;
use crate::args::{LogsArgs, VmArg};
use crate::error::Failure;
use crate::output::{Format, json, utc};

/// Lines of history that `vm console` shows: the height of a standard terminal.
const SCREEN: u32 = 24;

pub(super) async fn run(session: &mut Session<'_>, args: &LogsArgs) -> Result<(), Failure> {
    let request = LogsRequest { vm: args.vm.vm.to_string(), tail: args.lines, follow: args.follow };
    let mut lines = session.vms().logs(request).await?.into_inner();
    while let Some(line) = lines.message().await? {
        write(session, args.timestamps, &line)?;
        if args.follow {
            session.out.flush()?;
        }
    }
    Ok(())
}

pub(super) async fn console(session: &mut Session<'_>, vm: VmArg) -> Result<(), Failure> {
    session.reporter.line(format_args!("console of {} (read-only); press Ctrl-C to exit", vm.vm));
    run(session, &LogsArgs { vm, follow: true, lines: Some(SCREEN), timestamps: false }).await
}

fn write(session: &mut Session<'_>, timestamps: bool, line: &LogLine) -> Result<(), Failure> {
    let LogLine { at_ms, text } = line;
    match session.format {
        Format::Json => json::write_line(session.out, &json::LogLine { at_ms: *at_ms, text }),
        Format::Table if timestamps => Ok(writeln!(session.out, "{} {text}", utc(*at_ms))?),
        Format::Table => Ok(writeln!(session.out, "{text}")?),
    }
}
