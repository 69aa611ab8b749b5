//! Groups the entries of a long list that say the same thing about different replicas, hosts or problems.

use std::collections::BTreeMap;

/// A list of at most this many entries is shown as it is.
pub const LISTED_MAX: usize = 12;
const NAMES_SHOWN: usize = 3;
/// A number before one of these is a measurement.
const UNITS: [&str; 11] = ["%", "B", "KiB", "MiB", "GiB", "ms", "s", "seconds", "minutes", "hours", "days"];

/// An entry, and the later ones that say the same.
#[derive(Debug, PartialEq, Eq)]
pub struct Alike<T> {
    pub first: T,
    pub others: Vec<T>,
}

impl<T> Alike<T> {
    /// `None` if there are no others.
    pub fn others_text<'a>(&'a self, name: impl Fn(&'a T) -> &'a str) -> Option<String> {
        let names: Vec<_> = self.others.iter().map(name).filter(|name| !name.is_empty()).collect();
        match (self.others.len(), abridge(&names)) {
            (0, _) => None,
            (count, names) if names.is_empty() => Some(format!("and {count} more like it")),
            (count, names) => Some(format!("and {count} more like it: {names}")),
        }
    }
}

/// The first few names.
pub fn abridge(names: &[&str]) -> String {
    let shown: Vec<_> = names.iter().take(NAMES_SHOWN).copied().collect();
    shown.join(", ") + if names.len() > NAMES_SHOWN { ", …" } else { "" }
}

/// Puts entries with equal keys together, in the order of their first entries. With `shows_all`, and in a short list,
/// every entry stays alone.
pub fn group<T>(entries: Vec<T>, shows_all: bool, key: impl Fn(&T) -> String) -> Vec<Alike<T>> {
    let is_grouped = !shows_all && entries.len() > LISTED_MAX;
    let mut groups: Vec<Alike<T>> = Vec::new();
    let mut positions = BTreeMap::new();
    for entry in entries {
        let next = groups.len();
        let position = if is_grouped { *positions.entry(key(&entry)).or_insert(next) } else { next };
        match groups.get_mut(position) {
            Some(group) => group.others.push(entry),
            None => groups.push(Alike { first: entry, others: Vec::new() }),
        }
    }
    groups
}

/// A text's key for [`group`]. It leaves out `names`, addresses, measurements, and the numbers of replicas and hosts. It
/// keeps other numbers, such as ports, exit codes and the digit in `k3s`.
pub fn pattern(text: &str, names: &[&str]) -> String {
    // A unit's name has the dashes of its VM's name in this form.
    let text = text.replace("\\x2d", "-");
    let is_separator = |char: char| !char.is_alphanumeric() && !"-./_%".contains(char);
    let words: Vec<_> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    let key = |(index, word): (usize, &&str)| {
        let has_unit = words.get(index + 1).is_some_and(|next| UNITS.contains(next));
        let is_plain_number = word.parse::<u64>().is_ok() && !has_unit;
        let starts_with_digit = word.starts_with(|char: char| char.is_ascii_digit());
        if names.contains(word) || starts_with_digit && !is_plain_number && !word.contains('/') {
            "*".to_owned()
        } else if starts_with_digit {
            (*word).to_owned()
        } else {
            without_numbering(word)
        }
    };
    words.iter().enumerate().map(key).collect::<Vec<_>>().join(" ")
}

/// Removes the digits at the end of a word, and those that directly follow a dash.
fn without_numbering(word: &str) -> String {
    let is_digit = |char: char| char.is_ascii_digit();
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
        ] {
            assert_ne!(pattern(one, &[]), pattern(other, &[]));
        }
    }

    fn summary(count: usize, shows_all: bool) -> Vec<Option<String>> {
        let mut entries: Vec<_> = (1..count).map(|number| format!("n{number}")).collect();
        entries.insert(1, "other".to_owned());
        let groups = group(entries, shows_all, |entry| pattern(entry, &[]));
        groups.iter().map(|group| group.others_text(String::as_str)).collect()
    }

    #[test]
    fn long_list_is_grouped_in_order() {
        assert_eq!(summary(13, false), [Some("and 11 more like it: n2, n3, n4, …".to_owned()), None]);
    }

    #[test]
    fn short_or_complete_list_stays() {
        assert_eq!(summary(12, false), vec![None; 12]);
        assert_eq!(summary(13, true), vec![None; 13]);
    }
}
