//! A Git server over SSH and HTTPS, and a receiver of webhooks, on one test host.

use crate::host::Host;
use crate::runners::{self, Runner};

/// The credential for HTTPS.
pub const LOGIN: &str = "reader:token-of-the-forge";
/// The part of each webhook's URL that must stay secret.
pub const HOOK_TOKEN: &str = "token-of-the-hook";

const SETUP: &str = r"useradd --create-home --password '*' git; install -d -o git /run/hooks; cd /root
for key in host_key deploy_key signer stranger; do ssh-keygen -q -t ed25519 -N '' -C '' -f $key; done
install -D -m 644 deploy_key.pub /home/git/.ssh/authorized_keys
git config --global user.name Tester; git config --global user.email tester@example.test
git config --global gpg.format ssh; git config --global safe.directory '*'
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=forge -addext subjectAltName=IP:$address \
    -keyout /run/hooks/tls.key -out /run/hooks/tls.crt 2>/dev/null; chown git /run/hooks/*
systemd-run --quiet --unit=forge-ssh -p Type=notify -p RuntimeDirectory=sshd /usr/sbin/sshd -D -h /root/host_key -o PerSourcePenalties=no
serve() { systemd-run --quiet --unit=$1 --uid=git -E LOGIN=$login socat -t 20 $2,fork,reuseaddr EXEC:/usr/local/bin/forge-http; }
serve forge-http TCP-LISTEN:8000
serve forge-https OPENSSL-LISTEN:8443,cert=/run/hooks/tls.crt,key=/run/hooks/tls.key,verify=0";

#[derive(Debug, Clone, Copy)]
pub struct Forge<'a>(pub &'a Host);

impl<'a> Forge<'a> {
    /// Starts the units `forge-ssh`, `forge-http` and `forge-https`.
    pub fn start(host: &'a Host) -> anyhow::Result<Self> {
        host.write("/usr/local/bin/forge-http", include_str!("forge/http.sh"), 0o755)?;
        host.shell(&format!("address={} login={LOGIN}\n{SETUP}", host.address()))?;
        host.await_success("curl -sSf localhost:8000/ready")?;
        Ok(Self(host))
    }

    /// The content of a file in `/root`, such as `deploy_key` or `signer.pub`.
    pub fn key(self, name: &str) -> anyhow::Result<String> {
        Ok(self.0.run_ok(&["cat", &format!("/root/{name}")])?.trim().to_owned())
    }

    pub fn url(self, repository: &str) -> String {
        format!("ssh://git@{}/home/git/{repository}.git", self.0.address())
    }

    /// The Nix attributes with which a cluster reads a repository over SSH. The key must be in the secret `admin/key`.
    pub fn access(self, repository: &str) -> anyhow::Result<String> {
        let (url, key) = (self.url(repository), self.key("host_key.pub")?);
        Ok(format!(r#"url = "{url}"; credentialSecret = "admin/key"; knownHosts = [ "{key}" ];"#))
    }

    /// Runs a script in a repository's checkout, commits everything with `flags`, and pushes. Returns the commit.
    pub fn push_with(self, repository: &str, script: &str, flags: &str) -> anyhow::Result<String> {
        let commit = self.0.shell(&format!(
            "bare=/home/git/{repository}.git; git init -q --bare -b main $bare; git init -q -b main /root/{repository}
            cd /root/{repository}; {script}
            git add -A; git commit -q --allow-empty {flags}; git push -q --force $bare main; chown -R git $bare; git rev-parse HEAD"
        ))?;
        Ok(commit.trim().to_owned())
    }

    /// Pushes a signed commit whose flake has these VMs.
    pub fn push(self, repository: &str, vms: &[Runner<'_>], subject: &str) -> anyhow::Result<String> {
        let copy = format!("cp {}/flake.nix .", runners::write(self.0, vms)?);
        self.push_with(repository, &copy, &format!("-S/root/signer -m '{subject}'"))
    }

    /// Sets the secret `admin/NAME` to the URL of the webhook of that name.
    pub fn add_hook(self, admin: &Host, name: &str) -> anyhow::Result<()> {
        let url = format!("http://{}:8000/{HOOK_TOKEN}/{name}\n", self.0.address());
        admin.set_secret(&format!("admin/{name}"), &url).map(drop)
    }

    /// `mode` is `ok`, `fail` or `hang`.
    pub fn set_hook(self, name: &str, mode: &str) -> anyhow::Result<()> {
        self.0.write(&format!("/run/hooks/{name}.mode"), mode, 0o644)
    }

    /// Each request that a webhook has accepted: its method, content type and body, with `|` for a newline.
    pub fn requests(self, name: &str) -> anyhow::Result<Vec<String>> {
        let log = self.0.shell(&format!("cat /run/hooks/{name} 2>/dev/null || true"))?;
        Ok(log.lines().map(str::to_owned).collect())
    }

    /// Waits for a request that matches a pattern of grep, and returns the matching ones.
    pub fn await_request(self, name: &str, pattern: &str) -> anyhow::Result<String> {
        self.0.await_success(&format!(
            "grep -e '{pattern}' /run/hooks/{name} || {{ cat /run/hooks/{name}; false; }}"
        ))
    }
}
