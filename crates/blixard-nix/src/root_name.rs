//! Validates GC root names, so that they stay inside the roots directory.

use std::io;

use blixard_core::store::gc_roots::RootName;

/// Maximum length of one component of a GC root's name: `NAME_MAX` on Linux.
const COMPONENT_MAX: usize = 255;

/// Maximum number of path components in a GC root's name.
pub(crate) const DEPTH_MAX: usize = 8;

/// A GC root's name, split into its directories and its file name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RootFile {
    pub(crate) dirs: Vec<String>,
    pub(crate) file: String,
}

impl RootFile {
    pub(crate) fn parse(name: &RootName) -> io::Result<Self> {
        let mut dirs: Vec<String> = name.0.split('/').map(str::to_owned).collect();
        let safe = dirs.len() <= DEPTH_MAX && dirs.iter().all(|part| is_component(part));
        match dirs.pop() {
            Some(file) if safe => Ok(Self { dirs, file }),
            _ => {
                Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid GC root name {:?}", name.0)))
            }
        }
    }
}

/// Whether `part` is a valid component of a GC root's name. Allows lower-case letters, digits, `-`, `_` and `.`. A
/// leading `.` is reserved for temporary files.
pub(crate) fn is_component(part: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    (1..=COMPONENT_MAX).contains(&part.len()) && !part.starts_with('.') && part.bytes().all(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            "", "/", "/a", "a/", "a//b", ".", "..", "a/../b", "../a", ".new-a", "a/.b", "A", "a b", "a\0b",
            "ä", "a\n", &long, &deep,
        ] {
            let refused = RootFile::parse(&RootName(name.to_owned())).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::InvalidInput, "{name:?}");
        }
    }
}
