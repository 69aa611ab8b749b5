//! Runs the watchdog in the test process, with a temporary directory as its cgroup.

use super::*;

struct Fixture {
    dir: tempfile::TempDir,
    /// Stands in for systemd's notification socket.
    systemd: Option<UnixDatagram>,
}

impl Fixture {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), systemd: None }
    }

    /// A fixture whose notification socket is full, as when PID 1 hangs.
    fn with_hanging_systemd() -> Self {
        let fixture = Self::new();
        let path = fixture.path("systemd");
        let systemd = UnixDatagram::bind(&path).unwrap();
        while try_notify(Some(&path), "WATCHDOG=1") {}
        Self { systemd: Some(systemd), ..fixture }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn published_deadline(&self) -> Until {
        fs::read_to_string(self.path("status")).unwrap().parse::<WatchdogStatus>().unwrap().until
    }

    /// Runs the watchdog while another thread sends these deadlines.
    fn hold(&self, orders: &[Until]) -> Result<Lapsed, HoldError> {
        let (socket, status, fenced) = (self.path("socket"), self.path("status"), self.path("fenced"));
        fs::create_dir(&fenced).unwrap();
        fs::write(fenced.join("cgroup.kill"), "").unwrap();
        let orders = orders.to_vec();
        let sender = {
            let socket = socket.clone();
            std::thread::spawn(move || {
                for order in orders {
                    while tell(&socket, order).is_err() {
                        std::thread::yield_now();
                    }
                }
            })
        };
        let systemd = self.systemd.as_ref().map(|_| self.path("systemd"));
        let daemon = self.path("daemon");
        let paths = Paths {
            socket: &socket,
            status: &status,
            daemon: &daemon,
            fenced: &fenced,
            systemd: systemd.as_deref(),
        };
        let lapsed = hold(&paths);
        sender.join().unwrap();
        lapsed
    }
}

#[test]
fn kill_happens_at_deadline_and_not_before() {
    let fixture = Fixture::new();
    let deadline = now_ms() + 2000;
    fixture.hold(&[Until::At(1), Until::At(deadline)]).unwrap();
    assert!(now_ms() >= deadline);
    assert_eq!(fs::read_to_string(fixture.path("fenced/cgroup.kill")).unwrap(), "1");
    assert_eq!(fixture.published_deadline(), Until::At(deadline));
}

#[test]
fn earlier_deadline_does_not_shorten_lease() {
    let fixture = Fixture::new();
    let now = now_ms();
    fixture.hold(&[Until::At(now + 2000), Until::At(now + 1000)]).unwrap();
    assert!(now_ms() >= now + 2000);
}

#[test]
fn later_daemon_shortens_lease_and_is_confirmed() {
    let fixture = Fixture::new();
    let (socket, deadline) = (fixture.path("socket"), now_ms() + 2000);
    let daemons = std::thread::spawn(move || {
        while tell(&socket, Until::At(deadline + 5000)).is_err() {
            std::thread::yield_now();
        }
        for order in [format!("until {deadline} daemon 2"), format!("until {} daemon 1", deadline + 5000)] {
            UnixDatagram::unbound().unwrap().send_to(order.as_bytes(), &socket).unwrap();
        }
    });
    fixture.hold(&[]).unwrap();
    daemons.join().unwrap();
    assert_eq!(fixture.published_deadline(), Until::At(deadline));
    assert_eq!(fs::read_to_string(fixture.path("daemon")).unwrap(), "2\n");
}

#[test]
fn deadline_replaces_endless_lease() {
    let fixture = Fixture::new();
    let now = now_ms();
    fixture.hold(&[Until::Endless, Until::At(now + 2000)]).unwrap();
    assert!(now_ms() >= now + 2000);
}

#[test]
fn lease_survives_unwritable_status_file() {
    let fixture = Fixture::new();
    let (socket, status) = (fixture.path("socket"), fixture.path("status"));
    let full = std::thread::spawn(move || {
        while tell(&socket, Until::Endless).is_err() || !status.exists() {
            std::thread::yield_now();
        }
        // Simulates a full file system.
        fs::create_dir(status.with_extension("new")).unwrap();
        let last = now_ms() + 2000;
        for order in [last - 1000, last] {
            tell(&socket, Until::At(order)).unwrap();
        }
        last
    });
    fixture.hold(&[]).unwrap();
    assert!(now_ms() >= full.join().unwrap());
    assert_eq!(fs::read_to_string(fixture.path("fenced/cgroup.kill")).unwrap(), "1");
    assert_eq!(fixture.published_deadline(), Until::Endless, "the old status remains");
}

#[test]
fn hanging_systemd_does_not_prevent_kill() {
    let fixture = Fixture::with_hanging_systemd();
    let deadline = now_ms() + 2000;
    fixture.hold(&[Until::At(deadline)]).unwrap();
    assert_eq!(fs::read_to_string(fixture.path("fenced/cgroup.kill")).unwrap(), "1");
}

#[test]
fn ready_is_resent_after_systemd_hang() {
    let fixture = Fixture::with_hanging_systemd();
    let (socket, status) = (fixture.path("socket"), fixture.path("status"));
    let systemd = fixture.systemd.as_ref().unwrap().try_clone().unwrap();
    let client = std::thread::spawn(move || {
        let receive_is_ready = || {
            let mut bytes = [0; 64];
            systemd.recv(&mut bytes).map(|length| bytes[..length] == *b"READY=1")
        };
        while tell(&socket, Until::At(now_ms() + 3000)).is_err() || !status.exists() {
            std::thread::yield_now();
        }
        systemd.set_nonblocking(true).unwrap();
        let mut ready = false;
        while let Ok(is_ready) = receive_is_ready() {
            ready |= is_ready;
        }
        systemd.set_nonblocking(false).unwrap();
        systemd.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        tell(&socket, Until::At(now_ms() + 3000)).unwrap();
        while !ready {
            ready = receive_is_ready().unwrap();
        }
    });
    fixture.hold(&[]).unwrap();
    client.join().unwrap();
}
