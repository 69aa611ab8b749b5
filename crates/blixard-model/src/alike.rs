//! Groups the entries of a long list that say the same thing about different replicas, hosts or problems.

use std::collections::{BTreeMap, BTreeSet};

/// A list of at most this many entries is shown as it is.
pub const LISTED_MAX: usize = 12;
const NAMES_SHOWN: usize = 3;
/// A number before one of these is a measurement.
const UNITS: [&str; 11] = ["%", "B", "KiB", "MiB", "GiB", "ms", "s", "seconds", "minutes", "hours", "days"];
/// The word after one of these may be the name of a host.
const BEFORE_HOSTS: [&str; 5] = ["on", "from", "to", "host", "node"];

/// An entry, and the later ones that say the same.
#[derive(Debug, PartialEq, Eq)]
pub struct Alike<T> {
    pub first: T,
    pub others: Vec<T>,
}

impl<T> Alike<T> {
    /// `None` if there are no others. It names different VMs before further replicas.
    pub fn others_text<'a>(&'a self, name: impl Fn(&'a T) -> &'a str) -> Option<String> {
        let mut seen = BTreeSet::from([without_replica(name(&self.first))]);
        let all = self.others.iter().map(name).filter(|name| !name.is_empty());
        let (mut names, replicas): (Vec<_>, Vec<_>) =
            all.partition(|name| seen.insert(without_replica(name)));
        names.extend(replicas);
        match (self.others.len(), abridge(&names)) {
            (0, _) => None,
            (count, names) if names.is_empty() => Some(format!("and {count} more like it")),
            (count, names) => Some(format!("and {count} more like it: {names}")),
        }
    }
}

/// The name of a replica's group, or else the name itself.
pub fn without_replica(name: &str) -> &str {
    name.rsplit_once('-').filter(|(_, index)| index.parse::<u32>().is_ok()).map_or(name, |(group, _)| group)
}

/// The first few names.
pub fn abridge(names: &[&str]) -> String {
    let shown: Vec<_> = names.iter().take(NAMES_SHOWN).copied().collect();
    shown.join(", ") + if names.len() > NAMES_SHOWN { ", …" } else { "" }
}

/// Puts entries with equal keys together, in the order of their first entries. With `shows_all`, and in a short list,
/// every entry stays alone.
pub fn group<T>(entries: Vec<T>, shows_all: bool, key: impl Fn(&T) -> String) -> Vec<Alike<T>> {
    if shows_all || entries.len() <= LISTED_MAX {
        return entries.into_iter().map(|first| Alike { first, others: Vec::new() }).collect();
    }
    group_always(entries, key)
}

/// Like [`group`], for a list of any length.
pub fn group_always<T>(entries: Vec<T>, key: impl Fn(&T) -> String) -> Vec<Alike<T>> {
    let mut groups: Vec<Alike<T>> = Vec::new();
    let mut positions = BTreeMap::new();
    for entry in entries {
        let position = *positions.entry(key(&entry)).or_insert(groups.len());
        match groups.get_mut(position) {
            Some(group) => group.others.push(entry),
            None => groups.push(Alike { first: entry, others: Vec::new() }),
        }
    }
    groups
}

/// A text's key for [`group`]. It leaves out `names`, addresses, measurements, and the numbers of VMs and hosts. It keeps
/// all other numbers, such as ports, exit codes, and those in `vlan30` and `eu-west-1`.
pub fn pattern(text: &str, names: &[&str]) -> String {
    // A unit's name has the dashes of its VM's name in this form.
    let text = text.replace("\\x2d", "-");
    let is_separator = |char: char| !char.is_alphanumeric() && !"-./_%".contains(char);
    let words: Vec<_> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    let key = |(index, word): (usize, &&str)| {
        let previous = index.checked_sub(1).and_then(|before| words.get(before));
        if names.contains(word) || is_measurement(word, words.get(index + 1).copied()) {
            "*".to_owned()
        } else if names_a_vm(word) || previous.is_some_and(|previous| BEFORE_HOSTS.contains(previous)) {
            without_numbering(word)
        } else {
            (*word).to_owned()
        }
    };
    words.iter().enumerate().map(key).collect::<Vec<_>>().join(" ")
}

