//! Helpers for the text of messages.

use std::fmt::Display;

/// Formats a number with a noun whose plural ends in "s": "1 VM", "3 VMs".
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let plural = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 11].map(|number| count(number, "VM")), ["0 VMs", "1 VM", "11 VMs"]);
    }
}
