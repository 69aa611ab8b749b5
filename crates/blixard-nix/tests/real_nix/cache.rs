//! The builder's cache must notice every edit that changes a VM. Needs root, for mount namespaces.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::nix::{
    EvaluatedVm, EvaluationOptions, FlakeEvaluator as _, GitTree, LockedSource, Miss, NixProgress, Obstacle,
    Selection,
};
use blixard_core::ports::sandbox::{Sandbox, SandboxError, SandboxOutput, SandboxedProgram, StderrSink};
use blixard_fakes::sandbox::ChildProcesses;
use blixard_model::Sha256Hash;
use blixard_nix::{CacheOptions, NixCli, NixCliOptions};

use super::fixture::{add_to_store, recording_sink, run, silent};

/// Gives a program its mounts, and a cache directory of its own, as a unit would.
#[derive(Debug)]
struct Mounting;

#[async_trait]
impl Sandbox for Mounting {
    async fn run(
        &self,
        mut program: SandboxedProgram,
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, SandboxError> {
        if let [mount] = &program.access.mounts[..] {
            let (from, script) =
                (mount.from.to_str().unwrap(), r#"mount --bind "$0" "$1"; shift; exec "$@""#);
            let prefix = ["/usr/bin/env", "unshare", "--mount", "sh", "-ec", script, from, &mount.to];
            program.argv.splice(..0, prefix.map(str::to_owned));
        }
        let cache = tempfile::tempdir().unwrap();
        program.environment.insert("XDG_CACHE_HOME".to_owned(), cache.path().display().to_string());
        let output = ChildProcesses.run(program, stderr).await;
        drop(cache);
        output
    }
}

/// A flake under edit, and a builder.
struct Workshop {
    dir: tempfile::TempDir,
    nix: NixCli,
    flake_id: &'static str,
    commits: u64,
    is_dirty: bool,
}

#[derive(Debug)]
struct Evaluation {
    vms: Vec<EvaluatedVm>,
    misses: Vec<(String, Miss)>,
    messages: Vec<String>,
}

fn builder(dir: &Path) -> NixCli {
    let cache = Some(CacheOptions { dir: dir.join("cache"), bytes_max: 64 << 20 });
    NixCli::new(
        NixCliOptions { cache, ..NixCliOptions::default() },
        &(Arc::new(Mounting) as Arc<dyn Sandbox>),
    )
}

impl Workshop {
    /// The derivation of each guest depends on one Nix expression.
    fn new<'a>(guests: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut workshop =
            Self { nix: builder(dir.path()), dir, flake_id: "flake", commits: 0, is_dirty: false };
        std::fs::create_dir(workshop.dir.path().join("flake")).unwrap();
        workshop.edit(
            "mkdir d; echo a > d/a; echo b > d/b; touch d/empty; echo 1 > v.nix; echo r > README; ln -s d/a link",
        );
        let guests: Vec<_> =
            guests.into_iter().map(|(name, value)| format!("{name} = guest ({value});")).collect();
        let flake = format!(
            r#"{{ outputs = {{ self }}: let
              make = attributes: derivation ({{ name = "g"; system = "x86_64-linux"; builder = "/bin/sh"; }} // attributes);
              guest = value: make {{ inherit value; }};
              firstLine = file: builtins.readFile (make {{ args = [ "-c" "read x < ${{file}}; echo $x > $out" ]; }});
              onlyA = path: _: builtins.elem (baseNameOf path) [ "d" "a" ];
              pathHash = builtins.hashString "sha256" (toString ./.);
            in {{ microvms = {{ {guests} }}; }}; }}"#,
            guests = guests.join("\n"),
        );
        std::fs::write(workshop.dir.path().join("flake/flake.nix"), flake).unwrap();
        workshop
    }

    /// Runs a script in the flake, and commits a day later.
    fn edit(&mut self, script: &str) {
        run("sh", &["-ec", &format!("cd \"$0\"/flake; {script}"), self.dir.path().to_str().unwrap()]);
        self.commits += 1;
    }

