//! Contract tests for every [`Sandbox`], run against the fake and the real implementation.
//!
//! Requires `/bin/sh`, and `cat`, `head`, `tail` and `sleep` in the caller's `PATH`.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use blixard_core::ports::sandbox::{
    LimitReached, Limits, Network, ProgramEnd, Sandbox, SandboxError, SandboxOutput, SandboxedProgram,
};
use parking_lot::Mutex;

/// Returns a shell program with limits that are high enough for every well-behaved script here.
pub fn shell(script: &str) -> SandboxedProgram {
    SandboxedProgram {
        purpose: "contract",
        argv: ["/bin/sh", "-c", script].map(str::to_owned).to_vec(),
        environment: BTreeMap::from([
            ("PATH".to_owned(), std::env::var("PATH").unwrap_or_default()),
            ("GIVEN".to_owned(), "a $b".to_owned()),
        ]),
        files: BTreeMap::new(),
        groups: Vec::new(),
        network: Network::None,
        access: blixard_core::ports::sandbox::Access::default(),
        limits: Limits {
            time_ms: 120_000,
            memory_max: 256 << 20,
            tasks_max: 32,
            stdout_max: 1 << 20,
            stderr_max: 1 << 20,
        },
    }
}

/// Runs a program and returns its result and its stderr.
pub async fn run(
    sandbox: &dyn Sandbox,
    program: SandboxedProgram,
) -> (Result<SandboxOutput, SandboxError>, String) {
    let mut stderr = Vec::new();
    let result = sandbox.run(program, &mut |bytes: &[u8]| stderr.extend_from_slice(bytes)).await;
    (result, String::from_utf8_lossy_owned(stderr))
}

/// Runs all checks in sequence.
pub async fn sandbox_contract(sandbox: &dyn Sandbox) -> Result<()> {
    result_includes_both_streams(sandbox).await.context("the result includes stdout and stderr")?;
    arguments_are_passed_verbatim(sandbox).await.context("arguments and variables are passed verbatim")?;
    private_file_is_readable(sandbox).await.context("a private file is readable through its variable")?;
    each_limit_terminates_program(sandbox).await.context("each limit terminates the program")?;
    memory_limit_is_enforced(sandbox).await.context("a program that exceeds the memory limit fails")?;
    error_names_missing_program(sandbox).await.context("the error names a missing program")?;
    dropped_run_leaves_no_process(sandbox).await.context("a dropped run leaves no process")
}

async fn result_includes_both_streams(sandbox: &dyn Sandbox) -> Result<()> {
    // `cat` must not block on stdin.
    let (result, stderr) = run(sandbox, shell("cat; echo out; echo err >&2; exit 3")).await;
    let expected = SandboxOutput { end: ProgramEnd::Exited(3), stdout: b"out\n".to_vec() };
    ensure!(matches!(&result, Ok(output) if *output == expected), "{result:?}");
    ensure!(stderr == "err\n", "stderr: {stderr:?}");
    let (result, _) = run(sandbox, shell("kill -USR1 $$")).await;
    ensure!(matches!(&result, Ok(output) if output.end == ProgramEnd::Killed(10)), "{result:?}");
    // More output than a pipe buffer holds.
    let (result, stderr) =
        run(sandbox, shell("head -c 500000 /dev/zero; head -c 500000 /dev/zero >&2")).await;
    ensure!(matches!(&result, Ok(output) if output.stdout.len() == 500_000), "{result:?}");
    ensure!(stderr.len() == 500_000, "{} bytes of stderr", stderr.len());
    Ok(())
}

async fn arguments_are_passed_verbatim(sandbox: &dyn Sandbox) -> Result<()> {
    let mut program = shell(r#"printf '%s|' "$GIVEN" "$@""#);
    program.argv.extend(["sh", "$GIVEN ${GIVEN} %n", "", "*", "\\x41"].map(str::to_owned));
    let (result, _) = run(sandbox, program).await;
    let stdout = result.map(|output| String::from_utf8_lossy_owned(output.stdout));
    ensure!(matches!(&stdout, Ok(text) if text == "a $b|$GIVEN ${GIVEN} %n||*|\\x41|"), "{stdout:?}");
    Ok(())
}

async fn private_file_is_readable(sandbox: &dyn Sandbox) -> Result<()> {
    // Only the owner can read this file.
    let secret = tempfile::NamedTempFile::new()?;
    std::fs::write(secret.path(), "open sesame")?;
    let mut program = shell(r#"cat "$SECRET""#);
    program.files.insert("SECRET".to_owned(), secret.path().to_owned());
    let (result, stderr) = run(sandbox, program).await;
    ensure!(matches!(&result, Ok(output) if output.stdout == b"open sesame"), "{result:?} {stderr}");
    Ok(())
}

async fn each_limit_terminates_program(sandbox: &dyn Sandbox) -> Result<()> {
    for script in ["while :; do echo too much; done", "while :; do echo too much >&2; done"] {
        let (result, _) = run(sandbox, shell(script)).await;
        let is_limit =
            matches!(result, Err(SandboxError::Limit(LimitReached::Output(limit))) if limit == 1 << 20);
        ensure!(is_limit, "{script}: {result:?}");
    }
    let mut program = shell("echo begun >&2; sleep 1000");
    // The time limit includes setting up the sandbox.
    program.limits.time_ms = 5_000;
    let (result, stderr) = run(sandbox, program).await;
    ensure!(matches!(result, Err(SandboxError::Limit(LimitReached::Time(5_000)))), "{result:?}");
    ensure!(stderr == "begun\n", "stderr: {stderr:?}");
    Ok(())
}

async fn memory_limit_is_enforced(sandbox: &dyn Sandbox) -> Result<()> {
    // `tail` buffers a line that never ends.
    let (result, stderr) = run(sandbox, shell("head -c 2000000000 /dev/zero | tail -n 1 > /dev/null")).await;
    let succeeded = matches!(&result, Ok(output) if output.end == ProgramEnd::Exited(0));
    ensure!(!succeeded, "{result:?} {stderr}");
    Ok(())
}

async fn error_names_missing_program(sandbox: &dyn Sandbox) -> Result<()> {
    let mut program = shell("");
    program.argv = vec!["/nowhere/program".to_owned()];
    let (result, _) = run(sandbox, program).await;
    let named = matches!(&result, Err(SandboxError::Start { reason }) if reason.contains("/nowhere/program"));
    ensure!(named, "{result:?}");
    Ok(())
}

async fn dropped_run_leaves_no_process(sandbox: &dyn Sandbox) -> Result<()> {
    let captured = Arc::new((Mutex::new(String::new()), tokio::sync::Notify::new()));
    let notifier = Arc::clone(&captured);
    let mut capture = move |bytes: &[u8]| {
        let (text, written) = &*notifier;
        *text.lock() += &String::from_utf8_lossy(bytes);
        written.notify_one();
    };
    let running = sandbox.run(shell("echo $$ >&2; exec sleep 1000"), &mut capture);
    tokio::select! {
        ended = running => anyhow::bail!("{ended:?}"),
        () = captured.1.notified() => {}
    }
    let pid = captured.0.lock().trim().to_owned();
    let status = format!("/proc/{pid}/status");
    // The process is killed immediately. Wait until it is a zombie or gone.
    while std::fs::read_to_string(&status).is_ok_and(|status| !status.contains("State:\tZ")) {
        tokio::task::yield_now().await;
    }
    Ok(())
}
