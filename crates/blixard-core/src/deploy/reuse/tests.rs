use super::*;

fn hash(text: &str) -> Sha256Hash {
    Sha256Hash::of(text.as_bytes())
}

fn source(commit: &str) -> LockedSource {
    LockedSource {
        path: StorePath::of_source(hash(commit)).unwrap(),
        nar_hash: hash(commit),
        rev: Some(commit.to_owned()),
        rev_count: Some(7),
        last_modified: Some(commit.len() as u64),
        subdir: String::new(),
        lock: None,
        git: Some(GitTree { dirty_rev: None, submodules: false }),
    }
}

fn tree(web: &str, readme: &str) -> Tree {
    let files = [("web.nix", web), ("README", readme)].map(|(name, text)| (name.to_owned(), hash(text)));
    Tree { layout: hash("layout"), files: files.into() }
}

fn printed(json: &str) -> Printed {
    Printed { json: json.to_owned(), messages: Vec::new() }
}

fn key(commit: &str) -> EvaluationKey {
    EvaluationKey(hash(commit))
}

/// The results of a VM that reads web.nix and these attributes, after its two evaluations of the commit `a`.
fn checked(used: &[&str], second: Result<Printed, Obstacle>) -> Results {
    let used = used.iter().map(|name| (*name).to_owned()).collect();
    let mut results = Results::default();
    results.add_exact(key("a"), printed("1"));
    let reads = Reads::new(&source("a"), &tree("1", ""), &["web.nix".to_owned()].into(), &used);
    results.add_traced(key("a"), reads, second);
    results
}

fn miss(results: &Results, source: &LockedSource, tree: &Tree) -> Option<Miss> {
    results.reusable(source, || Some(tree)).err()
}

#[test]
fn result_is_reused_until_something_that_it_read_changes() {
    let results = checked(&[], Ok(printed("1")));
    let next = source("bb");
    let same = tree("1", "edited");
    assert_eq!(results.reusable(&next, || Some(&same)), Ok(&printed("1")));
    assert_eq!(miss(&results, &next, &tree("2", "")), Some(Miss::File("web.nix".to_owned())));
    assert_eq!(miss(&results, &next, &Tree { layout: hash("other"), ..same.clone() }), Some(Miss::Layout));
    assert_eq!(miss(&results, &in_other_git_state(&next).unwrap(), &same), Some(Miss::GitState));
    let subdir = LockedSource { subdir: "sub".to_owned(), ..next.clone() };
    let lock = LockedSource { lock: Some(next.path.clone()), ..next.clone() };
    for source in [subdir, lock] {
        assert_eq!(miss(&results, &source, &same), Some(Miss::Lock));
    }
    assert_eq!(results.reusable(&next, || None), Err(Miss::Unreadable));
}

#[test]
fn derived_attribute_counts_as_its_origin() {
    for (used, origin) in [("shortRev", "rev"), ("lastModifiedDate", "lastModified"), ("narHash", "narHash")]
    {
        let results = checked(&[used], Ok(printed("1")));
        assert_eq!(miss(&results, &source("bb"), &tree("1", "")), Some(Miss::Attribute(origin.to_owned())));
    }
    assert_eq!(miss(&checked(&["revCount"], Ok(printed("1"))), &source("bb"), &tree("1", "")), None);
}

#[test]
fn one_evaluation_serves_only_its_own_source() {
    let mut results = Results::default();
    assert_eq!(miss(&results, &source("a"), &tree("1", "")), Some(Miss::New));
    results.add_exact(key("a"), printed("1"));
    assert_eq!((results.exact(key("a")), results.exact(key("bb"))), (Some(&printed("1")), None));
    assert_eq!(miss(&results, &source("bb"), &tree("1", "")), Some(Miss::Unchecked));
}

#[test]
fn disagreement_or_wrong_reuse_prevents_reuse_and_another_trace() {
    let mut wrong = checked(&[], Ok(printed("1")));
    wrong.distrust();
    for results in [checked(&[], Ok(printed("2"))), wrong] {
        assert_eq!(miss(&results, &source("bb"), &tree("1", "")), Some(Miss::Obstacle(Obstacle::SourcePath)));
        assert!(
            results.is_traced(&source("bb"), &tree("1", ""))
                && !results.is_traced(&source("bb"), &tree("2", ""))
        );
    }
}

#[test]
fn other_git_state_has_the_attributes_that_nix_gives() {
    let dirty = in_other_git_state(&source("a")).unwrap();
    assert_eq!(
        attributes(&dirty).into_keys().collect::<Vec<_>>(),
        ["dirtyRev", "lastModified", "narHash", "submodules"]
    );
    assert_eq!(in_other_git_state(&dirty), Some(LockedSource { rev_count: Some(1), ..source("a") }));
    assert_eq!(in_other_git_state(&LockedSource { git: None, ..source("a") }), None);
}

#[test]
fn oldest_source_is_forgotten() {
    let mut results = Results::default();
    for commit in ["a", "b", "c", "a", "d", "e"] {
        results.add_exact(key(commit), printed(commit));
    }
    assert_eq!(["a", "b", "c"].map(|commit| results.exact(key(commit)).is_some()), [true, false, true]);
}

#[test]
fn reuse_is_remembered_until_it_is_confirmed_or_refuted() {
    let mut results = checked(&[], Ok(printed("1")));
    results.add_reused(key("b"), printed("1"));
    results.add_reused(key("c"), printed("1"));
    results.add_exact(key("b"), printed("1"));
    assert_eq!([key("b"), key("c")].map(|key| results.reused(key)), [None, Some(&printed("1"))]);
    results.distrust();
    assert_eq!(results.reused(key("c")), None);
}
