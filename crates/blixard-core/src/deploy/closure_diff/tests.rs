use super::*;
use crate::fixture::closure;

fn listed(paths: &[(&str, &str, u64)]) -> Vec<ListedPath> {
    let path =
        |&(hash, name, size): &(&str, &str, u64)| ListedPath { name: name.into(), hash: hash.into(), size };
    paths.iter().map(path).collect()
}

fn runner(paths: &[(&str, &str, u64)]) -> Inventory {
    Inventory { paths: listed(paths), guest: None }
}

fn guest(paths: &[(&str, &str, u64)], units: &[(&str, &str)]) -> Inventory {
    let unit_files = units.iter().map(|&(file, text)| (file.to_owned(), Sha256Hash::of(text.as_bytes())));
    let guest = Some(GuestContents {
        paths: listed(paths),
        unit_files: unit_files.collect(),
        ..GuestContents::default()
    });
    Inventory { paths: Vec::new(), guest }
}

fn compared(old: Inventory, new: Inventory) -> ClosureDiff {
    let before = closure("a");
    let after = closure("b");
    compare(Some(&before), &after, &[(before.closure_digest, old), (after.closure_digest, new)].into())
}

fn package_lines(diff: &ClosureDiff) -> Vec<String> {
    let line = |PackageChange { name, change, versions_before, versions, size_before, size }| {
        format!("{name} {change:?} {}>{} {size_before}>{size}", versions_before.join(","), versions.join(","))
    };
    diff.packages.clone().unwrap().into_iter().map(line).collect()
}

#[test]
fn names_split_into_package_and_version() {
    for (name, expected) in [
        ("nginx-1.28.0", ("nginx", "1.28.0")),
        ("openssl-3.4.1-bin", ("openssl", "3.4.1")),
        ("util-linux-2.41-rc1", ("util-linux", "2.41-rc1")),
        ("glibc-2.40-66", ("glibc", "2.40-66")),
        ("unit-nginx.service", ("unit-nginx.service", "")),
        ("x-", ("x-", "")),
    ] {
        assert_eq!(split_name(name), expected);
    }
}

#[test]
fn outputs_count_as_one_package() {
    let old = runner(&[("a", "ssl-3.4", 10), ("b", "ssl-3.4-bin", 5), ("c", "old-1", 1), ("d", "same-1", 1)]);
    let new = runner(&[("e", "ssl-3.5", 11), ("f", "ssl-3.5-bin", 5), ("g", "new", 2), ("d", "same-1", 1)]);
    let expected = ["new Added > 0>2", "old Removed 1> 1>0", "ssl Changed 3.4>3.5 15>16"];
    assert_eq!(package_lines(&compared(old, new)), expected);
}

#[test]
fn rebuilt_package_is_listed_only_if_its_size_changes() {
    let old = runner(&[("a", "grows-1", 0), ("b", "stays-1", 0)]);
    let diff = compared(old, runner(&[("c", "grows-1", 8192), ("d", "stays-1", 8191)]));
    assert_eq!((package_lines(&diff), diff.rebuilt), (vec!["grows Changed 1>1 0>8192".to_owned()], 1));
}

#[test]
fn path_in_closure_and_image_counts_once() {
    let both = |path| Inventory { paths: listed(&[path]), ..guest(&[path], &[]) };
    let diff = compared(both(("a", "linux-6.1", 5)), both(("b", "linux-6.2", 6)));
    assert_eq!(package_lines(&diff), ["linux Changed 6.1>6.2 5>6"]);
}

#[test]
fn drop_in_changes_its_unit() {
    let old =
        guest(&[], &[("a.service", "1"), ("a.service.d/x.conf", "1"), ("b.timer", "1"), ("c.mount", "1")]);
    let new =
        guest(&[], &[("a.service", "1"), ("a.service.d/x.conf", "2"), ("b.timer", "1"), ("d.path", "1")]);
    let units = compared(old, new).units.unwrap();
    let units: Vec<_> = units.iter().map(|unit| (unit.name.as_str(), unit.change)).collect();
    assert_eq!(
        units,
        [("a.service", Change::Changed), ("c.mount", Change::Removed), ("d.path", Change::Added)]
    );
}

#[test]
fn guest_listed_on_one_side_is_not_compared() {
    let diff = compared(runner(&[]), guest(&[("a", "nginx-1", 1)], &[("a.service", "")]));
    assert_eq!((diff.packages, diff.units), (Some(Vec::new()), None));
    assert!(diff.note.unwrap().contains("a runner does not list them"));
}

#[test]
fn missing_closure_leaves_only_sizes() {
    let before = closure("a");
    let after = closure("b");
    let diff = compare(Some(&before), &after, &[(after.closure_digest, runner(&[]))].into());
    assert_eq!((diff.size_before, diff.packages, diff.units), (Some(before.nar_size), None, None));
    assert!(diff.note.unwrap().ends_with("the old closure is not on the builder"));
}

#[test]
fn equal_closures_need_no_inventory() {
    let diff = compare(Some(&closure("a")), &closure("a"), &Inventories::new());
    assert_eq!((diff.packages, diff.units, diff.note), (Some(Vec::new()), Some(Vec::new()), None));
}
