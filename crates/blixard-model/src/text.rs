//! Helpers for the text of messages, and for values that are stored as text.

use std::fmt::Display;

/// Formats a number with a noun whose plural ends in "s": "1 VM", "3 VMs".
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let plural = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Escapes control characters, so that a quoted value cannot break the line of a message.
pub fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

/// Stores a type as the string that its `Display` writes, and reads it back with its `FromStr`.
macro_rules! serde_as_text {
    ($name:ident) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                out.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                let text: String = serde::Deserialize::deserialize(input)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(crate) use serde_as_text;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 11].map(|number| count(number, "VM")), ["0 VMs", "1 VM", "11 VMs"]);
    }

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(one_line("é \"a\"\nb"), r#"é "a"\nb"#);
    }
}
