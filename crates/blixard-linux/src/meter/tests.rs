//! Tests of the meter with sample kernel files, and with this machine's own.

use super::*;

const RUN: &str = "sys/fs/cgroup/blixard.slice/blixard-shop.slice/blixard-vm-shop-web-run.service";
const VIRTIOFS: &str = "sys/fs/cgroup/blixard.slice/blixard-shop.slice/blixard-vm-shop-web-fs.service";

/// A root directory in which `shop/web` has the processes 10, 11 and 12.
struct Root(tempfile::TempDir);

impl Root {
    fn new() -> Self {
        let root = Self(tempfile::tempdir().unwrap());
        root.write(RUN, "cpu.stat", "usage_usec 700\nuser_usec 500\n");
        root.write(RUN, "cgroup.procs", "10\n11\n12\n");
        root
    }

    fn write(&self, directory: &str, name: &str, text: &str) {
        let directory = self.0.path().join(directory);
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join(name), text).unwrap();
    }

    async fn read(&self) -> VmReading {
        KernelMeter::below(self.0.path()).read([web()].into()).await.vms[&web()]
    }
}

fn web() -> VmId {
    "shop/web".parse().unwrap()
}

fn interface(name: &str, received: u64, sent: u64) -> String {
    format!("{name:>8}: {received} 1 0 0 0 0 0 0 {sent} 1 0 0 0 0 0 0\n")
}

#[tokio::test]
async fn meter_meets_contract() {
    let root = Root::new();
    blixard_fakes::meter::contract(&KernelMeter::below(root.0.path()), web(), "db".parse().unwrap()).await;
}

#[tokio::test]
async fn unmeasurable_values_are_omitted() {
    assert_eq!(Root::new().read().await, VmReading { cpu_micros: Some(700), ..VmReading::default() });
}

#[tokio::test]
async fn memory_excludes_inactive_page_cache() {
    let root = Root::new();
    root.write(RUN, "memory.current", "9000\n");
    root.write(RUN, "memory.stat", "anon 5000\ninactive_anon 1\ninactive_file 3000\n");
    assert_eq!(root.read().await.memory_bytes, Some(6000));
}

#[tokio::test]
async fn stacked_block_device_is_counted_once() {
    let root = Root::new();
    let stat =
        "254:0 rbytes=10 wbytes=20 rios=1\n254:0 8:0 rbytes=10 wbytes=20\n8:16 rbytes=1 wbytes=2 dbytes=9\n";
    root.write(RUN, "io.stat", stat);
    root.write("sys/dev/block/254:0/slaves", "sda1", "");
    let reading = root.read().await;
    assert_eq!((reading.disk_read_bytes, reading.disk_written_bytes), (Some(11), Some(22)));
}

#[tokio::test]
async fn processes_replace_missing_controllers() {
    let root = Root::new();
    root.write(VIRTIOFS, "cpu.stat", "usage_usec 50\n");
    root.write(VIRTIOFS, "cgroup.procs", "20\n");
    for process in ["proc/10", "proc/12", "proc/20"] {
        root.write(process, "status", "VmRSS:\t     100 kB\nRssAnon:\t       7 kB\n");
        root.write(process, "io", "rchar: 999\nread_bytes: 1\nwrite_bytes: 2\ncancelled_write_bytes: 9\n");
    }
    let reading = root.read().await;
    assert_eq!((reading.cpu_micros, reading.memory_bytes), (Some(750), Some(207 * 1024)));
    assert_eq!((reading.disk_read_bytes, reading.disk_written_bytes), (Some(3), Some(6)));
}

#[tokio::test]
async fn taps_and_macvtaps_count_in_guest_directions() {
    let root = Root::new();
    let table = [interface("tap", 1, 2), interface("macvtap", 30, 40), interface("eth0", 500, 600)];
    root.write("proc/net", "dev", &table.concat());
    root.write("sys/class/net/tap", "tun_flags", "0x5002\n");
    root.write("sys/class/net/tap", "ifalias", "blixard:shop/web\n");
    root.write("sys/class/net/macvtap", "ifalias", "blixard:shop/web\n");
    let reading = root.read().await;
    assert_eq!((reading.network_received_bytes, reading.network_sent_bytes), (Some(32), Some(41)));
}

#[tokio::test]
async fn guest_tap_counts_only_in_own_namespace() {
    let root = Root::new();
    root.write("proc/11/net", "dev", &[interface("outer", 7, 8), interface("guest0", 1, 2)].concat());
    assert_eq!(root.read().await.network_sent_bytes, None);
    root.write("run/netns", "blixard-shop.web", "");
    let reading = root.read().await;
    assert_eq!((reading.network_received_bytes, reading.network_sent_bytes), (Some(2), Some(1)));
}

#[test]
fn machine_cpu_excludes_idle_and_stolen_time() {
    let root = Root::new();
    root.write("proc", "stat", "cpu  1 2 4 1000 2000 8 16 4000 1 1\ncpu0 1\ncpu1 1\nintr 5\n");
    let reading = machine(root.0.path());
    assert_eq!((reading.cpus, reading.cpu_micros), (Some(2), Some(310_000)));
}

#[test]
fn real_kernel_files_are_parsed() {
    let reading = machine(Path::new("/"));
    assert!(reading.cpus > Some(0) && reading.cpu_micros > Some(0), "{reading:?}");
    assert!((1..reading.memory_size_bytes.unwrap()).contains(&reading.memory_used_bytes.unwrap()));
    assert!(process::resident_bytes(Path::new("/proc/self"), SharedPages::Count) > Some(1 << 20));
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the process stands in for a hypervisor")]
#[ignore = "needs root and I/O accounting"]
fn disk_io_of_another_account_needs_no_ptrace_capability() {
    use std::os::unix::fs::MetadataExt as _;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "echo; read line"]).uid(65534).gid(65534);
    let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let directory = PathBuf::from(format!("/proc/{}", child.id()));
    let restricted = std::thread::spawn(move || {
        let mut sets = capabilities(None).unwrap();
        sets.effective.remove(CapabilitySet::SYS_PTRACE);
        set_capabilities(None, sets).unwrap();
        assert_eq!(text(&directory.join("io")).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert!(process::disk_bytes(&directory).is_some());
        let created = tempfile::tempfile().unwrap().metadata().unwrap();
        assert_eq!((created.uid(), created.gid(), capabilities(None).unwrap()), (0, 0, sets));
    });
    restricted.join().unwrap();
    child.wait().unwrap();
}
