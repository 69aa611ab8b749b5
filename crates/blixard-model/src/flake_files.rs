//! Which files in a flake's directory are its sources, if Git does not decide that.

use std::ffi::OsStr;

/// The directories of version control systems and of direnv.
const TOOL_DIRECTORIES: [&str; 6] = [".git", ".jj", ".hg", ".sl", ".pijul", ".direnv"];
/// Logs, and the temporary files of editors.
const TEMPORARY_SUFFIXES: [&str; 6] = [".log", ".swp", ".swx", ".swo", "~", "#"];

/// Whether a directory of this name has a tool's own state, which is never a source.
pub fn is_tool_directory(name: &OsStr) -> bool {
    TOOL_DIRECTORIES.iter().any(|directory| name == *directory)
}

/// Whether a file or directory of this name changes without an edit of the flake.
pub fn is_transient(name: &OsStr) -> bool {
    let text = name.to_string_lossy();
    is_tool_directory(name)
        || text.starts_with(".#")
        || TEMPORARY_SUFFIXES.iter().any(|suffix| text.ends_with(suffix))
}
