//! Runs the commands of the manual's pages for CI on a machine without a daemon, against a server's API.
//!
//! The flake's input `blixard` is a stand-in. Its client is the real program, and its VMs are scripts with random contents.

use anyhow::{Context as _, ensure};

use super::expect;
use crate::host::Host;
use crate::ingress::apply;
use crate::scenario::Context;
use crate::{Workspace, runners};

const STAND_IN: &str = r#"{
  outputs = _: {
    packages.x86_64-linux.blixard-client = derivation {
      name = "blixard-client"; system = "x86_64-linux"; builder = "/bin/sh";
      args = [ "-c" "/bin/mkdir -p $out/bin; /bin/ln -s /opt/blixard $out/bin/blixard" ];
    };
    lib.mkMicrovms = _: builtins.mapAttrs (name: module:
      (RUNNER) name "mkdir $out; od -N 16 /dev/urandom > $out/random" "exec sleep infinity"
        (module.blixard.vm // { identity = { }; network = { }; }));
  };
}"#;

const POLICY: &str = r#"tenants.shop.allow.domains = [ "shop.example.org" ]; users.ci.roles.shop = "deployer";
    tenants.previews.allow.domains = [ "*.preview.example.org" ]; users.previewer.roles.previews = "deployer";"#;

/// The code blocks of one kind in a section of docs/manual/ci.md.
fn blocks(heading: &str, kind: &str) -> anyhow::Result<Vec<String>> {
    let page = std::fs::read_to_string(Workspace::here()?.root().join("docs/manual/ci.md"))?;
    let text = page.split("\n## ").find(|section| section.starts_with(heading)).context("no such section")?;
    let blocks =
        text.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix(kind)?.strip_prefix('\n'));
    Ok(blocks.map(str::to_owned).collect())
}

/// The commands that a section's workflow runs for an event.
fn workflow(heading: &str, event: &str) -> anyhow::Result<String> {
    let yaml = blocks(heading, "yaml")?.pop().context("no workflow")?;
    let applies = |step: &&str| !step.starts_with("if:") || step.contains(&format!("== '{event}'"));
    let scripts =
        yaml.split("\n      - ").skip(1).filter(applies).filter_map(|step| Some(step.split_once("run: ")?.1));
    Ok(scripts.map(|script| script.trim_start_matches('|').trim()).collect::<Vec<_>>().join("\n"))
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, runner] = &context.hosts()?;
    let config = format!("[node]\nname = \"n1\"\n[api]\nlisten = \"{}:7443\"\n", server.address());
    server.install_blixard_with(&binaries, &config)?;
    apply(server, POLICY)?;
    let [create] = &blocks("GitHub Actions", "sh")?[..] else { anyhow::bail!("expected one block") };
    let token = server.shell(&format!("cd /root; {create}\ncat ci.token"))?;
    runner.copy_in(&binaries.blixard, "/opt/blixard", 0o755)?;
    runner.write("/root/stand-in/flake.nix", STAND_IN.replace("RUNNER", runners::FUNCTION), 0o644)?;
    let inputs = r#"inputs.blixard.url = "path:/root/stand-in"; inputs.nixpkgs.follows = "blixard";"#;
    runner.write(
        "/root/shop/flake.nix",
        format!("{{ {inputs}\n{} }}", blocks("Preview each branch", "nix flake")?.concat()),
        0o644,
    )?;
    runner.shell("cd /root/shop; git init -q; git add .; nix flake lock; git add .; git -c user.name=T -c user.email=t@a.test commit -qm one")?;
    // Each job has a new checkout and a new profile.
    let job = |variables: &str, script: &str, text: &str| {
        runner.write("/root/job.sh", script, 0o644)?;
        let prepare = "rm -rf /root/checkout; git clone -q /root/shop /root/checkout; cd /root/checkout; nix profile remove --all 2>/dev/null";
        expect(
            runner,
            &format!(
                "{prepare}; PATH=/root/.nix-profile/bin:$PATH {variables} bash -eo pipefail /root/job.sh"
            ),
            0,
            text,
        )
    };

    let of_main = format!("BLIXARD_TOKEN={}", token.trim());
    job(&of_main, &workflow("GitHub Actions", "pull_request")?, "shop/web-main")?;
    ensure!(server.shell("blixard vm list -q")?.is_empty(), "a pull request was deployed");
    job(&of_main, &workflow("GitHub Actions", "push")?, "deployed 1 VM")?;

    let previewer = server.shell("blixard token create previewer")?;
    let preview = |branch: &str, event, text| {
        job(
            &format!("BLIXARD_TOKEN={} BRANCH='{branch}'", previewer.trim()),
            &workflow("Preview each branch", event)?,
            text,
        )
    };
    preview("feature/login", "push", "http://bfeaturelogin-")?;
    preview("$(Reboot); Ü", "push", "http://beboot-")?;
    preview("feature/login", "delete", "deleted")?;
    let left = server.shell("blixard vm list -q | cut -d - -f 1,2 | xargs")?;
    ensure!(left.trim() == "previews/web-beboot shop/web-main", "{left}");

    let [keys, push] = &blocks("Build the closures in CI", "sh")?[..] else {
        anyhow::bail!("expected two blocks")
    };
    trust_cache(server, runner, keys)?;
    let edit = "nix profile install --inputs-from . blixard#blixard-client; cp /root/cache.key .; sed -i 's/web-/api-/; /http.domains/d' flake.nix";
    job(&format!("{of_main} CACHE=file:///srv/cache"), &format!("{edit}\n{push}"), "deployed 1 VM")?;
    let random = "cat /nix/store/*-microvm-api-main/random";
    ensure!(server.shell(random)? == runner.shell(random)?, "the builder has built the closure itself");
    Ok(())
}

fn trust_cache(server: &Host, runner: &Host, create_keys: &str) -> anyhow::Result<()> {
    let key = runner.shell(&format!(
        "cd /root; {create_keys}\nmkdir -p /srv/cache; systemd-run --quiet busybox httpd -f -p 8000 -h /srv/cache; cat cache.pub"
    ))?;
    let settings = format!("substituters = http://{}:8000\ntrusted-public-keys = {key}\n", runner.address());
    server.shell(&format!("printf '{settings}' >> /etc/nix/nix.conf; systemctl restart nix-daemon")).map(drop)
}
