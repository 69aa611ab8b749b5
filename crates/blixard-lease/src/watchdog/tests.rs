//! A holder in this process: what it takes, what it says, what it does when the time is over.

use super::*;

struct Place {
    dir: tempfile::TempDir,
    /// Who listens as systemd does.
    systemd: Option<UnixDatagram>,
}

impl Place {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), systemd: None }
    }

    /// With a systemd that hangs: it takes nothing more.
    fn with_a_systemd_that_hangs() -> Self {
        let place = Self::new();
        let path = place.path("systemd");
        let systemd = UnixDatagram::bind(&path).unwrap();
        while say(Some(&path), "WATCHDOG=1") {}
        Self { systemd: Some(systemd), ..place }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Holds with these orders already on their way.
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
        let paths = Paths { socket: &socket, status: &status, fenced: &fenced, systemd: systemd.as_deref() };
        let lapsed = hold(&paths);
        sender.join().unwrap();
        lapsed
    }
}

#[test]
fn everything_is_killed_at_the_deadline_and_not_before() {
    let place = Place::new();
    let deadline = now_ms() + 2000;
    place.hold(&[Until::At(1), Until::At(deadline)]).unwrap();
    assert!(now_ms() >= deadline);
    assert_eq!(fs::read_to_string(place.path("fenced/cgroup.kill")).unwrap(), "1");
    let status: WatchdogStatus = fs::read_to_string(place.path("status")).unwrap().parse().unwrap();
    assert_eq!(status.until, Until::At(deadline));
}

#[test]
fn an_order_that_is_late_shortens_nothing() {
    let place = Place::new();
    let now = now_ms();
    place.hold(&[Until::At(now + 2000), Until::At(now + 1000)]).unwrap();
    assert!(now_ms() >= now + 2000);
}

#[test]
fn a_lease_without_an_end_gets_one() {
    let place = Place::new();
    let now = now_ms();
    place.hold(&[Until::Endless, Until::At(now + 2000)]).unwrap();
    assert!(now_ms() >= now + 2000);
}

#[test]
fn a_holder_that_can_tell_nobody_any_more_holds_until_the_deadline() {
    let place = Place::new();
    let (socket, status) = (place.path("socket"), place.path("status"));
    let full = std::thread::spawn(move || {
        while tell(&socket, Until::Endless).is_err() || !status.exists() {
            std::thread::yield_now();
        }
        // As on a file system without a page left.
        fs::create_dir(status.with_extension("new")).unwrap();
        let last = now_ms() + 2000;
        for order in [last - 1000, last] {
            tell(&socket, Until::At(order)).unwrap();
        }
        last
    });
    place.hold(&[]).unwrap();
    assert!(now_ms() >= full.join().unwrap());
    assert_eq!(fs::read_to_string(place.path("fenced/cgroup.kill")).unwrap(), "1");
    let status: WatchdogStatus = fs::read_to_string(place.path("status")).unwrap().parse().unwrap();
    assert_eq!(status.until, Until::Endless, "the old word stays");
}

#[test]
fn a_systemd_that_hangs_keeps_nobody_from_the_kill() {
    let place = Place::with_a_systemd_that_hangs();
    let deadline = now_ms() + 2000;
    place.hold(&[Until::At(deadline)]).unwrap();
    assert_eq!(fs::read_to_string(place.path("fenced/cgroup.kill")).unwrap(), "1");
}

#[test]
fn a_systemd_that_has_hung_is_told_again_that_the_holder_is_ready() {
    let place = Place::with_a_systemd_that_hangs();
    let (socket, status) = (place.path("socket"), place.path("status"));
    let systemd = place.systemd.as_ref().unwrap().try_clone().unwrap();
    let told = std::thread::spawn(move || {
        let heard = || {
            let mut bytes = [0; 64];
            systemd.recv(&mut bytes).map(|length| bytes[..length] == *b"READY=1")
        };
        while tell(&socket, Until::At(now_ms() + 3000)).is_err() || !status.exists() {
            std::thread::yield_now();
        }
        systemd.set_nonblocking(true).unwrap();
        let mut ready = false;
        while let Ok(word) = heard() {
            ready |= word;
        }
        systemd.set_nonblocking(false).unwrap();
        systemd.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        tell(&socket, Until::At(now_ms() + 3000)).unwrap();
        while !ready {
            ready = heard().unwrap();
        }
    });
    place.hold(&[]).unwrap();
    told.join().unwrap();
}
