//! Contract tests for every [`Volumes`], run against the fake and the real implementation.

use anyhow::ensure;
use blixard_core::model::Creation;
use blixard_core::ports::volumes::{ImageOrigin, Import, VolumeError, VolumeImage, Volumes};
use blixard_model::{Epoch, VmId};

/// The content of a file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Content {
    /// The text at the start of the file.
    pub text: String,
    pub size_mib: u64,
}

/// Direct access to the files in VM directories.
pub trait Fixture {
    fn read(&self, vm: &VmId, path: &str) -> Option<Content>;
    /// Writes to a file, creating it if needed.
    fn write(&self, vm: &VmId, path: &str, text: &str);
    /// Deletes a file.
    fn lose(&self, vm: &VmId, path: &str);
}

/// An image of the volume `data`.
pub fn local(size_mib: u64, instance: u64, made: Creation) -> VolumeImage {
    image("data", size_mib, ImageOrigin::Local { instance: Epoch(instance), made })
}

fn image(name: &str, size_mib: u64, origin: ImageOrigin) -> VolumeImage {
    #[expect(clippy::expect_used, reason = "the names are constants in this file")]
    let volume = name.parse().expect("a valid volume name");
    let image = format!("disks/{name}.img");
    VolumeImage {
        name: volume,
        image,
        size_mib,
        origin,
        fs_type: None,
        label: None,
        is_9p: false,
        may_have_overlay: false,
    }
}

/// An image of the ephemeral volume `scratch`.
pub fn ephemeral(size_mib: u64, instance: u64) -> VolumeImage {
    image("scratch", size_mib, ImageOrigin::Ephemeral { instance: Epoch(instance) })
}

const DATA: &str = "disks/data.img";
const SCRATCH: &str = "disks/scratch.img";

/// Runs all checks and returns the first violation.
pub async fn keeps(volumes: &dyn Volumes, fixture: &dyn Fixture) -> anyhow::Result<()> {
    local_volumes_persist_and_grow(volumes, fixture, &"shop/db".parse()?).await?;
    instances_are_kept_separate(volumes, fixture, &"lives".parse()?).await?;
    ephemeral_volumes_last_one_placement(volumes, fixture, &"build".parse()?).await?;
    created_volumes_are_reported(volumes, fixture, &"new".parse()?).await?;
    import_is_adopted_at_the_first_start(volumes, fixture, &"moved".parse()?).await?;
    import_keeps_the_disk_that_it_replaces(volumes, fixture, &"restored".parse()?).await?;
    import_is_atomic(volumes, fixture, &"interrupted".parse()?).await?;
    misnamed_import_prevents_an_empty_start(volumes, fixture, &"typo".parse()?).await?;
    delete_affects_one_instance(volumes, fixture, &"gone".parse()?).await
}

async fn local_volumes_persist_and_grow(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    let prepare = |wanted: VolumeImage| volumes.prepare(vm.clone(), None, vec![wanted]);
    prepare(local(2, 1, Creation::Reserved)).await?;
    ensure!(
        fixture.read(vm, DATA) == Some(Content { text: String::new(), size_mib: 2 }),
        "the image was not created"
    );
    fixture.write(vm, DATA, "precious");
    let holds = |size_mib| fixture.read(vm, DATA) == Some(Content { text: "precious".to_owned(), size_mib });
    for (size_mib, has, made) in [
        (2, 2, Creation::Reserved),
        (2, 2, Creation::Created),
        (5, 5, Creation::Created),
        (3, 5, Creation::Created),
    ] {
        prepare(local(size_mib, 1, made)).await?;
        ensure!(holds(has), "{size_mib} MiB of {made:?}: {:?}", fixture.read(vm, DATA));
    }
    volumes.end(vm.clone()).await?;
    ensure!(holds(5), "ending the placement removed a local volume");
    // A missing image may be recreated if the volume is reserved, but not if it is created.
    fixture.lose(vm, DATA);
    let missing = prepare(local(5, 1, Creation::Created)).await;
    ensure!(
        matches!(missing, Err(VolumeError::Missing { .. })),
        "an empty image replaced the missing one: {missing:?}"
    );
    ensure!(fixture.read(vm, DATA).is_none(), "a failed prepare created an image");
    prepare(local(5, 1, Creation::Reserved)).await?;
    ensure!(fixture.read(vm, DATA).is_some(), "a reserved volume was not recreated");
    Ok(())
}

