//! Turns a backup into raw images. Anyone who has a repository's password can write its files, so none is trusted.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use blixard_core::ports::copies::{CopyError, Job, RepositoryAccess};
use serde_json::{Value, json};

use super::chain::{Chain, MANIFEST, Manifest, format_of};
use super::{DiskCopies, file, image_in, qemu, repository_of};
use crate::disk::{blocking, make_dir, remove, set_mode};

fn damaged(reason: String) -> CopyError {
    CopyError::Damaged { reason }
}

/// Whether a file is qcow2 version 3 without an incompatible feature, such as an external data file.
fn is_plain_delta(path: &Path) -> bool {
    let mut header = [0; 80];
    let read = File::open(path).and_then(|file| file.read_exact_at(&mut header, 0));
    read.is_ok() && header.starts_with(b"QFI\xfb\0\0\0\x03") && header.ends_with(&[0; 8])
}

fn check(chain: &Chain, dir: &Path) -> Result<(), CopyError> {
    if let Some(name) = chain.missing_in(dir) {
        return Err(damaged(format!("its file {name} is missing or incomplete")));
    }
    let invalid = chain.files.iter().skip(1).find(|part| !is_plain_delta(&dir.join(&part.name)));
    invalid.map_or(Ok(()), |part| Err(damaged(format!("its file {} is not a delta", part.name))))
}

/// Names every file and format of a chain for `qemu-img`, so that the names inside the files have no effect.
fn description(chain: &Chain) -> String {
    let top = chain.files.iter().enumerate().fold(Value::Null, |below, (index, part)| {
        let file = json!({ "driver": "file", "filename": format!("{}/{}", qemu::INPUT, part.name) });
        match below {
            Value::Null => json!({ "driver": format_of(index), "file": file }),
            below => json!({ "driver": format_of(index), "file": file, "backing": below }),
        }
    });
    format!("json:{top}")
}

impl DiskCopies {
    pub(super) async fn manifest_of(
        &self,
        repository: &RepositoryAccess,
        id: &str,
    ) -> Result<Manifest, CopyError> {
        Manifest::parse(&self.restic.read(repository, id, MANIFEST).await?)
    }

    pub(super) async fn download(&self, job: &Job, id: &str) -> Result<(), CopyError> {
        let (repository, work) = (repository_of(job)?, self.fresh_work_dir(job).await?);
        let manifest = self.manifest_of(repository, id).await?;
        let restored = work.join("download");
        make_dir(&self.root(), &restored).and_then(|()| set_mode(&restored, 0o777))?;
        file::within_space(&work, self.restic.restore(repository, id, &restored, &job.progress)).await?;
        set_mode(&restored, 0o755)?;
        let (mut done, total) =
            (0, manifest.volumes.values().fold(0, |sum, chain| chain.size_bytes.saturating_add(sum)));
        for (name, image) in &job.order.volumes {
            let chain = manifest
                .volumes
                .get(job.order.stored_name(name))
                .filter(|chain| chain.size_bytes <= image.size_mib << 20);
            let chain =
                chain.ok_or_else(|| damaged(format!("it has no volume {name} of the listed size")))?;
            check(chain, &restored)?;
            let (source, target) = (description(chain), image_in(&work, name));
            file::create(&target, chain.size_bytes)?;
            let progress = |share: u64| (job.progress)(done + chain.size_bytes / 10_000 * share, total);
            file::within_space(&work, qemu::convert(&self.programs, &restored, &source, &target, progress))
                .await?;
            done += chain.size_bytes;
            let used: Vec<_> = chain.files.iter().map(|part| restored.join(&part.name)).collect();
            blocking(move || used.iter().try_for_each(|path| remove(path))).await?;
        }
        blocking(move || remove(&restored)).await
    }
}
