//! Polls a guest's agent for its resource use, and matches the guest's disks with the VM's volumes.
//!
//! The guest chooses the numbers, but neither the names nor the number of volumes.

use std::io;
use std::time::Duration;

use blixard_core::deploy::unkept_files;
use blixard_core::ports::meter::{GuestReading, Inodes, VolumeReading};
use blixard_guest::handshake::Client;
use blixard_guest::stream;
use blixard_guest::wire::{Control, Disk, Frame, Request, RootUsage, UsageReport};
use blixard_model::VolumeName;
use blixard_model::text::one_line;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(10);
/// An older reading is dropped, so that a hung guest shows no figures.
const AGE_MAX: Duration = Duration::from_secs(35);
/// The greatest memory and volume that a spec can have, and the greatest load that fits a table.
const MEMORY_MAX: u64 = 1 << 44;
const VOLUME_MAX: u64 = 1 << 50;
const LOAD_MAX: u32 = 999_999;
/// An agent reports no more paths.
const UNKEPT_MAX: usize = 64;

/// The latest reading of one run of a guest.
#[derive(Default)]
pub(super) struct Usage {
    /// The name and the label of each volume, in the order of the spec. A missing label is empty.
    volumes: Vec<(VolumeName, String)>,
    latest: Mutex<Option<(Instant, GuestReading)>>,
    root: Mutex<Option<RootState>>,
    request: tokio::sync::Mutex<()>,
}

/// A root file system that is in memory.
#[derive(Clone, Default)]
pub(crate) struct RootState {
    /// Set while it is filling.
    filling: Option<String>,
    /// The paths of the files that a restart would erase.
    pub(crate) unkept: Vec<String>,
}

impl RootState {
    /// It begins to fill at three quarters and ends at two thirds, so that the problem does not flap.
    fn update(&mut self, RootUsage { space, largest, unkept }: &RootUsage) {
        if space.is_filling() {
            let listed = largest.iter().take(3).filter(|(_, bytes)| bytes >> 20 > 0).map(|(path, bytes)| {
                format!(", {} has {} MiB", one_line(&path.chars().take(60).collect::<String>()), bytes >> 20)
            });
            self.filling = Some(format!(
                "the root file system of {} MiB is over 75 % full{}; it is in memory, so list the directories with data in `blixard.vm.persistent`",
                space.used_bytes.saturating_add(space.available_bytes) >> 20,
                listed.collect::<Vec<_>>().concat()
            ));
        } else if space.used_bytes / 2 <= space.available_bytes {
            self.filling = None;
        }
        self.unkept = unkept.iter().take(UNKEPT_MAX).map(|path| super::guest_text(path)).collect();
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let erased = || unkept_files::describe(&self.unkept).map(|files| format!("a restart erases {files}"));
        self.filling.clone().or_else(erased)
    }
}

impl Usage {
    /// `volumes` is the value of `BLIXARD_VOLUMES`.
    pub(super) fn new(volumes: &str) -> Self {
        let pairs = volumes.split(' ').filter_map(|pair| pair.split_once('='));
        let volumes =
            pairs.filter_map(|(name, label)| Some((name.parse().ok()?, label.to_owned()))).collect();
        Self { volumes, ..Self::default() }
    }

    pub(super) fn latest(&self) -> Option<GuestReading> {
        let latest = self.latest.lock();
        latest.as_ref().filter(|(at, _)| at.elapsed() < AGE_MAX).map(|(_, reading)| reading.clone())
    }

    pub(super) fn root(&self) -> Option<RootState> {
        self.root.lock().clone()
    }

    /// Runs until it is dropped. It has no timeout, so that requests cannot pile up in a guest whose disk hangs.
    pub(super) async fn poll(&self, client: &Client) -> ! {
        loop {
            self.measure(client).await;
            sleep(INTERVAL).await;
        }
    }

    /// A guest has one such request at a time.
    pub(super) async fn measure(&self, client: &Client) {
        let _open = self.request.lock().await;
        // An older agent responds with an error.
        if let Ok(Frame::Control(Control::Usage(report))) = request(client.clone()).await {
            self.record(&report);
        }
    }

