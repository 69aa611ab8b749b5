//! Maps a flake's store paths to its local directory, so that errors point to files that the user can edit.

use std::path::{Path, PathBuf};

use blixard_api::position::SourcePosition;

/// The root directory of a local source, ignoring its `dir` parameter.
pub(crate) fn local_tree(source_id: &str) -> Option<PathBuf> {
    let place = source_id.split_once('?').map_or(source_id, |(place, _)| place);
    let path = place.strip_prefix("path:").or_else(|| place.strip_prefix("git+file:"))?;
    let path = decoded(path.trim_prefix("//"))?;
    path.starts_with('/').then(|| path.into())
}

/// Whether a flake reference names the flake with this ID. It runs no Nix, so a local copy of a remote flake differs.
pub(crate) fn is_source_of(reference: &str, source_id: &str) -> bool {
    let directory = |id: &str| {
        let query = id.split_once('?').map_or("", |(_, query)| query);
        let dir = query.split('&').find_map(|pair| decoded(pair.strip_prefix("dir=")?)).unwrap_or_default();
        local_tree(id)?.join(dir).canonicalize().ok()
    };
    let reference = reference.split_once('#').map_or(reference, |(flake, _)| flake);
    let path = directory(reference).or_else(|| Path::new(reference).canonicalize().ok());
    // Like Nix, search the parent directories for the flake.
    let flake_dir =
        path.as_deref().and_then(|path| path.ancestors().find(|dir| dir.join("flake.nix").exists()));
    reference == source_id || flake_dir.is_some_and(|dir| Some(dir) == directory(source_id).as_deref())
}

/// Formats a position as `file:line:column`.
pub(crate) fn position_text(position: &SourcePosition, tree: Option<&Path>) -> String {
    let SourcePosition { file, line, column } = position;
    // A file outside the flake's source has an absolute path, which `join` keeps.
    let file = tree.map_or_else(|| file.into(), |tree| tree.join(file));
    format!("{}:{line}:{column}", file.display())
}

/// The root of the tree that contains a local flake reference. In a git repository, that is the repository's root.
pub(super) fn tree_of(reference: &str) -> Option<PathBuf> {
    let reference =
        reference.strip_prefix("path:").or(reference.strip_prefix("git+file:")).unwrap_or(reference);
    let path = reference.split_once('?').map_or(reference, |(path, _)| path);
    if !path.starts_with(['/', '.', '~']) {
        return None;
    }
    let dir = Path::new(path.trim_prefix("//")).canonicalize().ok()?;
    let has = |name: &'static str| move |dir: &&Path| dir.join(name).exists();
    let tree = dir.ancestors().find(has(".git")).or_else(|| dir.ancestors().find(has("flake.nix")));
    tree.map(Path::to_owned)
}

/// Replaces paths in the store's copy of a tree with paths in the user's tree.
pub(super) fn in_tree(text: &str, tree: &Path) -> String {
    let mut mapped = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, from)) = rest.split_once("/nix/store/") {
        mapped.push_str(before);
        let file =
            from.split_once("-source/").map(|(hash, file)| (hash, file.split(':').next().unwrap_or(file)));
        match file {
            Some((hash, file)) if hash.len() == 32 && tree.join(file).exists() => {
                mapped.push_str(&tree.display().to_string());
                mapped.push('/');
                rest = from.get("0123456789abcdfghijklmnpqrsvwxyz-source/".len()..).unwrap_or_default();
            }
            _ => {
                mapped.push_str("/nix/store/");
                rest = from;
            }
        }
    }
    mapped + rest
}

/// Decodes percent-encoding.
pub(super) fn decoded(path: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(path.len());
    let mut rest = path.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => {
                let mut digit = || char::from(rest.next()?).to_digit(16);
                u8::try_from(digit()? * 16 + digit()?).ok()?
            }
            byte => byte,
        });
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_source_has_directory() {
        for (id, dir) in [
            ("path:/root/infra", Some("/root/infra")),
            ("path:///root/infra", Some("/root/infra")),
            ("git+file:///home/me/infra?dir=sub/vm", Some("/home/me/infra")),
            ("git+file:///home/me/my%20infra", Some("/home/me/my infra")),
            ("path:./here", None),
            ("path:/bad%2", None),
            ("git+https://example.org/infra", None),
            ("github:owner/infra", None),
        ] {
            assert_eq!(local_tree(id), dir.map(PathBuf::from), "{id}");
        }
    }

    #[test]
    fn store_positions_map_to_user_tree() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path().canonicalize().unwrap();
        std::fs::create_dir_all(tree.join("vms/web")).unwrap();
        std::fs::write(tree.join("flake.nix"), "").unwrap();
        std::fs::write(tree.join("vms/web/ü.nix"), "").unwrap();
        assert_eq!(tree_of(&tree.join("vms").display().to_string()).as_deref(), Some(tree.as_path()));
        assert_eq!(tree_of("github:owner/infra"), None);
        assert_eq!(tree_of(&tree.join("nowhere").display().to_string()), None);
        let copy = "/nix/store/a3aa6fyanw251lsf24kwjdq9gzwjpbh3-source";
        let message =
            format!("error: bad\n at {copy}/vms/web/ü.nix:1:2:\n at {copy}/none.nix:3:4 in /nix/store/x");
        let mapped = format!(
            "error: bad\n at {}/vms/web/ü.nix:1:2:\n at {copy}/none.nix:3:4 in /nix/store/x",
            tree.display()
        );
        assert_eq!(in_tree(&message, &tree), mapped);
    }

    #[test]
    fn relative_position_is_joined_with_tree() {
        let at = |file: &str| SourcePosition { file: file.to_owned(), line: 3, column: 7 };
        let tree = Path::new("/home/me/infra");
        assert_eq!(position_text(&at("vms/web.nix"), Some(tree)), "/home/me/infra/vms/web.nix:3:7");
        assert_eq!(position_text(&at("/nix/store/x-lib/a.nix"), Some(tree)), "/nix/store/x-lib/a.nix:3:7");
        assert_eq!(position_text(&at("flake.nix"), None), "flake.nix:3:7");
    }
}
