//! Explains why a file that an evaluation needs is not in the flake's source.

use std::path::Path;

use super::nix::LockedFlake;
use super::tree::local_tree;

const SUBMODULES: &str = "add `?submodules=1` to the flake reference, or set `inputs.self.submodules = true` in flake.nix (Nix 2.27 or newer)";

/// The hint for an evaluation error that reports a missing file of the flake, if there is a known reason.
pub(crate) fn missing_file_hint(error: &str, flake: &LockedFlake) -> Option<String> {
    let file = missing_file(error, &flake.source.path)?;
    let has_submodules = flake.source.git.as_ref().is_some_and(|git| git.submodules);
    let Some(tree) = local_tree(&flake.source.id) else {
        let submodules =
            if has_submodules { String::new() } else { format!("; if it is in a submodule, {SUBMODULES}") };
        return Some(format!(
            "{file} is not in the fetched revision of the flake; commit and push it{submodules}"
        ));
    };
    // Nix copies every file of a directory that it does not read through git.
    flake.source.git.as_ref()?;
    if !has_submodules && let Some(submodule) = submodule_of(&tree, file) {
        return Some(format!(
            "{file} is in the git submodule {submodule}, which Nix leaves out; {SUBMODULES}"
        ));
    }
    let path = tree.join(file);
    if path.symlink_metadata().is_err() {
        return Some(format!("{} does not exist; check the path", path.display()));
    }
    let (directory, name) = (path.parent()?.to_str()?, path.file_name()?.to_str()?);
    let git = |verb, option| flake.nix.run("git", &["-C", directory, verb, option, "--", name]).is_ok();
    let path = path.display();
    Some(if git("ls-files", "--error-unmatch") {
        format!("{file} is not in the revision that the flake reference selects; commit it there")
    } else if git("check-ignore", "--quiet") {
        format!(
            "git ignores {file}, and Nix copies only tracked files; run `git add --force {path}` unless it is a secret"
        )
    } else {
        format!("{file} is not tracked by git, and Nix copies only tracked files; run `git add {path}`")
    })
}

/// The path, relative to the flake's source, that a Nix error reports as missing.
fn missing_file<'a>(error: &'a str, source: &str) -> Option<&'a str> {
    let mut lines =
        error.lines().filter(|line| line.contains("does not exist") || line.contains("No such file"));
    let rest = lines.find_map(|line| line.split_once(source)?.1.strip_prefix('/'))?;
    rest.split(['\'', '"']).next().map(|file| file.trim_start_matches('/'))
}

/// The submodule that contains a file, whether or not it is checked out.
fn submodule_of(tree: &Path, file: &str) -> Option<String> {
    let modules = std::fs::read_to_string(tree.join(".gitmodules")).ok()?;
    let settings = modules.lines().filter_map(|line| line.split_once('='));
    let mut paths = settings.filter(|(key, _)| key.trim() == "path").map(|(_, path)| path.trim());
    paths.find(|path| Path::new(file).starts_with(path)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_of_the_source_is_found() {
        let found = |error| missing_file(error, "/nix/store/x-source");
        assert_eq!(found("microvms.a: path '/nix/store/x-source/a b.nix' does not exist"), Some("a b.nix"));
        assert_eq!(found("opening file \"/nix/store/x-source/d/e\": No such file or directory"), Some("d/e"));
        assert_eq!(found("path '/nix/store/y-source/a.nix' does not exist"), None);
        assert_eq!(found("cannot coerce '/nix/store/x-source/a.nix'"), None);
    }
}