/// Addresses count as measurements.
fn is_measurement(word: &str, next: Option<&str>) -> bool {
    let rest = word.trim_start_matches(|char: char| char.is_ascii_digit() || char == '.');
    if rest.len() == word.len() {
        return false;
    }
    if rest.is_empty() {
        return word.parse::<std::net::Ipv4Addr>().is_ok() || next.is_some_and(|next| UNITS.contains(&next));
    }
    // Durations look like `1h5m`.
    rest == "%" || rest.chars().all(|char| char.is_ascii_digit() || "dhms".contains(char))
}

/// A VM's ID, its DNS name, or one of its units.
fn names_a_vm(word: &str) -> bool {
    let is_id = word.starts_with(char::is_alphabetic) && word.matches('/').count() == 1;
    is_id || word.ends_with(".internal") || word.starts_with("blixard-vm-")
}

/// Removes the digits at the end of a word, and those that directly follow a dash.
fn without_numbering(word: &str) -> String {
    let is_digit = |char: char| char.is_ascii_digit();
    if word.starts_with(is_digit) {
        return word.to_owned();
    }
    let mut parts = word.trim_end_matches(is_digit).split('-');
    let first = parts.next();
    let others = parts.map(|part| part.trim_start_matches(is_digit));
    first.into_iter().chain(others).collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_ignores_names_and_measurements() {
        let of = |text| pattern(text, &["alpha", "beta"]);
        assert_eq!(of("shop/web-1 on alpha: silent for 12s"), of("shop/web-20 on beta: silent for 3m"));
        assert_eq!(of("10.0.0.1:7440 has 300 MiB free"), of("10.0.0.22:7440 has 12 MiB free"));
        assert_eq!(of("web-1.shop.internal on n7"), of("web-20.shop.internal on n12"));
        assert_eq!(of(r"blixard-vm-shop-web\x2d1-run.service"), of(r"blixard-vm-shop-web\x2d20-run.service"));
    }

    #[test]
    fn pattern_keeps_what_names_a_cause() {
        for [one, other] in [
            ["exited with status 1", "exited with status 2"],
            ["nginx.service failed", "redis.service failed"],
            ["k3s.service failed", "php82-fpm.service failed"],
            ["status 203/EXEC", "status 226/NAMESPACE"],
            ["needs x86_64-linux", "needs aarch64-linux"],
            ["s3.example.org", "app2.example.org"],
            ["building nginx-1.26.2", "building redis-7.2.5"],
            ["zone in [eu-west-1]", "zone in [eu-west-2]"],
            ["disk in [1tb]", "disk in [8tb]"],
            ["bridge br0 does not exist", "bridge br1 does not exist"],
            ["cannot open /srv/data1", "cannot open /srv/data2"],
            ["cannot connect to 80", "cannot connect to 443"],
        ] {
            assert_ne!(pattern(one, &[]), pattern(other, &[]));
        }
    }

    fn summary(count: usize, shows_all: bool) -> Vec<Option<String>> {
        let mut entries: Vec<_> = (1..count).map(|number| format!("n{number}")).collect();
        entries.insert(1, "other".to_owned());
        let groups = group(entries, shows_all, |entry| pattern(&format!("on {entry}"), &[]));
        groups.iter().map(|group| group.others_text(String::as_str)).collect()
    }

    #[test]
    fn long_list_is_grouped_in_order() {
        assert_eq!(summary(13, false), [Some("and 11 more like it: n2, n3, n4, …".to_owned()), None]);
    }

    #[test]
    fn other_vms_are_named_before_replicas() {
        let alike = Alike { first: "a/k-0", others: vec!["a/k-1", "a/k-2", "a/db", "a/k-3", "a/pg"] };
        assert_eq!(alike.others_text(|name| name).unwrap(), "and 5 more like it: a/db, a/pg, a/k-1, …");
    }

    #[test]
    fn short_or_complete_list_stays() {
        assert_eq!(summary(12, false), vec![None; 12]);
        assert_eq!(summary(13, true), vec![None; 13]);
    }
}
