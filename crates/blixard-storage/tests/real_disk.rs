//! Volume images on a real file system: the contract and file-specific behaviour.
#![cfg(test)]

use std::assert_matches;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_core::model::Creation;
use blixard_core::ports::volumes::{ImageOrigin, VolumeError, VolumeImage, Volumes as _};
use blixard_fakes::volumes::contract::{self, Content, Fixture};
use blixard_model::definition::{Account, FileSystem, OwnNumber};
use blixard_model::{Epoch, VmId};
use blixard_storage::DiskVolumes;
use rustix::fs::{CWD, FileType, Mode};
use tokio::task::JoinSet;

struct Disk(PathBuf);

impl Disk {
    fn path(&self, vm: &VmId, path: &str) -> PathBuf {
        self.0.join("vms").join(vm.tenant().as_str()).join(vm.name().as_str()).join(path)
    }
}

impl Fixture for Disk {
    fn read(&self, vm: &VmId, path: &str) -> Option<Content> {
        let path = self.path(vm, path);
        let size_mib = path.metadata().ok()?.len() >> 20;
        let mut text = [0; 64];
        let read = File::open(&path).unwrap().read(&mut text).unwrap();
        let text = String::from_utf8_lossy(&text[..read]).trim_end_matches('\0').to_owned();
        Some(Content { text, size_mib })
    }

    fn write(&self, vm: &VmId, path: &str, text: &str) {
        let path = self.path(vm, path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = File::options().write(true).create(true).truncate(false).open(path);
        file.unwrap().write_all(text.as_bytes()).unwrap();
    }

    fn lose(&self, vm: &VmId, path: &str) {
        fs::remove_file(self.path(vm, path)).unwrap();
    }
}

fn local(image: &str) -> VolumeImage {
    VolumeImage { image: image.to_owned(), ..contract::local(4, 1, Creation::Reserved) }
}

struct Scene {
    dir: tempfile::TempDir,
    volumes: DiskVolumes,
    disk: Disk,
    vm: VmId,
}

fn scene() -> Scene {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    let (volumes, disk) = (DiskVolumes::new(&state), Disk(state));
    Scene { dir, volumes, disk, vm: "db".parse().unwrap() }
}

impl Scene {
    fn path(&self, name: &str) -> PathBuf {
        self.disk.path(&self.vm, name)
    }

