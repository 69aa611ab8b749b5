//! Creates flakes without inputs in a temporary directory and adds them to the store.

use std::process::Command;
use std::sync::Arc;

use blixard_core::ports::nix::{
    EvaluateError, EvaluatedVm, FlakeEvaluator as _, LockedSource, NixProgress, ProgressSink, Selection,
};
use blixard_core::ports::sandbox::Sandbox;
use blixard_fakes::sandbox::ChildProcesses;
use blixard_model::StorePath;
use blixard_nix::{NixCli, NixCliOptions};
use parking_lot::Mutex;

/// Shared definitions of every fixture flake. `salt` makes the outputs unique to one run.
const PRELUDE: &str = r#"
  salt = "@salt@";
  make = name: script: derivation {
    inherit name salt;
    system = "x86_64-linux";
    builder = "/bin/sh";
    args = [ "-c" script ];
    PATH = "/bin:/usr/bin:/run/current-system/sw/bin";
  };
  runner = name: let
    kernel = make "kernel-of-${name}" "echo making the kernel; echo ${salt} > $out";
  in make name "mkdir -p $out/bin; echo ${kernel} > $out/bin/microvm-run; chmod +x $out/bin/microvm-run";
"#;

/// A `NixCli` with private directories for roots and uploads.
pub(crate) struct NixFixture {
    pub(crate) nix: NixCli,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) salt: String,
}

impl NixFixture {
    pub(crate) fn new() -> Self {
        Self::with(|_| ())
    }

    pub(crate) fn with(change: impl FnOnce(&mut NixCliOptions)) -> Self {
        Self::in_dir(tempfile::tempdir().unwrap(), change)
    }

    pub(crate) fn in_dir(dir: tempfile::TempDir, change: impl FnOnce(&mut NixCliOptions)) -> Self {
        let exists = |program: &str| command(program).arg("--version").output().is_ok();
        assert!(exists("nix") && exists("nix-store"), "nix and nix-store are not in PATH");
        let [roots, uploads] = ["roots", "uploads"].map(|name| dir.path().join(name));
        let mut options = NixCliOptions { roots, uploads, ..NixCliOptions::default() };
        change(&mut options);
        let salt = dir.path().display().to_string();
        let sandbox: Arc<dyn Sandbox> = Arc::new(ChildProcesses);
        Self { nix: NixCli::new(options, &sandbox), dir, salt }
    }

    /// A flake with these `microvms`, an expression that can use `make`, `runner` and `self`.
    pub(crate) fn flake(&self, microvms: &str) -> LockedSource {
        self.raw_flake(&format!("{{ microvms = {microvms}; }}"))
    }

    /// A flake with these outputs.
    pub(crate) fn raw_flake(&self, outputs: &str) -> LockedSource {
        self.source("source", "", outputs)
    }

    /// A flake in a subdirectory of a source with the given name.
    pub(crate) fn source(&self, name: &str, subdir: &str, outputs: &str) -> LockedSource {
        let tree = tempfile::tempdir_in(self.dir.path()).unwrap();
        let dir = tree.path().join(subdir);
        std::fs::create_dir_all(dir.join("sub")).unwrap();
        let prelude = PRELUDE.replace("@salt@", &self.salt);
        let flake = format!("{{ outputs = {{ self }}: let {prelude} in\n{outputs}; }}");
        std::fs::write(dir.join("flake.nix"), flake).unwrap();
        std::fs::write(dir.join("sub/bad.nix"), "make:\n  throw \"memory must be positive\"\n").unwrap();
        add_to_store(name, tree.path(), subdir)
    }

    pub(crate) async fn evaluate(
        &self,
        source: &LockedSource,
        selection: Selection,
    ) -> Result<Vec<EvaluatedVm>, EvaluateError> {
        self.nix.evaluate(source.clone(), selection, silent()).await.map(|evaluated| evaluated.vms)
    }

    /// Evaluates a flake with a single VM.
    pub(crate) async fn single_vm(&self, microvm: &str) -> EvaluatedVm {
        let source = self.flake(&format!("{{ web = {microvm}; }}"));
        let mut vms = self.evaluate(&source, Selection::All).await.unwrap();
        vms.pop().unwrap()
    }
}

pub(crate) fn silent() -> ProgressSink {
    Arc::new(|_| ())
}

/// Returns a progress sink and the events that it records.
pub(crate) fn recording_sink() -> (ProgressSink, Arc<Mutex<Vec<NixProgress>>>) {
    let events = Arc::new(Mutex::new(Vec::new()));
    let taken = Arc::clone(&events);
    (Arc::new(move |event| taken.lock().push(event)), events)
}

/// Runs a program, asserts that it succeeds, and returns its output.
pub(crate) fn run(program: &str, arguments: &[&str]) -> String {
    let output = command(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[allow(clippy::disallowed_methods, reason = "a test prepares the store without the adapter")]
pub(crate) fn command(program: &str) -> Command {
    Command::new(program)
}

pub(crate) fn add_to_store(name: &str, tree: &std::path::Path, subdir: &str) -> LockedSource {
    let tree = tree.to_str().unwrap();
    let features = ["--extra-experimental-features", "nix-command"];
    let path = run("nix", &[&features[..], &["store", "add", "--name", name, tree]].concat());
    let nar_hash = run("nix-store", &["--query", "--hash", &path]);
    LockedSource {
        path: path.parse::<StorePath>().unwrap(),
        nar_hash: nar_hash.parse().unwrap(),
        rev: None,
        rev_count: None,
        last_modified: None,
        subdir: subdir.to_owned(),
        lock: None,
        git: None,
    }
}