    fn source(&self) -> LockedSource {
        let rev = format!("{:040x}", self.commits).chars().rev().collect::<String>();
        LockedSource {
            rev: (!self.is_dirty).then(|| rev.clone()),
            rev_count: (!self.is_dirty).then_some(self.commits),
            last_modified: Some(self.commits * 86_400),
            git: Some(GitTree { dirty_rev: self.is_dirty.then(|| rev + "-dirty"), submodules: false }),
            ..add_to_store("source", &self.dir.path().join("flake"), "")
        }
    }

    async fn evaluate(&self) -> Evaluation {
        let options =
            EvaluationOptions { flake_id: self.flake_id.to_owned(), uses_cache: true, is_preview: true };
        let (progress, events) = recording_sink();
        let evaluated =
            self.nix.evaluate_in_batches(options, self.source(), Selection::All, progress, &drop).await;
        let mut evaluation =
            Evaluation { vms: evaluated.unwrap().vms, misses: Vec::new(), messages: Vec::new() };
        for event in events.lock().drain(..) {
            match event {
                NixProgress::Evaluated { misses, .. } => evaluation.misses = misses,
                NixProgress::Message { text } => evaluation.messages.push(text),
                _ => {}
            }
        }
        evaluation
    }

    async fn evaluate_and_check(&self) -> Evaluation {
        let evaluation = self.evaluate().await;
        assert_eq!(self.nix.check_cache().await, None);
        evaluation
    }

    async fn fresh(&self) -> Vec<EvaluatedVm> {
        self.nix.evaluate(self.source(), Selection::All, silent()).await.unwrap().vms
    }
}

const EDIT: &str = "echo changed > d/a";
const README: &str = "echo x >> README";
const DIRTY: &str = ": uncommitted";

