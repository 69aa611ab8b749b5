use std::os::unix::fs::symlink;
use std::{fs, io};

use blixard_core::store::gc_roots::RootName;
use blixard_model::StorePath;

use super::{COMPONENT_MAX, DEPTH_MAX, RootFile, RootsDir};
use crate::released::ReleasedPaths;

const ONE: &str = "/nix/store/m3k2prd15qqhazcwmjg9gwk0cq3lyj42-one";
const TWO: &str = "/nix/store/s50cxk2llpib3wlxn8i5c7y85k9zbr4x-two";

struct Fixture {
    temporary: tempfile::TempDir,
    roots: RootsDir,
}

impl Fixture {
    fn new() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let roots = RootsDir::new(temporary.path().join("gcroots/blixard"));
        Self { temporary, roots }
    }

    fn dir(&self) -> std::path::PathBuf {
        self.temporary.path().join("gcroots/blixard")
    }

    async fn add(&self, name: &str, path: &str) -> Result<(), String> {
        let path: StorePath = path.parse().unwrap();
        let added = self.roots.add(vec![(RootName(name.to_owned()), path)]).await;
        added.map_err(|error| error.cause.kind().to_string())
    }

    async fn remove(&self, name: &str) -> Result<(), String> {
        let removed = self.roots.release(RootName(name.to_owned()), ReleasedPaths(None)).await;
        removed.map_err(|error| error.cause.kind().to_string())
    }

    async fn list(&self) -> Vec<String> {
        let roots = self.roots.list().await.unwrap();
        roots.into_iter().map(|(name, path)| format!("{} {}", name.0, path.basename())).collect()
    }
}

#[tokio::test]
async fn base_directory_is_created_lazily_and_kept() {
    let fixture = Fixture::new();
    assert_eq!(fixture.list().await, [""; 0]);
    fixture.remove("acme/web/1").await.unwrap();
    fixture.add("acme/web/1", ONE).await.unwrap();
    assert_eq!(fixture.list().await, ["acme/web/1 m3k2prd15qqhazcwmjg9gwk0cq3lyj42-one"]);
    fixture.remove("acme/web/1").await.unwrap();
    assert!(fs::read_dir(fixture.dir()).unwrap().next().is_none());
}

#[tokio::test]
async fn subdirectory_is_removed_with_its_last_root() {
    let fixture = Fixture::new();
    fixture.add("acme/web/1", ONE).await.unwrap();
    fixture.add("acme/web/2", TWO).await.unwrap();
    fixture.remove("acme/web/1").await.unwrap();
    assert_eq!(fixture.list().await, ["acme/web/2 s50cxk2llpib3wlxn8i5c7y85k9zbr4x-two"]);
    fixture.remove("acme/web/2").await.unwrap();
    assert!(!fixture.dir().join("acme").exists());
}

#[tokio::test]
async fn crash_leftovers_are_hidden_and_removed() {
    let fixture = Fixture::new();
    fixture.add("web/1", ONE).await.unwrap();
    symlink(TWO, fixture.dir().join("web/.new-1")).unwrap();
    assert_eq!(fixture.list().await, ["web/1 m3k2prd15qqhazcwmjg9gwk0cq3lyj42-one"]);
    fixture.add("web/1", TWO).await.unwrap();
    assert!(!fixture.dir().join("web/.new-1").is_symlink());
    symlink(ONE, fixture.dir().join("web/.new-1")).unwrap();
    fixture.remove("web/1").await.unwrap();
    assert!(!fixture.dir().join("web").exists());
}

#[tokio::test]
async fn symlink_is_never_traversed_as_directory() {
    let fixture = Fixture::new();
    let elsewhere = fixture.temporary.path().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    fs::create_dir_all(fixture.dir()).unwrap();
    symlink(&elsewhere, fixture.dir().join("web")).unwrap();
    assert_eq!(fixture.add("web/1", ONE).await.unwrap_err(), "not a directory");
    symlink(ONE, elsewhere.join("1")).unwrap();
    fixture.remove("web/1").await.unwrap();
    assert!(elsewhere.join("1").is_symlink(), "a root was removed through a symlink");
}

#[tokio::test]
async fn directory_is_not_treated_as_root() {
    let fixture = Fixture::new();
    fixture.add("web/1", ONE).await.unwrap();
    fixture.add("web", TWO).await.unwrap_err();
    assert!(!fixture.dir().join(".new-web").is_symlink());
    fixture.remove("web").await.unwrap();
    assert_eq!(fixture.list().await, ["web/1 m3k2prd15qqhazcwmjg9gwk0cq3lyj42-one"]);
}

#[tokio::test]
async fn foreign_files_are_ignored() {
    let fixture = Fixture::new();
    fixture.add("web/1", ONE).await.unwrap();
    let strange = fixture.dir().join("web/strange");
    symlink("/etc/hostname", &strange).unwrap();
    fs::write(fixture.dir().join("note"), "x").unwrap();
    assert_eq!(fixture.list().await, ["web/1 m3k2prd15qqhazcwmjg9gwk0cq3lyj42-one"]);
    fixture.remove("web/1").await.unwrap();
    assert!(strange.is_symlink());
}

#[tokio::test]
async fn concurrent_add_and_remove_succeed() {
    let fixture = Fixture::new();
    let mut changes = tokio::task::JoinSet::new();
    for number in 0..200 {
        let roots = fixture.roots.clone();
        changes.spawn(async move {
            let name = RootName(format!("acme/web/{}", number % 4));
            let path: StorePath = ONE.parse().unwrap();
            match number % 2 {
                0 => roots.add(vec![(name, path)]).await,
                _ => roots.release(name, ReleasedPaths(None)).await,
            }
        });
    }
    for changed in changes.join_all().await {
        changed.unwrap();
    }
}

#[test]
fn names_are_relative_paths() {
    let file = RootFile::parse(&RootName("acme/web/12".to_owned())).unwrap();
    assert_eq!(file.dirs, ["acme", "web"]);
    assert_eq!(file.file, "12");
    assert!(RootFile::parse(&RootName("one".to_owned())).is_ok());
}

#[test]
fn unsafe_names_are_rejected() {
    let long = "x".repeat(COMPONENT_MAX + 1);
    let deep = ["d"; DEPTH_MAX + 1].join("/");
    for name in [
        "", "/", "/a", "a/", "a//b", ".", "..", "a/../b", "../a", ".new-a", "a/.b", "A", "a b", "a\0b", "ä",
        "a\n", &long, &deep,
    ] {
        let refused = RootFile::parse(&RootName(name.to_owned())).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput, "{name:?}");
    }
}