    fn record(&self, report: &UsageReport) {
        if let Some(root) = &report.root {
            self.root.lock().get_or_insert_default().update(root);
        }
        let volumes = self.volumes.iter().enumerate().filter_map(|(position, (name, label))| {
            let space = self.disk_of(position, label, &report.disks)?.space?;
            let [used_bytes, available_bytes] =
                [space.used_bytes, space.available_bytes].map(|bytes| bytes.min(VOLUME_MAX));
            let inodes = Inodes::of(space.available_inodes, space.total_inodes);
            Some((name.clone(), VolumeReading { used_bytes, available_bytes, inodes }))
        });
        let reading = GuestReading {
            memory_used_bytes: report.memory_used_bytes.min(MEMORY_MAX),
            load_hundredths: report.load_hundredths.min(LOAD_MAX),
            volumes: volumes.collect(),
        };
        *self.latest.lock() = Some((Instant::now(), reading));
    }

    /// Finds a volume's disk as the guest mounts it: by its label, or else by its position.
    fn disk_of<'a>(&self, position: usize, label: &str, disks: &'a [Disk]) -> Option<&'a Disk> {
        let has = |disk: &Disk, label: &str| disk.label.as_deref() == Some(label);
        let is_unclaimed = |disk: &&Disk| !self.volumes.iter().any(|(_, label)| has(disk, label));
        let by_position =
            if disks.len() == self.volumes.len() { disks.get(position).filter(is_unclaimed) } else { None };
        disks.iter().find(|disk| has(disk, label)).or(by_position)
    }
}

async fn request(client: Client) -> io::Result<Frame> {
    let (_sender, mut receiver) = stream::open(client, Request::Usage {}).await?;
    receiver.receive().await
}

#[cfg(test)]
mod tests {
    use blixard_guest::wire::DiskSpace;

    use super::*;

    /// Returns `NAME:POSITION` for each volume that has a disk. An empty label is a missing one.
    fn matches(volumes: &str, labels: &[&str]) -> String {
        let disks = (0..).zip(labels).map(|(used_bytes, &label)| Disk {
            label: (!label.is_empty()).then(|| label.to_owned()),
            space: Some(DiskSpace { used_bytes, ..DiskSpace::default() }),
        });
        let usage = Usage::new(volumes);
        usage.record(&UsageReport { disks: disks.collect(), ..UsageReport::default() });
        let volumes = usage.latest().unwrap().volumes;
        let pairs = volumes.iter().map(|(name, volume)| format!("{name}:{}", volume.used_bytes));
        pairs.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn filling_root_is_described_until_it_has_room() {
        let mut root = RootState::default();
        let problems = [70, 80, 70, 60].map(|used: u64| {
            let space = DiskSpace {
                used_bytes: used << 20,
                available_bytes: (100 - used) << 20,
                ..DiskSpace::default()
            };
            let largest = vec![("/srv/\u{1b}[2J".to_owned(), 50 << 20)];
            root.update(&RootUsage { space, largest, unkept: Vec::new() });
            root.problem()
        });
        assert_eq!(problems.each_ref().map(Option::is_some), [false, true, true, false]);
        let text = problems[1].as_ref().unwrap();
        assert!(text.contains("[2J has 50 MiB") && !text.contains('\u{1b}'), "{text}");
    }

    #[test]
    fn disks_match_by_label_before_position() {
        assert_eq!(matches("a=x b=y", &["y", "other", "x"]), "a:2 b:0");
        assert_eq!(matches("a=x b=", &["x", "foreign"]), "a:0 b:1");
        assert_eq!(matches("a=x b=", &["", "x"]), "a:1");
        assert_eq!(matches("a= b=", &["", "", ""]), "");
    }

    #[tokio::test(start_paused = true)]
    async fn reading_is_bounded_and_expires() {
        let usage = Usage::new("");
        usage.record(&UsageReport {
            memory_used_bytes: u64::MAX,
            load_hundredths: u32::MAX,
            disks: Vec::new(),
            root: None,
        });
        let reading = usage.latest().unwrap();
        assert_eq!((reading.memory_used_bytes, reading.load_hundredths), (MEMORY_MAX, LOAD_MAX));
        tokio::time::advance(AGE_MAX).await;
        assert_eq!(usage.latest(), None);
    }
}
