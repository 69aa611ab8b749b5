//! Records with inotify which files of a directory tree are opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use tokio::io::unix::AsyncFd;

pub(super) struct Opens {
    fd: AsyncFd<OwnedFd>,
    /// The name of each directory, by its watch.
    directories: BTreeMap<i32, String>,
    /// `None` once an event may have been lost.
    opened: Option<BTreeSet<String>>,
}

impl Opens {
    #[expect(deprecated, reason = "its replacement is unsafe, and the descriptor is owned")]
    pub(super) fn watch(root: &Path, directories: &[String]) -> io::Result<Self> {
        let fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let watch =
            |name: &String| Ok((inotify::add_watch(&fd, root.join(name), WatchFlags::OPEN)?, name.clone()));
        let directories = directories.iter().map(watch).collect::<io::Result<_>>()?;
        Ok(Self { fd: AsyncFd::new(fd)?, directories, opened: Some(BTreeSet::new()) })
    }

    /// Returns the result of `work`, and the files that were opened until it ended, if all of them are known.
    pub(super) async fn during<T>(mut self, work: impl Future<Output = T>) -> (T, Option<BTreeSet<String>>) {
        let mut work = std::pin::pin!(work);
        loop {
            let result = tokio::select! {
                result = &mut work => Some(result),
                Ok(mut ready) = self.fd.readable() => {
                    ready.clear_ready();
                    None
                }
            };
            self.drain();
            if let Some(result) = result {
                return (result, self.opened);
            }
        }
    }

    fn drain(&mut self) {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = Reader::new(self.fd.get_ref(), &mut buffer);
        loop {
            let event = match reader.next() {
                Ok(event) => event,
                Err(rustix::io::Errno::AGAIN) => return,
                Err(_) => break,
            };
            // The layout of the source covers what a directory reveals.
            if event.events() == ReadFlags::OPEN | ReadFlags::ISDIR {
                continue;
            }
            let name = event.file_name().and_then(|name| name.to_str().ok());
            match (self.directories.get(&event.wd()), name, &mut self.opened) {
                (Some(directory), Some(name), Some(opened)) if event.events() == ReadFlags::OPEN => {
                    opened.insert(Path::new(directory).join(name).to_string_lossy().into_owned());
                }
                _ => self.opened = None,
            }
        }
        self.opened = None;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    async fn opened(work: impl FnOnce(&Path)) -> Option<Vec<String>> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("sub")).unwrap();
        for name in ["a", "b", "sub/c"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let opens = Opens::watch(dir.path(), &[String::new(), "sub".to_owned()]).unwrap();
        opens.during(async { work(dir.path()) }).await.1.map(Vec::from_iter)
    }

    #[tokio::test]
    async fn only_opened_files_are_recorded() {
        let work = |dir: &Path| {
            drop((fs::read(dir.join("a")), fs::read_dir(dir.join("sub")), fs::read(dir.join("sub/c"))));
        };
        assert_eq!(opened(work).await.unwrap(), ["a", "sub/c"]);
    }

    #[tokio::test]
    async fn overflow_of_the_event_queue_discards_the_record() {
        let limit = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
        let names = ["a", "b"].into_iter().cycle().take(limit.trim().parse::<usize>().unwrap() + 1);
        assert_eq!(opened(|dir| names.for_each(|name| drop(fs::File::open(dir.join(name))))).await, None);
    }
}
