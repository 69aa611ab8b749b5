//! The test process is the VM's QEMU, and a temporary directory holds its `/proc` and cgroup.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use blixard_core::ports::mirror::Mirrors as _;
use blixard_core::ports::sandbox::{Sandbox, SandboxError, SandboxOutput, SandboxedProgram, StderrSink};
use blixard_fakes::hypervisor::contract;
use tokio::net::UnixListener;

use super::*;

struct Machine {
    dir: tempfile::TempDir,
    guest: RunningGuest,
    qmp: Qmp,
    _server: tokio::task::JoinSet<()>,
}

impl Machine {
    /// `respond` returns the lines that follow a command.
    fn serving(respond: impl Fn(&str) -> String + Send + 'static) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join("guest.sock")).unwrap();
        let mut server = tokio::task::JoinSet::new();
        server.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let (mut response, mut line) = ("{\"QMP\": {}}".to_owned(), String::new());
                while stream.write_all(format!("{response}\r\n").as_bytes()).await.is_ok()
                    && stream.read_line(&mut line).await.is_ok_and(|length| length > 0)
                {
                    let request: serde_json::Value =
                        serde_json::from_str(&std::mem::take(&mut line)).unwrap();
                    response = respond(request["execute"].as_str().unwrap());
                }
            }
        });
        let guest = RunningGuest { vm: "web".parse().unwrap(), directory: dir.path().display().to_string() };
        let machine = Self { qmp: Qmp { root: dir.path().to_owned() }, dir, guest, _server: server };
        machine.set_process(std::process::id(), rustix::process::getuid().as_raw(), "guest.sock");
        machine
    }

    fn set_process(&self, pid: u32, user: u32, socket: &str) {
        let arguments = format!("qemu -qmp unix:{socket},server,nowait");
        control_socket::fake_process(self.dir.path(), &self.guest, pid, user, &arguments);
    }

    async fn error(&self) -> String {
        self.qmp.pause_of(self.guest.clone()).await.unwrap_err().to_string()
    }
}

const DONE: &str = r#"{"return": {}}"#;

#[tokio::test]
async fn adapter_passes_contract() {
    let (is_full, is_paused) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (full, paused) = (Arc::clone(&is_full), Arc::clone(&is_paused));
    let machine = Machine::serving(move |command| match command {
        "query-status" if paused.load(Relaxed) => r#"{"return": {"status": "io-error"}}"#.to_owned(),
        "query-status" => r#"{"return": {"status": "running"}}"#.to_owned(),
        "query-block" => r#"{"return": [{}, {"io-status": "ok"}, {"io-status": "nospace"}]}"#.to_owned(),
        "cont" => {
            paused.store(full.load(Relaxed), Relaxed);
            format!("{{\"event\": \"RESUME\"}}\r\n{DONE}")
        }
        _ => DONE.to_owned(),
    });
    let set_disk_full = |now| {
        is_full.store(now, Relaxed);
        is_paused.fetch_or(now, Relaxed);
    };
    contract::keeps(&machine.qmp, &machine.guest, set_disk_full).await.unwrap();
}

