//! An unmodified Nix uses a node as its binary cache.

use anyhow::{Context as _, ensure};

use super::Context;
use crate::fixture::{self, Fixture};
use crate::host::Host;

const OPEN: &str = "[cache]\nlisten = \"0.0.0.0:5000\"\n";
const WRONG_KEY: &str = "blixard-n1:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
const FORGET: &str = "rm -rf /root/.cache/nix; nix-store --gc >/dev/null 2>&1";

/// A node with a binary cache, and a client with an empty store.
struct Setup {
    node: Host,
    client: Host,
    url: String,
    key: String,
    /// A runner that has a GC root on the node.
    path: String,
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [node, client] = context.hosts()?;
    node.install_blixard_with(&binaries, OPEN)?;
    fixture::deploy(&node, Fixture::Sleepers(1))?;
    let key = node.run_ok(&["cat", "/var/lib/blixard/cache-key.pub"])?.trim().to_owned();
    let root = "readlink $(find /nix/var/nix/gcroots/blixard/vms -type l | head -n 1)";
    let path = node.shell(root)?.trim().to_owned();
    let url = format!("http://{}:5000", node.address());
    let setup = Setup { node, client, url, key, path };
    setup.stock_commands_work().context("stock commands")?;
    setup.wrong_key_is_rejected().context("a wrong key")?;
    setup.nothing_else_is_served().context("a path without a GC root")?;
    setup.http().context("HTTP")?;
    setup.token_is_required().context("a token")
}

impl Setup {
    fn copy(&self, key: &str, options: &str) -> String {
        let Self { url, path, .. } = self;
        format!("nix copy --from {url} {path} --option trusted-public-keys '{key}' {options}")
    }

    fn stock_commands_work(&self) -> anyhow::Result<()> {
        let Self { client, url, key, path, .. } = self;
        let info = client.run_ok(&["nix", "path-info", "--store", url, "--recursive", path])?;
        ensure!(info.contains(path.as_str()), "path-info printed {info}");
        client.shell(&self.copy(key, ""))?;
        client.run_ok(&["nix-store", "--query", "--requisites", path])?;
        client.run_ok(&["nix-store", "--verify", "--check-contents"])?;
        client.shell(FORGET)?;
        let options = format!("--substituters {url} --trusted-public-keys {key}");
        client.shell(&format!("nix build --no-link {options} {path}"))?;
        client.run_ok(&["nix-store", "--check-validity", path])?;
        client.shell(FORGET).map(drop)
    }

    fn wrong_key_is_rejected(&self) -> anyhow::Result<()> {
        let refused = self.client.run(&["bash", "-c", &self.copy(WRONG_KEY, "")])?;
        let printed = refused.unexpected("succeeded");
        ensure!(!refused.status.success() && refused.stderr.contains("signature"), "{printed}");
        let valid = self.client.run(&["nix-store", "--check-validity", &self.path])?;
        ensure!(!valid.status.success(), "the path was copied despite the wrong key");
        Ok(())
    }

    fn nothing_else_is_served(&self) -> anyhow::Result<()> {
        let other = self.node.shell("date +%s%N > /tmp/secret; nix-store --add /tmp/secret")?;
        let other = other.trim();
        let path_info = self.client.run(&["nix", "path-info", "--store", &self.url, other])?;
        ensure!(!path_info.status.success(), "{}", path_info.unexpected("succeeded"));
        ensure!(
            path_info.stderr.contains("is not valid"),
            "{}",
            path_info.unexpected("printed the wrong error")
        );
        Ok(())
    }

    fn http(&self) -> anyhow::Result<()> {
        let Self { client, url, path, .. } = self;
        let hash = path.trim_start_matches("/nix/store/").split('-').next().unwrap_or_default();
        let curl = |arguments: &str| client.shell(&format!("curl --silent --show-error {arguments}"));
        let narinfo = curl(&format!("{url}/{hash}.narinfo"))?;
        let nar = narinfo.lines().find_map(|line| line.strip_prefix("URL: ")).context("no URL")?;
        let size = narinfo.lines().find_map(|line| line.strip_prefix("NarSize: ")).context("no NarSize")?;
        let head = curl(&format!("--head {url}/{nar}"))?.to_lowercase();
        ensure!(head.contains("200 ok") && head.contains(&format!("content-length: {size}")), "{head}");
        curl(&format!("-o /tmp/whole {url}/{nar}"))?;
        curl(&format!("-o /tmp/begin -r 0-99 {url}/{nar}; curl -s -o /tmp/rest -r 100- {url}/{nar}"))?;
        client.shell("cat /tmp/begin /tmp/rest | cmp - /tmp/whole")?;
        let status = "-o /dev/null -w '%{http_code}'";
        for (what, expected) in [
            (format!("-r 99999999999- {url}/{nar}"), "416"),
            (format!("{url}/{}.narinfo", "0".repeat(32)), "404"),
            (format!("{url}/"), "404"),
            (format!("--path-as-is {url}/../../etc/passwd"), "404"),
            (format!("-X POST {url}/nix-cache-info"), "405"),
        ] {
            let answered = curl(&format!("{status} {what}"))?;
            ensure!(answered == expected, "{what} returned {answered}, expected {expected}");
        }
        Ok(())
    }

    fn token_is_required(&self) -> anyhow::Result<()> {
        let Self { node, client, key, url, .. } = self;
        let config = format!("{OPEN}token_file = \"/etc/blixard/token\"\n");
        node.write("/etc/blixard/blixardd.toml", config, 0o644)?;
        node.run_ok(&["systemctl", "restart", "blixardd"])?;
        // A missing token file disables the cache but does not stop the daemon.
        node.run_ok(&["blixard", "vm", "list"])?;
        node.write("/etc/blixard/token", "open sesame\n", 0o600)?;
        client.await_success(&format!("curl --silent {url}/nix-cache-info"))?;
        let refused = client.run(&["bash", "-c", &self.copy(key, "")])?;
        ensure!(!refused.status.success(), "{}", refused.unexpected("succeeded without the token"));
        let netrc = format!("machine {} login any password \"open sesame\"\n", node.address());
        client.write("/root/netrc", netrc, 0o600)?;
        client.shell("rm -rf /root/.cache/nix")?;
        client.shell(&self.copy(key, "--option netrc-file /root/netrc"))?;
        client.run_ok(&["nix-store", "--check-validity", &self.path]).map(drop)
    }
}
