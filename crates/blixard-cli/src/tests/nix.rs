//! Fake Nix programs that print scripted output.

use std::fs::{Permissions, write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::flake::Nix;

/// `nix flake metadata --json` of Nix 2.26.3 for a clean git tree.
pub(super) const METADATA: &str = r#"{"fingerprint":"2cd39c78c8977224538581501253e6bff8cf7fc11697cbc7c49df59e56d3d82d","lastModified":1795466744,"locked":{"__final":true,"dir":"sub/vm","lastModified":1795466744,"narHash":"sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=","ref":"refs/heads/main","rev":"bd2177b39202014038211550309ff8ca4c103437","revCount":1,"type":"git","url":"file:///home/me/infra"},"locks":{"nodes":{"root":{}},"root":"root","version":7},"original":{"dir":"sub/vm","type":"git","url":"file:///home/me/infra"},"originalUrl":"git+file:///home/me/infra?dir=sub/vm","path":"/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source","resolved":{"dir":"sub/vm","type":"git","url":"file:///home/me/infra"},"resolvedUrl":"git+file:///home/me/infra?dir=sub/vm","revCount":1,"revision":"bd2177b39202014038211550309ff8ca4c103437","url":"git+file:///home/me/infra?dir=sub/vm&ref=refs/heads/main&rev=bd2177b39202014038211550309ff8ca4c103437"}"#;

/// Stands in for a NAR.
pub(super) const NAR: &str = "nix-archive-1";

/// `nix-store --query --hash` of the same tree.
const HASH: &str = "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=";

/// A directory with the fake programs.
pub(super) struct FakeNix {
    dir: TempDir,
}

impl FakeNix {
    /// Programs that lock a flake successfully.
    pub(super) fn new() -> Self {
        let nix = Self { dir: tempfile::tempdir().unwrap() };
        nix.set_stdout("metadata", METADATA);
        nix.set_stdout("hash", HASH);
        nix.set_stdout("print-invalid", "");
        nix.set_stdout("dump-path", NAR);
        nix.program("nix", r#"echo "nix $*" >> "$here/asked"; cat "$here/$4.err" >&2; cat "$here/$4"; exec test ! -e "$here/$4.breaks""#);
        nix.program("nix-store", r#"echo "nix-store $*" >> "$here/asked"; cat "$here/${2#--}""#);
        nix
    }

    /// Sets the output of `metadata`, `prefetch`, `dump-path`, `--json` (of `nix eval`), `print-invalid` or `hash`.
    pub(super) fn set_stdout(&self, subcommand: &str, text: &str) {
        write(self.path(subcommand), text).unwrap();
        self.set_stderr(subcommand, "");
    }

    /// Sets the standard error of one subcommand.
    pub(super) fn set_stderr(&self, subcommand: &str, text: &str) {
        write(self.path(&format!("{subcommand}.err")), text).unwrap();
    }

    /// Makes one subcommand fail with this error.
    pub(super) fn fail_subcommand(&self, subcommand: &str, text: &str) {
        self.set_stdout(subcommand, "");
        self.set_stderr(subcommand, text);
        write(self.path(&format!("{subcommand}.breaks")), "").unwrap();
    }

    fn program(&self, name: &str, script: &str) {
        let here = self.dir.path().display();
        write(self.path(name), format!("#!/bin/sh\nhere={here}\n{script}\n")).unwrap();
        std::fs::set_permissions(self.path(name), Permissions::from_mode(0o755)).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn nix(&self) -> Nix {
        Nix::in_dir(self.dir.path().to_owned())
    }

    /// The calls so far, one per line.
    pub(super) fn calls(&self) -> String {
        std::fs::read_to_string(self.path("asked")).unwrap_or_default()
    }
}