async fn instances_are_kept_separate(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    let prepare = |wanted: VolumeImage| volumes.prepare(vm.clone(), None, vec![wanted]);
    fixture.write(vm, DATA, "unmanaged");
    for made in [Creation::Reserved, Creation::Created] {
        let foreign = prepare(local(1, 1, made)).await;
        ensure!(
            matches!(foreign, Err(VolumeError::NotImported { .. })),
            "an unmanaged file was adopted: {foreign:?}"
        );
    }
    ensure!(
        fixture.read(vm, DATA).is_some_and(|file| file.text == "unmanaged"),
        "an unmanaged file was modified"
    );
    fixture.lose(vm, DATA);
    prepare(local(1, 1, Creation::Reserved)).await?;
    fixture.write(vm, DATA, "first");
    prepare(local(1, 4, Creation::Reserved)).await?;
    ensure!(
        fixture.read(vm, DATA).is_some_and(|file| file.text.is_empty()),
        "the image of an earlier instance was reused"
    );
    let aside = || fixture.read(vm, "data.life-1");
    ensure!(aside().is_some_and(|file| file.text == "first"), "the abandoned instance was not kept");
    volumes.delete(vm.clone(), "data".parse()?, Epoch(1)).await?;
    ensure!(aside().is_none(), "the abandoned instance was not deleted");
    ensure!(fixture.read(vm, DATA).is_some(), "the current instance was deleted");
    let other = prepare(local(1, 1, Creation::Created)).await;
    ensure!(
        matches!(other, Err(VolumeError::Missing { .. })),
        "the image of another instance was used: {other:?}"
    );
    Ok(())
}

async fn ephemeral_volumes_last_one_placement(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    let prepare = |size_mib, instance| volumes.prepare(vm.clone(), None, vec![ephemeral(size_mib, instance)]);
    let holds =
        |text: &str, size_mib| fixture.read(vm, SCRATCH) == Some(Content { text: text.to_owned(), size_mib });
    prepare(1, 1).await?;
    fixture.write(vm, SCRATCH, "first");
    prepare(3, 1).await?;
    ensure!(holds("first", 3), "the data was lost within one placement");
    prepare(2, 1).await?;
    ensure!(holds("", 2), "the image is larger than requested: {:?}", fixture.read(vm, SCRATCH));
    fixture.write(vm, SCRATCH, "first");
    prepare(2, 2).await?;
    ensure!(holds("", 2), "the image was not recreated for a new placement");
    volumes.end(vm.clone()).await?;
    volumes.end(vm.clone()).await?;
    ensure!(fixture.read(vm, SCRATCH).is_none(), "the image outlived its placement");
    Ok(())
}

async fn created_volumes_are_reported(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    let prepare = |images| volumes.prepare(vm.clone(), None, images);
    let (data, scratch) = (local(1, 1, Creation::Reserved), ephemeral(1, 1));
    // An unmanaged file occupies the path of the second image.
    fixture.write(vm, SCRATCH, "unmanaged");
    let refused = prepare(vec![data.clone(), scratch.clone()]).await;
    ensure!(matches!(refused, Err(VolumeError::Foreign { .. })), "{refused:?}");
    ensure!(fixture.read(vm, DATA).is_none(), "a failed prepare left an unreported image");
    fixture.lose(vm, SCRATCH);
    let made = prepare(vec![data.clone()]).await?;
    ensure!(made == [data.name.clone()], "{made:?}");
    let made = prepare(vec![data, scratch.clone()]).await?;
    ensure!(made == [scratch.name], "{made:?}");
    Ok(())
}

async fn delete_affects_one_instance(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    let data = local(1, 3, Creation::Reserved);
    volumes.prepare(vm.clone(), None, vec![data.clone()]).await?;
    let delete = |instance| volumes.delete(vm.clone(), data.name.clone(), Epoch(instance));
    delete(2).await?;
    ensure!(fixture.read(vm, DATA).is_some(), "another instance was deleted");
    delete(3).await?;
    delete(3).await?;
    ensure!(fixture.read(vm, DATA).is_none(), "the image was not deleted");
    volumes.prepare(vm.clone(), None, vec![local(1, 5, Creation::Reserved)]).await?;
    ensure!(fixture.read(vm, DATA).is_some(), "the image was not created after the deletion");
    // A VM whose directory was removed starts from scratch.
    fixture.lose(vm, DATA);
    volumes.forget(vm.clone()).await?;
    volumes.forget(vm.clone()).await?;
    volumes.prepare(vm.clone(), None, vec![local(1, 6, Creation::Reserved)]).await?;
    Ok(())
}