/// A guest's value, a change that alters it, and whether the guest is reused after an edit of the README.
const ATTEMPTS: [(&str, &str, bool); 24] = [
    ("import ./v.nix", "echo 2 > v.nix", true),
    ("builtins.readFile ./d/a", EDIT, true),
    (r#"builtins.readFile "${self}/d/a""#, EDIT, true),
    ("builtins.readFile ./d/empty", "echo x > d/empty", true),
    (r#"builtins.hashFile "sha256" ./d/a"#, EDIT, true),
    ("builtins.attrNames (builtins.readDir ./d)", "touch d/new", true),
    ("builtins.pathExists ./d/new", "touch d/new", true),
    ("builtins.readFile ./link", EDIT, true),
    ("builtins.readFile ./link", "ln -sfn d/b link", true),
    (r#""${./d}""#, EDIT, true),
    (r#""${./d}""#, "chmod +x d/a", true),
    (r#"builtins.path { name = "f"; path = ./.; filter = onlyA; }"#, EDIT, true),
    ("builtins.path { path = ./.; filter = onlyA; }", README, false),
    // The call that `lib.fileset.toSource` makes.
    (
        r#"builtins.path { name = "source"; path = ./.; filter = path: _: builtins.elem path (map toString [ ./d ./d/a ]); }"#,
        EDIT,
        true,
    ),
    ("toString ./.", README, false),
    (r#""${self}""#, README, false),
    (r#"builtins.toFile "t" (toString ./.)"#, README, false),
    ("pathHash", README, false),
    ("self.shortRev", "true", false),
    ("self ? rev", DIRTY, true),
    ("builtins.substring 0 8 self.sourceInfo.lastModifiedDate", "true", false),
    ("self.narHash", README, false),
    (r#"firstLine "${self}/d/a""#, EDIT, false),
    ("firstLine ./d/a", EDIT, false),
];

#[tokio::test]
#[ignore = "needs a test host"]
async fn every_way_to_depend_on_the_source_is_noticed() {
    for (value, change, is_reusable) in ATTEMPTS {
        let mut workshop = Workshop::new([("g", value)]);
        workshop.evaluate_and_check().await;
        workshop.edit(README);
        let before = workshop.evaluate().await;
        assert_eq!(before.misses.is_empty(), is_reusable, "{value}: {before:?}");
        workshop.edit(change);
        workshop.is_dirty = change == DIRTY;
        let after = workshop.evaluate().await;
        assert_ne!(after.vms, before.vms, "{value}: {after:?}");
    }
}

/// The one dependence that two evaluations can miss.
#[tokio::test]
#[ignore = "needs a test host"]
async fn wrong_reuse_of_one_bit_of_the_path_is_reported_and_ends() {
    let mut workshop = Workshop::new([("g", r#"builtins.substring 0 1 pathHash < "8""#)]);
    // Each round has a chance of one in four. The sources are the same in every run.
    for round in 0..64 {
        workshop.edit(&format!("touch new{round}"));
        workshop.evaluate_and_check().await;
        workshop.edit(README);
        let reused = workshop.evaluate().await;
        let is_wrong = reused.vms != workshop.fresh().await;
        let stale = workshop.nix.check_cache().await;
        assert_eq!(stale.map(|stale| stale.name), is_wrong.then(|| "g".to_owned()));
        if is_wrong {
            let again = workshop.evaluate().await;
            assert_eq!(again.misses, [("microvms.g".to_owned(), Miss::Obstacle(Obstacle::SourcePath))]);
            return assert_eq!(again.vms, workshop.fresh().await);
        }
    }
    panic!("no result was reused wrongly");
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn random_edits_give_the_results_of_fresh_evaluations() {
    const SEED: &str = "1";
    let guests = [
        ("one", "[ (import ./v.nix) (builtins.readFile ./d/a) ]"),
        ("two", "if builtins.pathExists ./d/new then builtins.readFile ./d/new else builtins.readFile ./d/b"),
        ("link", "builtins.readFile ./link"),
        ("copy", r#""${./d}""#),
        ("git", "if self ? rev then builtins.readFile ./d/a else builtins.readFile ./d/b"),
    ];
    let mut workshop = Workshop::new(guests);
    let mut reused = 0;
    for step in 0..40 {
        let [kind, value, git, check, ..] = Sha256Hash::of(format!("{SEED} {step}").as_bytes()).0;
        // Few values, so that earlier states return.
        let value = value % 2;
        let script = match kind % 10 {
            0 | 1 => format!("echo {value} > d/a"),
            2 | 3 => format!("echo {value} > d/b"),
            4 => format!("echo {value} > v.nix"),
            5 => ["echo n > d/new", "rm -f d/new"][usize::from(value)].to_owned(),
            6 => ["ln -sfn d/a link", "ln -sfn d/b link"][usize::from(value)].to_owned(),
            7 => ["chmod -x d/a", "chmod +x d/a"][usize::from(value)].to_owned(),
            _ => README.to_owned(),
        };
        workshop.edit(&script);
        workshop.is_dirty = git % 2 == 0;
        let evaluation =
            if check % 3 == 0 { workshop.evaluate_and_check().await } else { workshop.evaluate().await };
        assert_eq!(evaluation.vms, workshop.fresh().await, "seed {SEED}, step {step}: {script}");
        reused += guests.len() - evaluation.misses.len();
    }
    assert!(reused >= 30, "only {reused} results were reused");
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn results_outlast_a_restart_and_stay_with_their_flake() {
    let mut workshop = Workshop::new([
        ("a", "builtins.trace (toString ./v.nix) (builtins.readFile ./d/a)"),
        ("b", "builtins.readFile ./d/b"),
    ]);
    assert_eq!(workshop.evaluate().await.misses.len(), 2);
    assert_eq!(workshop.evaluate_and_check().await.misses, []);
    workshop.nix = builder(workshop.dir.path());
    workshop.edit("echo edited > d/b");
    workshop.is_dirty = true;
    let edited = workshop.evaluate().await;
    assert_eq!(edited.misses, [("microvms.b".to_owned(), Miss::File("d/b".to_owned()))]);
    assert_eq!(edited.messages, [format!("trace: {}/v.nix", workshop.source().path)]);

    run("nix-store", &["--delete", edited.vms[0].drv.as_str()]);
    assert_eq!(workshop.evaluate().await.misses, [("microvms.a".to_owned(), Miss::Collected)]);
    workshop.flake_id = "other";
    assert!(workshop.evaluate().await.misses.iter().map(|(_, miss)| miss).eq([&Miss::New; 2]));
}
