use super::*;

fn check(url: &str, id: &str) {
    assert_eq!(source_id(url), id, "{url}");
    assert_eq!(source_id(id), id, "source_id is idempotent");
}

#[test]
fn id_omits_per_commit_query_keys() {
    let infra = "git+file:///home/me/infra";
    check(infra, infra);
    check("git+file:///home/me/infra?ref=main&rev=87f3c0946320001972b321b84dd61d731e4a972d", infra);
    check("git+file:///home/me/infra?lastModified=1&narHash=sha256-a%2Bb%3D&revCount=7", infra);
    check("git+file:///home/me/infra?shallow=1", infra);
    check("path:/home/me/infra?lastModified=1795466744&narHash=sha256-tPh1%3D", "path:/home/me/infra");
}

#[test]
fn id_omits_branch_and_revision_in_path() {
    check("github:owner/repo", "github:owner/repo");
    check("github:owner/repo/main", "github:owner/repo");
    check("github:owner/repo/feature/x?host=git.example.org", "github:owner/repo?host=git.example.org");
    check("gitlab:group%2Fsub/repo/v1", "gitlab:group%2Fsub/repo");
    check("sourcehut:~owner/repo/main", "sourcehut:~owner/repo");
}

#[test]
fn equivalent_urls_have_same_id() {
    check("git+file:///home/me/infra/", "git+file:///home/me/infra");
    // Nix 2.26 turns `git+file:./infra` into this.
    check("git+file:/home/me/infra", "git+file:///home/me/infra");
    check("path:/home/me/infra/", "path:/home/me/infra");
    check("git+file:///home/me/infra?submodules=1&dir=a", "git+file:///home/me/infra?dir=a&submodules=1");
    check("git+file:///home/me/infra?dir=", "git+file:///home/me/infra");
    check("path:/", "path:/");
}

#[test]
fn subdirectory_has_its_own_id() {
    check("git+file:///home/me/infra?dir=sub/vm", "git+file:///home/me/infra?dir=sub/vm");
    check("path:/home/me/sp%20ace?dir=vms", "path:/home/me/sp%20ace?dir=vms");
}

#[test]
fn id_contains_no_secrets() {
    check("git+https://token@example.org/infra", "git+https://example.org/infra");
    check("git+https://me:token@example.org/infra.git?ref=main", "git+https://example.org/infra.git");
    check("https://me:p%40ss@example.org/infra.tar.gz", "https://example.org/infra.tar.gz");
    check("git+ssh://git@example.org/infra", "git+ssh://git@example.org/infra");
    check("git+ssh://git:secret@example.org/infra", "git+ssh://git@example.org/infra");
    check("git+https://example.org/people/me@home", "git+https://example.org/people/me@home");
}

#[test]
fn server_specific_keys_are_hashed_into_id() {
    let id = |query: &str| source_id(&format!("https://example.org/archive.tar.gz?{query}"));
    let one = id("project=a&private_token=secret&dir=vms");
    let digest = one.strip_prefix("https://example.org/archive.tar.gz?dir=vms&others=").unwrap();
    assert_eq!(digest.len(), 8, "{one}");
    assert_eq!(source_id(&one), one, "source_id is idempotent");
    assert_eq!(id("dir=vms&private_token=secret&project=a"), one);
    assert_ne!(id("project=b&private_token=secret&dir=vms"), one);
}

fn source(json: &str) -> FlakeSource {
    let metadata: Metadata = serde_json::from_str(json).unwrap();
    let path = metadata.path.as_ref().unwrap().parse().unwrap();
    metadata.into_source(&path, Sha256Hash([0; 32]))
}

#[test]
fn dirty_git_tree_has_no_revision() {
    // Nix 2.26.3.
    let json = r#"{"dirtyRevision":"bd2177b39202014038211550309ff8ca4c103437-dirty","lastModified":1795466744,"locked":{"__final":true,"dirtyRev":"bd2177b39202014038211550309ff8ca4c103437-dirty","dirtyShortRev":"bd2177b-dirty","lastModified":1795466744,"narHash":"sha256-0W0kVNfdrNpuajouHgsDCI5M7OYBCmsBOpWmCaByo9Q=","type":"git","url":"file:///home/me/infra"},"original":{"type":"git","url":"file:///home/me/infra"},"originalUrl":"git+file:///home/me/infra","path":"/nix/store/8kh492isbm55xzz9c1rxmcff46zqvavc-source","resolved":{"type":"git","url":"file:///home/me/infra"},"resolvedUrl":"git+file:///home/me/infra","url":"git+file:///home/me/infra"}"#;
    insta::assert_debug_snapshot!(source(json), @r#"
    FlakeSource {
        id: "git+file:///home/me/infra",
        path: "/nix/store/8kh492isbm55xzz9c1rxmcff46zqvavc-source",
        nar_hash: "sha256-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
        subdir: "",
        rev: None,
        rev_count: None,
        last_modified: Some(
            1795466744,
        ),
        lock: None,
        git: Some(
            GitTree {
                dirty_rev: Some(
                    "bd2177b39202014038211550309ff8ca4c103437-dirty",
                ),
                submodules: false,
            },
        ),
    }
    "#);
}

#[test]
fn plain_directory_has_only_modification_time() {
    // Nix 2.26.3.
    let json = r#"{"lastModified":1795466744,"locked":{"__final":true,"lastModified":1795466744,"narHash":"sha256-tPh1F2V/JEEUIGQ1qxAczYRf+ivEvQ3jsOd5OQtABhw=","path":"/home/me/plain","type":"path"},"original":{"path":"/home/me/plain","type":"path"},"originalUrl":"path:/home/me/plain","path":"/nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source","resolved":{"path":"/home/me/plain","type":"path"},"resolvedUrl":"path:/home/me/plain","url":"path:/home/me/plain?lastModified=1795466744&narHash=sha256-tPh1F2V/JEEUIGQ1qxAczYRf%2BivEvQ3jsOd5OQtABhw%3D"}"#;
    insta::assert_debug_snapshot!(source(json), @r#"
    FlakeSource {
        id: "path:/home/me/plain",
        path: "/nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source",
        nar_hash: "sha256-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
        subdir: "",
        rev: None,
        rev_count: None,
        last_modified: Some(
            1795466744,
        ),
        lock: None,
        git: None,
    }
    "#);
}

#[test]
fn registry_name_is_resolved() {
    let json = r#"{"originalUrl":"flake:infra","resolvedUrl":"github:owner/infra","path":"/nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source","locked":{"lastModified":1}}"#;
    assert_eq!(source(json).id, "github:owner/infra");
}
