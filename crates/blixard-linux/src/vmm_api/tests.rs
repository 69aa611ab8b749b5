//! The test process is the VM's hypervisor. The scenario `hypervisors` runs the real ones.

use std::io::Read as _;
use std::process::Stdio;

use blixard_fakes::sandbox::ChildProcesses;
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::task::JoinSet;

use super::*;

struct Machine {
    _dir: tempfile::TempDir,
    _server: JoinSet<()>,
    guest: RunningGuest,
    pauses: ApiPauses,
    state: Arc<Mutex<&'static str>>,
}

async fn serve(mut stream: UnixStream, api: Api, state: Arc<Mutex<&'static str>>) {
    let mut request = vec![0; 4096];
    let length = stream.read(&mut request).await.unwrap();
    for (call, next) in [(Call::Pause, "Paused"), (Call::Resume, "Running")] {
        if request[..length] == *api.request(call).as_bytes() {
            *state.lock() = next;
        }
    }
    let body = format!(r#"{{"state":"{}"}}"#, state.lock());
    let response = format!("HTTP/1.1 200 \r\nContent-Length: {}\r\n\r\n{body}", body.len());
    drop(stream.write_all(response.as_bytes()).await);
}

fn machine(api: Api, arguments: &str) -> Machine {
    let dir = tempfile::tempdir().unwrap();
    let guest = RunningGuest { vm: "web".parse().unwrap(), directory: dir.path().display().to_string() };
    let user = rustix::process::getuid().as_raw();
    control_socket::fake_process(dir.path(), &guest, std::process::id(), user, arguments);
    let listener = UnixListener::bind(dir.path().join("api.sock")).unwrap();
    let state = Arc::new(Mutex::new("Running"));
    let shared = Arc::clone(&state);
    let mut server = JoinSet::new();
    server.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(serve(stream, api, Arc::clone(&shared)));
        }
    });
    let pauses = ApiPauses { root: dir.path().to_owned(), ..ApiPauses::new(Arc::new(ChildProcesses)) };
    Machine { _dir: dir, _server: server, guest, pauses, state }
}

impl Machine {
    /// Runs work that requires the pause, and leaves the guest in this state.
    async fn pause(&self, left: &'static str) -> Result<(), HypervisorError> {
        let state = Arc::clone(&self.state);
        let work = async move {
            assert_eq!(std::mem::replace(&mut *state.lock(), left), "Paused");
            Ok(())
        };
        self.pauses.while_paused(self.guest.clone(), Box::pin(work)).await
    }
}

#[tokio::test]
async fn guest_is_paused_only_for_the_work() {
    for (api, arguments) in [
        (Api::Firecracker, "firecracker --api-sock api.sock"),
        (Api::CloudHypervisor, "cloud-hypervisor --api-socket path=api.sock"),
    ] {
        let machine = machine(api, arguments);
        assert!(machine.pauses.controls(machine.guest.clone()).await);
        for state in ["Running", "Paused"] {
            *machine.state.lock() = state;
            machine.pause("Paused").await.unwrap();
            assert_eq!(*machine.state.lock(), state);
        }
    }
}

#[tokio::test]
async fn copy_fails_if_the_guest_has_run() {
    let machine = machine(Api::Firecracker, "firecracker --api-sock api.sock");
    assert!(machine.pause("Running").await.unwrap_err().to_string().contains("resumed too early"));
}

#[tokio::test]
async fn qemu_is_not_controlled() {
    let machine = machine(Api::Firecracker, "qemu -qmp unix:api.sock");
    assert!(!machine.pauses.controls(machine.guest.clone()).await);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the script is under test")]
fn guard_resumes_the_guest_when_the_daemon_dies() {
    let (daemon, mut hypervisor) = std::os::unix::net::UnixStream::pair().unwrap();
    let request = Api::Firecracker.request(Call::Resume);
    let mut guard = std::process::Command::new("/bin/sh")
        .args(["-c", GUARD_SCRIPT, "sh", &request])
        .stdin(OwnedFd::from(daemon))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    guard.stderr.take().unwrap().read_exact(&mut [0]).unwrap();
    let mut sent = vec![0; request.len()];
    hypervisor.read_exact(&mut sent).unwrap();
    drop(hypervisor);
    assert!(guard.wait().unwrap().success());
    assert_eq!(sent, request.as_bytes());
}
