//! Formats the errors of several VMs of one flake. An error that VMs share is printed once.

/// Maximum number of VMs that are named in front of one shared evaluation error. The others are only counted.
const NAMES_MAX: usize = 5;

/// Takes pairs of flake attribute and message. Returns one `ATTRIBUTES: MESSAGE` entry for each distinct message,
/// in the order of first occurrence.
pub fn group_vm_errors(errors: impl IntoIterator<Item = (String, String)>) -> String {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for (attribute, message) in errors {
        match groups.iter_mut().find(|(other, _)| *other == message) {
            Some((_, attributes)) => attributes.push(attribute),
            None => groups.push((message, vec![attribute])),
        }
    }
    let entries = groups.iter().map(|(message, attributes)| format!("{}: {message}", names(attributes)));
    entries.collect::<Vec<_>>().join("\n")
}

fn names(attributes: &[String]) -> String {
    match attributes.split_at_checked(NAMES_MAX) {
        Some((named, others)) if !others.is_empty() => {
            format!("{} and {} more", named.join(", "), others.len())
        }
        _ => attributes.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_messages_are_printed_once() {
        let errors = [("a", "typo"), ("b", "too large"), ("c", "typo")];
        let errors = errors.map(|(attribute, message)| (attribute.to_owned(), message.to_owned()));
        assert_eq!(group_vm_errors(errors), "a, c: typo\nb: too large");
    }

    #[test]
    fn long_vm_list_is_truncated_with_count() {
        let grouped = |count: u32| group_vm_errors((0..count).map(|n| (format!("v{n}"), "typo".to_owned())));
        assert_eq!(grouped(5), "v0, v1, v2, v3, v4: typo");
        assert_eq!(grouped(40), "v0, v1, v2, v3, v4 and 35 more: typo");
    }
}