    async fn prepare(&self, image: VolumeImage) -> Result<(), VolumeError> {
        self.volumes.prepare(self.vm.clone(), None, vec![image]).await.map(drop)
    }
}

#[tokio::test]
async fn disk_volumes_pass_contract() {
    let scene = scene();
    contract::keeps(&scene.volumes, &scene.disk).await.unwrap();
}

#[tokio::test]
async fn image_is_sparse_and_private() {
    let scene = scene();
    scene.prepare(local("data.img")).await.unwrap();
    let image = scene.path("data.img");
    let found = image.metadata().unwrap();
    // ZFS also counts the file's metadata.
    assert!(found.len() == 4 << 20 && found.blocks() < 8, "{found:?}");
    assert_eq!(found.permissions().mode() & 0o7777, 0o600);
    let state_dir = image.parent().unwrap();
    assert_eq!(state_dir.metadata().unwrap().permissions().mode() & 0o7777, 0o700);
    assert_eq!(state_dir.parent().unwrap().metadata().unwrap().permissions().mode() & 0o7777, 0o711);
    assert_eq!(fs::read_dir(state_dir).unwrap().count(), 1);
    let register = scene.disk.0.join("volumes/default/db");
    assert_eq!(register.metadata().unwrap().permissions().mode() & 0o7777, 0o700);
}

/// Returns a directory with `script` as `mkfs.ext4`.
fn mkfs(dir: &Path, script: &str) -> PathBuf {
    let programs = dir.join("programs");
    fs::create_dir_all(&programs).unwrap();
    let program = programs.join("mkfs.ext4");
    fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    programs
}

fn with_file_system() -> VolumeImage {
    VolumeImage { fs_type: Some(FileSystem::Ext4), ..local("data.img") }
}

#[tokio::test]
async fn mkfs_timeout_fails_and_can_be_retried() {
    let scene = scene();
    let limit = Duration::from_millis(50);
    let hangs = mkfs(scene.dir.path(), "exec sleep 1000");
    let volumes = scene.volumes.clone().formatting_by(&hangs, limit);
    let refused = volumes.prepare(scene.vm.clone(), None, vec![with_file_system()]).await.unwrap_err();
    let expected = "cannot create a file system on volume data: mkfs.ext4 timed out after 50 ms";
    assert_eq!(refused.to_string(), expected);
    assert!(!scene.path("data.img").exists());
    let works = mkfs(scene.dir.path(), "exit 0");
    let volumes = scene.volumes.clone().formatting_by(&works, Duration::from_mins(1));
    volumes.prepare(scene.vm.clone(), None, vec![with_file_system()]).await.unwrap();
    assert!(scene.path("data.img").exists());
}

#[tokio::test]
async fn slow_mkfs_does_not_block_other_vms() {
    let scene = scene();
    let gate = scene.dir.path().join("gate");
    rustix::fs::mknodat(CWD, &gate, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    let waits = mkfs(scene.dir.path(), &format!("read word < {}", gate.display()));
    let volumes = scene.volumes.clone().formatting_by(&waits, Duration::from_mins(5));
    let (slow, vm) = (volumes.clone(), scene.vm.clone());
    let mut first = JoinSet::new();
    first.spawn(async move { slow.prepare(vm, None, vec![with_file_system()]).await });
    // Opening the FIFO returns once the fake mkfs is reading it.
    let mut word =
        tokio::task::spawn_blocking(move || File::options().write(true).open(gate).unwrap()).await.unwrap();
    let other: VmId = "web".parse().unwrap();
    volumes.prepare(other.clone(), None, vec![local("data.img")]).await.unwrap();
    assert!(first.try_join_next().is_none());
    assert!(scene.disk.path(&other, "data.img").exists());
    word.write_all(b"go\n").unwrap();
    first.join_next().await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn interrupted_creation_is_repeated() {
    let scene = scene();
    let wanted = local("data.img");
    scene.prepare(wanted.clone()).await.unwrap();
    fs::rename(scene.path("data.img"), scene.path(".data.new")).unwrap();
    fs::write(scene.disk.0.join("volumes/default/db/.data.new"), "{").unwrap();
    scene.prepare(wanted).await.unwrap();
    assert_eq!(scene.path("data.img").metadata().unwrap().len(), 4 << 20);
    assert!(!scene.path(".data.new").exists());
}

#[tokio::test]
async fn planted_links_cannot_escape_vm_directory() {
    let scene = scene();
    let outside = scene.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("data.img"), "secret").unwrap();
    let untouched = |path: &Path| {
        assert_eq!(fs::read_to_string(path).unwrap(), "secret");
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
    };
    let wanted = local("disks/data.img");
    scene.prepare(wanted.clone()).await.unwrap();
    let (image, disks) = (scene.path("disks/data.img"), scene.path("disks"));
    // In turn: the image is a symlink, the image is a hard link, its directory is a symlink.
    fs::remove_file(&image).unwrap();
    symlink(outside.join("data.img"), &image).unwrap();
    assert_matches!(scene.prepare(wanted.clone()).await, Err(VolumeError::NotPlain { .. }));
    fs::remove_file(&image).unwrap();
    fs::hard_link(outside.join("data.img"), &image).unwrap();
    assert_matches!(scene.prepare(wanted.clone()).await, Err(VolumeError::NotPlain { .. }));
    fs::remove_file(&image).unwrap();
    fs::remove_dir(&disks).unwrap();
    symlink(&outside, &disks).unwrap();
    assert_matches!(scene.prepare(wanted.clone()).await, Err(VolumeError::NotPlain { .. }));
    let refused = scene.volumes.delete(scene.vm.clone(), wanted.name.clone(), Epoch(1)).await;
    assert_matches!(refused, Err(VolumeError::NotPlain { .. }));
    untouched(&outside.join("data.img"));
    for image in ["../data.img", "/etc/data.img", "a/../../x", "", "a//b"] {
        let refused = scene.prepare(local(image)).await;
        assert_matches!(
            refused,
            Err(VolumeError::NotPlain { .. } | VolumeError::Foreign { .. } | VolumeError::Place { .. }),
            "{image}: {refused:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn image_is_owned_by_vm_account() {
    let scene = scene();
    let account = |user: &str| Some(Account { user: user.to_owned(), group: "daemon".to_owned() });
    let wanted = || vec![local("disks/data.img")];
    let missing = scene.volumes.prepare(scene.vm.clone(), account("no-such-user"), wanted()).await;
    assert_matches!(missing, Err(VolumeError::NoAccount(_)));
    scene.volumes.prepare(scene.vm.clone(), account("daemon"), wanted()).await.unwrap();
    for path in ["disks", "disks/data.img"] {
        let found = scene.path(path).metadata().unwrap();
        assert_eq!((found.uid(), found.gid()), (1, 1), "{path}");
    }
}

#[tokio::test]
async fn shared_volume_is_linked_and_never_created() {
    let scene = scene();
    let media = scene.dir.path().join("media.img");
    let path = media.to_str().unwrap().to_owned();
    let wanted = VolumeImage { origin: ImageOrigin::Shared { path: path.clone() }, ..local("data.img") };
    assert_matches!(scene.prepare(wanted.clone()).await, Err(VolumeError::NotThere { .. }));
    fs::write(&media, "films").unwrap();
    for _ in 0..2 {
        scene.prepare(wanted.clone()).await.unwrap();
        let link = scene.path("data.img");
        assert_eq!(fs::read_to_string(&link).unwrap(), "films");
        fs::remove_file(&link).unwrap();
        symlink("/etc/passwd", &link).unwrap();
    }
    scene.prepare(VolumeImage { image: path, ..wanted.clone() }).await.unwrap();
    let refused = scene.prepare(VolumeImage { image: "/etc/passwd".to_owned(), ..wanted }).await;
    assert_matches!(refused, Err(VolumeError::NotThere { .. }));
    scene.volumes.end(scene.vm.clone()).await.unwrap();
    assert_eq!(fs::read_to_string(&media).unwrap(), "films");
}

#[tokio::test]
#[ignore = "needs root"]
async fn shared_file_is_chowned_to_per_vm_account() {
    let scene = scene();
    let media = scene.dir.path().join("media.img");
    fs::write(&media, "films").unwrap();
    fs::set_permissions(&media, fs::Permissions::from_mode(0o600)).unwrap();
    let origin = ImageOrigin::Shared { path: media.to_str().unwrap().to_owned() };
    let wanted = || vec![VolumeImage { origin: origin.clone(), ..local("disks/data.img") }];
    let number = OwnNumber::after(6);
    let owner = |path: &Path| path.metadata().unwrap().uid();
    let named = Account { user: "daemon".to_owned(), group: "daemon".to_owned() };
    scene.volumes.prepare(scene.vm.clone(), Some(named), wanted()).await.unwrap();
    assert_eq!(owner(&media), 0, "the operator sets the owner for a named account");
    scene.volumes.prepare(scene.vm.clone(), Some(number.account()), wanted()).await.unwrap();
    assert_eq!(owner(&media), number.uid());
    fs::set_permissions(&media, fs::Permissions::from_mode(0o666)).unwrap();
    scene.volumes.prepare(scene.vm.clone(), Some(number.next().account()), wanted()).await.unwrap();
    assert_eq!(owner(&media), number.uid(), "a world-writable file keeps its owner");
}

fn formatted(fs_type: FileSystem) -> VolumeImage {
    VolumeImage { fs_type: Some(fs_type), label: Some("data".to_owned()), size_mib: 8, ..local("data.img") }
}

#[tokio::test]
async fn image_is_removed_if_formatting_fails() {
    let scene = scene();
    // mkfs.xfs is either missing or refuses an image of this size.
    let refused = scene.prepare(formatted(FileSystem::Xfs)).await;
    assert_matches!(refused, Err(VolumeError::Format { .. }));
    let files = |dir: &Path| fs::read_dir(dir).map_or(0, Iterator::count);
    let register = scene.disk.0.join("volumes/default/db");
    assert_eq!((files(&scene.path("")), files(&register)), (0, 0));
}

#[tokio::test]
#[ignore = "needs mkfs.ext4"]
async fn new_image_is_formatted_with_its_label() {
    let scene = scene();
    scene.prepare(formatted(FileSystem::Ext4)).await.unwrap();
    let bytes = fs::read(scene.path("data.img")).unwrap();
    assert_eq!(bytes.len(), 8 << 20);
    // ext4(5): the magic number of the superblock, and its label.
    assert_eq!(bytes[1024 + 0x38..1024 + 0x3a], [0x53, 0xef]);
    assert_eq!(&bytes[1024 + 0x78..1024 + 0x7c], b"data");

    for label in ["one", "two"] {
        let scratch = VolumeImage {
            label: Some(label.to_owned()),
            fs_type: Some(FileSystem::Ext4),
            ..contract::ephemeral(8, 1)
        };
        let image = scene.path(&scratch.image);
        scene.prepare(scratch).await.unwrap();
        assert_eq!(&fs::read(&image).unwrap()[1024 + 0x78..1024 + 0x7b], label.as_bytes());
    }
}

#[tokio::test]
async fn local_volume_replaces_shared_symlink() {
    let scene = scene();
    let elsewhere = scene.dir.path().join("shared.img");
    fs::write(&elsewhere, "shared data").unwrap();
    let path = elsewhere.to_str().unwrap().to_owned();
    let local = local("data.img");
    let shared = VolumeImage { origin: ImageOrigin::Shared { path }, ..local.clone() };
    scene.prepare(shared).await.unwrap();
    scene.prepare(local).await.unwrap();
    assert!(fs::symlink_metadata(scene.path("data.img")).unwrap().is_file());
    assert_eq!(fs::read(elsewhere).unwrap(), b"shared data");
}