#[tokio::test]
async fn invalid_response_is_an_error_without_its_text() {
    for response in [
        r#"{"return": {"status": ["secret"]}}"#.to_owned(),
        r#"{"error": {"desc": "secret"}}"#.to_owned(),
        "secret".repeat(100_000),
        "[".repeat(100_000),
        "{\"event\": \"secret\"}\n".repeat(100_000),
    ] {
        let respond =
            move |command: &str| if command == "query-status" { response.clone() } else { DONE.to_owned() };
        let error = Machine::serving(respond).error().await;
        assert!(error.contains("`query-status`") && !error.contains("secret"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn silent_hypervisor_times_out() {
    let error = Machine::serving(|_| r#"{"event": "none"}"#.to_owned()).error().await;
    assert!(error.contains("timed out") || error.contains("deadline"), "{error}");
}

#[tokio::test]
async fn foreign_socket_receives_nothing() {
    let received = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&received);
    let machine = Machine::serving(move |_| {
        seen.store(true, Relaxed);
        DONE.to_owned()
    });
    let (pid, user) = (std::process::id(), rustix::process::getuid().as_raw());
    std::os::unix::fs::symlink("guest.sock", machine.dir.path().join("link")).unwrap();
    for (pid, user, socket, expected) in [
        (pid + 1, user, "guest.sock", "another process"),
        (pid, user + 1, "guest.sock", "not a socket of the VM's user"),
        (pid, user, "link", "not a socket of the VM's user"),
    ] {
        machine.set_process(pid, user, socket);
        let error = machine.error().await;
        assert!(error.contains(expected), "{error}");
    }
    assert!(!received.load(Relaxed));
}

/// Seals two mirrors whose jobs end with `end`, and returns the result and the commands that change something.
async fn seal(end: &'static str, resumes_early: bool) -> (Result<(), HypervisorError>, String) {
    let commands = Arc::new(parking_lot::Mutex::new(Vec::<String>::new()));
    let seen = Arc::clone(&commands);
    let machine = Machine::serving(move |command| {
        let mut seen = seen.lock();
        let has = |name: &str| seen.iter().any(|earlier| earlier == name);
        let status = if has("block-job-cancel") { end } else { r#""status": "ready""# };
        let job =
            |number| format!(r#"{{"device": "blixard-copy-{number}", "offset": 1, "len": 1, {status}}}"#);
        match command {
            "query-status" if has("stop") && !resumes_early => {
                r#"{"return": {"status": "paused"}}"#.to_owned()
            }
            "query-status" => r#"{"return": {"status": "running"}}"#.to_owned(),
            "query-block-jobs" => format!(r#"{{"return": [{}, {}]}}"#, job(0), job(1)),
            "query-named-block-nodes" => r#"{"return": [{"node-name": "own"}]}"#.to_owned(),
            _ => {
                seen.push(command.to_owned());
                // The response to the guard's command must not be taken for this one's.
                format!("{{\"error\": {{}}, \"id\": 0}}\r\n{DONE}")
            }
        }
    });
    let mirrors = QmpMirrors::new(machine.qmp.clone(), Arc::new(blixard_fakes::sandbox::ChildProcesses));
    let result = blixard_core::ports::mirror::Mirrors::seal(&mirrors, machine.guest.clone(), 2, None).await;
    (result, commands.lock()[1..].join(" "))
}

#[tokio::test]
async fn seal_ends_the_mirrors_in_one_pause() {
    let commands = "stop block-job-cancel block-job-cancel cont job-dismiss job-dismiss";
    assert_eq!(seal(r#""status": "concluded""#, false).await, (Ok(()), commands.to_owned()));
}

#[tokio::test]
async fn seal_that_fails_still_resumes_the_guest() {
    for (end, resumes_early) in
        [(r#""status": "concluded", "error": "No space left""#, false), (r#""status": "concluded""#, true)]
    {
        let (result, commands) = seal(end, resumes_early).await;
        assert!(result.is_err() && commands.ends_with(" cont"), "{result:?} after {commands}");
    }
}

/// A guard that starts, and ends without resuming the guest once it is notified.
#[derive(Debug)]
struct IdleGuard(Arc<tokio::sync::Notify>);

#[async_trait]
impl Sandbox for IdleGuard {
    async fn run(&self, _: SandboxedProgram, stderr: StderrSink<'_>) -> Result<SandboxOutput, SandboxError> {
        stderr(b".");
        self.0.notified().await;
        Err(SandboxError::Lost { reason: String::new() })
    }
}

#[tokio::test]
async fn guest_resumes_although_the_connection_of_its_pause_has_failed() {
    let is_paused = Arc::new(AtomicBool::new(false));
    let paused = Arc::clone(&is_paused);
    let has_lost_one = AtomicBool::new(false);
    let lost = Arc::new(tokio::sync::Notify::new());
    let guard = IdleGuard(Arc::clone(&lost));
    let machine = Machine::serving(move |command| match command {
        "query-status" => r#"{"return": {"status": "running"}}"#.to_owned(),
        "cont" if !has_lost_one.swap(true, Relaxed) => {
            lost.notify_one();
            "lost".to_owned()
        }
        "stop" | "cont" => {
            paused.store(command == "stop", Relaxed);
            DONE.to_owned()
        }
        _ => DONE.to_owned(),
    });
    let mirrors = QmpMirrors::new(machine.qmp.clone(), Arc::new(guard));
    let error = mirrors.seal(machine.guest.clone(), 2, None).await.unwrap_err();
    assert!(!error.to_string().contains("guards the pause"), "{error}");
    assert!(!is_paused.load(Relaxed));
}
