//! Names a guest's systemd units in the reason for an unhealthy VM, in a form that the CLI can read back.

/// Number of units that a reason names.
const NAMED_MAX: usize = 3;

/// Whether `text` is a valid systemd unit name, with its suffix.
pub fn is_unit_name(text: &str) -> bool {
    const SUFFIXES: [&str; 11] = [
        "service",
        "socket",
        "target",
        "device",
        "mount",
        "automount",
        "swap",
        "timer",
        "path",
        "slice",
        "scope",
    ];
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || br":-_.\@".contains(&byte);
    let has_suffix =
        text.rsplit_once('.').is_some_and(|(name, suffix)| !name.is_empty() && SUFFIXES.contains(&suffix));
    text.len() <= 255 && text.bytes().all(is_plain) && has_suffix
}

/// Describes units, given as pairs of name and state: "unit nginx.service is failed".
pub fn describe<N: AsRef<str>, S: AsRef<str>>(units: &[(N, S)]) -> String {
    let describe_unit = |(name, state): &(N, S)| format!("unit {} is {}", name.as_ref(), state.as_ref());
    let mut parts: Vec<String> = units.iter().take(NAMED_MAX).map(describe_unit).collect();
    if units.len() > NAMED_MAX {
        parts.push(format!("and {} more", units.len() - NAMED_MAX));
    }
    parts.join(", ")
}

/// The units that [`describe`] has named anywhere in `reason`.
pub fn named_in(reason: &str) -> Vec<String> {
    let words: Vec<&str> = reason.split_whitespace().collect();
    let mut units = Vec::new();
    for window in words.windows(3) {
        if let ["unit", name, "is"] = window
            && is_unit_name(name)
            && !units.iter().any(|unit| unit == name)
        {
            units.push((*name).to_owned());
        }
    }
    units.truncate(NAMED_MAX);
    units
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn described_units_are_found_in_longer_reason() {
        let reason = describe(&[("a.service", "failed"), ("b.mount", "inactive")]);
        assert_eq!(reason, "unit a.service is failed, unit b.mount is inactive");
        assert_eq!(named_in(&format!("its unit that is gone: {reason}")), ["a.service", "b.mount"]);
    }
}