fn import_of(vm: &VmId, volume: &str) -> anyhow::Result<Import> {
    Ok(Import { volume: format!("{vm}:{volume}").parse()?, size: 1 << 20, replace: false })
}

async fn store(volumes: &dyn Volumes, import: Import, text: &str) -> Result<String, VolumeError> {
    let mut writer = volumes.import(import).await?;
    writer.write(0, text.into()).await?;
    writer.commit().await
}

fn text_of(fixture: &dyn Fixture, vm: &VmId, path: &str) -> String {
    fixture.read(vm, path).map_or_else(|| "(no file)".to_owned(), |file| file.text)
}

async fn import_is_adopted_at_the_first_start(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    let prepare = |images| volumes.prepare(vm.clone(), None, images);
    store(volumes, import_of(vm, "data")?, "old disk").await?;
    // The cluster forgets the volumes of a failed start, so the next start uses a new instance.
    fixture.write(vm, SCRATCH, "unknown");
    ensure!(prepare(vec![local(2, 1, Creation::Reserved), ephemeral(1, 1)]).await.is_err());
    fixture.write(vm, DATA, "copied by hand");
    let made = prepare(vec![local(2, 2, Creation::Reserved)]).await?;
    ensure!(made.is_empty(), "a failed start would delete the imported disk: {made:?}");
    prepare(vec![local(2, 2, Creation::Created)]).await?;
    let found = fixture.read(vm, DATA);
    ensure!(found == Some(Content { text: "old disk".to_owned(), size_mib: 2 }), "{found:?}");
    ensure!(text_of(fixture, vm, "data.replaced-1") == "copied by hand", "the replaced file was lost");
    Ok(())
}

async fn import_keeps_the_disk_that_it_replaces(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    volumes.prepare(vm.clone(), None, vec![local(1, 1, Creation::Reserved)]).await?;
    fixture.write(vm, DATA, "current");
    let refused = store(volumes, import_of(vm, "data")?, "unwanted").await;
    ensure!(matches!(refused, Err(VolumeError::Exists { .. })), "{refused:?}");
    for text in ["first", "second"] {
        store(volumes, Import { replace: true, ..import_of(vm, "data")? }, text).await?;
    }
    volumes.prepare(vm.clone(), None, vec![local(1, 1, Creation::Created)]).await?;
    let texts = [DATA, "data.replaced-1", "data.replaced-2"].map(|path| text_of(fixture, vm, path));
    ensure!(texts == ["second", "first", "current"], "{texts:?}");
    Ok(())
}

async fn import_is_atomic(volumes: &dyn Volumes, fixture: &dyn Fixture, vm: &VmId) -> anyhow::Result<()> {
    let mut writer = volumes.import(import_of(vm, "data")?).await?;
    writer.write(0, "half".into()).await?;
    volumes.prepare(vm.clone(), None, vec![local(1, 1, Creation::Reserved)]).await?;
    ensure!(text_of(fixture, vm, DATA).is_empty(), "a start adopted an incomplete import");
    let late = writer.commit().await;
    ensure!(matches!(late, Err(VolumeError::Exists { .. })), "the volume was created meanwhile: {late:?}");
    ensure!(fixture.read(vm, "data.import").is_none(), "a refused import left a file");
    Ok(())
}

async fn misnamed_import_prevents_an_empty_start(
    volumes: &dyn Volumes,
    fixture: &dyn Fixture,
    vm: &VmId,
) -> anyhow::Result<()> {
    store(volumes, import_of(vm, "dta")?, "old disk").await?;
    let refused = volumes.prepare(vm.clone(), None, vec![local(1, 1, Creation::Reserved)]).await;
    ensure!(matches!(refused, Err(VolumeError::UnmatchedImport { .. })), "{refused:?}");
    ensure!(fixture.read(vm, DATA).is_none() && text_of(fixture, vm, "dta.import") == "old disk");
    Ok(())
}
