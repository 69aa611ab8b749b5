//! `edit-loop`: previews of ten NixOS guests with real nixpkgs, with and without the builder's cache.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_e2e::checkouts::{self, DIR};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::step;
use blixard_e2e::{Workspace, evaluation_is_checked};

use super::outcome::Ratio;
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench =
    Bench { name: "edit-loop", measures: "previews after an edit, compared with evaluating all guests", run };

const ROUNDS: u32 = 3;
const FLAKE: &str = "/root/infra";
const SERVICES: [&str; 10] = [
    "caddy",
    "forgejo",
    "memcached",
    "mosquitto",
    "nginx",
    "openssh",
    "postgresql",
    "prometheus",
    "redis.servers.main",
    "unbound",
];

/// The seconds of one round's previews.
struct Cached {
    guest: f64,
    readme: f64,
    first: f64,
    repeated: f64,
    shared: f64,
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let checkout = |variable| {
        std::env::var_os(variable).map(PathBuf::from).with_context(|| format!("set {variable} to a checkout"))
    };
    let (nixpkgs, microvm) = (checkout("BLIXARD_NIXPKGS")?, checkout("BLIXARD_MICROVM_NIX")?);
    step::build_release(workspace)?;
    let test_cluster = testbed::start(workspace, 1)?;
    let host = test_cluster.host(0)?;
    host.install_blixard_with(&Binaries::released(workspace)?, "[evaluation]\njobs = 2\n")?;
    step::step("copying and locking nixpkgs", || {
        checkouts::prepare_real(host, &nixpkgs, &microvm)?;
        checkouts::prepare_ours(host)?;
        checkouts::settle_inputs(host)?;
        write_flake(host)
    })?;
    let filled = step::step("filling the cache", || {
        let filled = twice(host, "true", FLAKE)?;
        shell(host, &format!("until {}; do sleep 1; done", evaluation_is_checked(FLAKE)))?;
        Ok(filled)
    })?;

    let uncached = || preview(host, "true", &format!("--no-eval-cache {FLAKE}"), 10);
    let mut rounds = Vec::new();
    for round in 1..=ROUNDS {
        let before = (round % 2 == 0).then(uncached).transpose()?;
        rounds.push((cached(host, round, filled)?, before.map_or_else(uncached, Ok)?));
    }
    test_cluster.end()?;

    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    let mut add = |metric, must, goal, pair: fn(&(Cached, f64)) -> (f64, f64)| {
        let pairs: Vec<_> = rounds.iter().map(pair).collect();
        step::say(&format!("{metric}: {pairs:.1?}"));
        outcome.add_rounds(metric, "s", pairs, Ratio { must, goal });
    };
    add("edit of one guest / all", 0.25, 0.12, |(cached, all)| (cached.guest, *all));
    add("edit of a README / all", 0.1, 0.02, |(cached, all)| (cached.readme, *all));
    add("two evaluations of a source / one", 1.1, 1.0, |(cached, _)| {
        (cached.first + cached.repeated, cached.first)
    });
    add("first evaluation / cache off", 1.15, 1.0, |(cached, all)| (cached.first, *all));
    add("sharePackages / without", 0.65, 0.5, |(cached, _)| (cached.shared, cached.first));
    Ok(outcome)
}

/// The seconds of a flake's first preview, and of a second one.
fn twice(host: &Host, prepare: &str, flake: &str) -> anyhow::Result<(f64, f64)> {
    Ok((preview(host, prepare, flake, 10)?, preview(host, "true", flake, 0)?))
}

/// The first round takes its first evaluation from the previews that `filled` the cache.
fn cached(host: &Host, round: u32, filled: (f64, f64)) -> anyhow::Result<Cached> {
    // A copy is another flake, of which the builder knows nothing.
    let (plain, shared) = (format!("/root/plain{round}"), format!("/root/shared{round}"));
    let share =
        format!("cp -r {FLAKE} {shared}; sed -i 's/Packages = false/Packages = true/' {shared}/flake.nix");
    let edit = |version| format!("sed -i 's/version-[0-9]*/version-{version}/' {FLAKE}/nginx.nix");
    let guest = preview(host, &edit(round), FLAKE, 1)?;
    let readme = preview(host, &format!("{}; echo more >> {FLAKE}/README", edit(0)), FLAKE, 0)?;
    let (first, repeated) =
        if round == 1 { filled } else { twice(host, &format!("cp -r {FLAKE} {plain}"), &plain)? };
    Ok(Cached { guest, readme, first, repeated, shared: preview(host, &share, &shared, 10)? })
}

fn write_flake(host: &Host) -> anyhow::Result<()> {
    let mut guests = String::new();
    for service in SERVICES {
        let name = service.split('.').next().unwrap_or(service);
        let module = format!(
            "{{\n  services.{service}.enable = true;\n  system.stateVersion = \"26.05\";\n  environment.etc.edit.text = \"version-0\";\n}}\n"
        );
        host.write(&format!("{FLAKE}/{name}.nix"), module, 0o644)?;
        writeln!(guests, "{name}.imports = [ blixard.vmProfiles.minimal ./{name}.nix ];")?;
    }
    let flake = format!(
        r#"{{ inputs.blixard.url = "path:{DIR}/blixard";
           outputs = {{ self, blixard }}: {{ microvms = blixard.lib.mkMicrovms {{ sharePackages = false; }} {{ {guests} }}; }}; }}"#
    );
    host.write(&format!("{FLAKE}/flake.nix"), flake, 0o644)?;
    // In a git repository, the builder would check each guest for both a clean and a dirty tree, which only takes longer.
    shell(host, &format!("cd {FLAKE}; nix flake lock; touch README")).map(drop)
}

/// Runs `edit`, and then times a dry run, which must evaluate this many guests.
fn preview(host: &Host, edit: &str, arguments: &str, evaluated: usize) -> anyhow::Result<f64> {
    shell(host, edit)?;
    let begun = Instant::now();
    let output = shell(host, &format!("blixard deploy --dry-run --explain-eval {arguments} 2>&1"))?;
    let seconds = begun.elapsed().as_secs_f64();
    ensure!(
        output.contains(&format!("evaluated {evaluated} VM")),
        "expected {evaluated} evaluations:\n{output}"
    );
    Ok(seconds)
}

fn shell(host: &Host, script: &str) -> anyhow::Result<String> {
    host.run_within(Duration::from_mins(15), &["bash", "-ec", script], &[])?.ok()
}
