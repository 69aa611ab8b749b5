//! `blixard-guest`: the agent that gives a VM's host access to the guest, without a network.

mod agent;

use std::process::ExitCode;

use agent::channel::Channel;

const USAGE: &str = "usage: blixard-guest [--vsock | --socket PATH] [--no-systemd]";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let [agent::terminal::SESSION_FLAG, program, rest @ ..] = words.as_slice() {
        let error = agent::terminal::enter(program, rest);
        return fail(&format!("cannot run {program}: {error}"), agent::exec::start_failure_code(&error));
    }
    let ignores_systemd = words.pop_if(|word| *word == "--no-systemd").is_some();
    let channel = match words.as_slice() {
        [] => Channel::Serial,
        ["--vsock"] => Channel::Vsock,
        ["--socket", path] => Channel::Socket(path.into()),
        _ => return fail(USAGE, 2),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(agent::channel::serve(channel, ignores_systemd))) {
        Ok(never) => match never {},
        Err(error) => fail(&format!("cannot listen for the host: {error}"), 1),
    }
}

#[expect(clippy::print_stderr, reason = "standard error is the journal, or the user's terminal")]
fn fail(message: &str, code: u8) -> ExitCode {
    eprintln!("blixard-guest: {message}");
    ExitCode::from(code)
}
