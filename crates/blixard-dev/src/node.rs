//! The private node: its configuration, its container, and deployments to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::container::{Container, Layout, Mount, Source};
use crate::error::{Error, Result, print_status};
use crate::needs::{Access, Listing, Paths};
use crate::ports::Network;
use crate::protected::Protected;
use crate::store::{self, Roots};
use crate::{home, machine, program};

/// A boot takes seconds, but more than a minute on an emulated machine.
const BOOT_LIMIT: Duration = Duration::from_mins(3);
/// How often the node's ports and paths are compared with the VMs' during a deployment.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Where the node has the directory that `run` shares.
const WORK: &str = "/mnt/work";
/// Where the node has the credentials if it cannot use their path on the machine.
const CREDENTIALS: &str = "/run/blixard-dev-credentials";

/// What nix/local/dev.nix has built.
#[derive(Debug, Deserialize)]
pub(crate) struct Template {
    system: PathBuf,
    /// The daemon's configuration.
    settings: Value,
    /// The text of nix/local/adapter.nix.
    adapter: String,
}

impl Template {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let parse = |bytes: Vec<u8>| Ok(serde_json::from_slice(&bytes)?);
        fs::read(path).and_then(parse).map_err(Error::file("read", path))
    }

    fn configuration(&self, emulates: bool, is_sandbox: bool, paths: &Paths, credentials: &str) -> Value {
        let sandbox = if is_sandbox { json!(WORK) } else { Value::Null };
        let adapter = format!("({}) {{ emulates = {emulates}; sandbox = {sandbox}; }}", self.adapter);
        let entry = |(path, access): (_, &Access)| {
            (path, json!({ "writable": matches!(access, Access::StandIn | Access::Write) }))
        };
        let shares: BTreeMap<_, _> = paths.shares.iter().map(entry).collect();
        let mut settings = self.settings.clone();
        for (table, key, value) in [
            ("evaluation", "adapter", json!(adapter)),
            ("host", "credentials_dir", json!(credentials)),
            ("host", "shared_directories", json!(shares)),
            ("host", "image_directories", json!(paths.images)),
        ] {
            if let Some(Value::Object(table)) = settings.get_mut(table) {
                table.insert(key.to_owned(), value);
            }
        }
        settings
    }
}

/// Where a node has its flake and its files.
pub(crate) struct Site {
    pub(crate) flake: PathBuf,
    pub(crate) state: PathBuf,
    pub(crate) runtime: PathBuf,
    pub(crate) credentials: PathBuf,
    /// The directory that `run` shares. Such a node is in memory.
    pub(crate) work: Option<PathBuf>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Deployment {
    Succeeded,
    Failed,
    Abandoned,
}

pub(crate) struct Node {
    template: Template,
    site: Site,
    emulates: bool,
    paths: Paths,
    /// The last paths that the daemon has refused.
    refused: Option<Paths>,
    roots: Arc<Roots>,
    container: Option<Container>,
    pub(crate) network: Network,
    pub(crate) client: Client,
    _relay: JoinSet<()>,
}

impl Node {
    pub(crate) async fn prepare(template: Template, site: Site) -> Result<Self> {
        machine::check().await?;
        Self::create(template, site, machine::lacks_kvm()).await
    }

    /// Creates the node's directories and its Nix socket, without checking the machine.
    pub(crate) async fn create(template: Template, site: Site, emulates: bool) -> Result<Self> {
        home::create_private(&site.state.join("root"))?;
        home::create_private(&site.credentials)?;
        // The node's users must pass these. The directory above keeps the machine's other users out.
        for shared in ["nix", "node"].map(|name| site.runtime.join(name)) {
            home::create_private(&shared)?;
            fs::set_permissions(&shared, fs::Permissions::from_mode(0o755))
                .map_err(Error::file("change", &shared))?;
        }
        let roots = Arc::new(Roots::below(&site.state, &template.system)?);
        roots.register().await?;
        let mut relay = JoinSet::new();
        relay.spawn(store::relay(&site.runtime.join("nix/socket"), Arc::clone(&roots))?);
        let known =
            fs::read(site.state.join("paths.json")).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Ok(Self {
            emulates,
            paths: known.unwrap_or_default(),
            refused: None,
            container: None,
            network: Network::default(),
            client: Client::of(&site.runtime),
            _relay: relay,
            template,
            site,
            roots,
        })
    }

    /// The node has the credentials at the machine's own path if it can, so that an error names the user's file.
    fn credentials_in_node(&self, paths: &Paths) -> &str {
        let credentials = &self.site.credentials;
        let overlaps =
            |path: &String| credentials.starts_with(path) || Path::new(path).starts_with(credentials);
        if paths.shares.keys().chain(&paths.images).any(overlaps) {
            // The daemon would refuse that share or image.
            return CREDENTIALS;
        }
        credentials.to_str().unwrap_or(CREDENTIALS)
    }

    fn mounts(&self) -> Vec<Mount> {
        let Site { runtime, credentials, work, .. } = &self.site;
        let readable =
            |path: &Path| if path.is_dir() { Source::ReadOnly(path.to_owned()) } else { Source::Private };
        let mounted = self.paths.shares.iter().filter(|(path, _)| !self.paths.is_below_a_read_share(path));
        let shares = mounted.map(|(path, access)| match (access, work) {
            (Access::Read, _) => (&**path, readable(Path::new(path))),
            (Access::Write, Some(work)) => (&**path, Source::Writable(work.clone())),
            _ => (&**path, Source::Private),
        });
        let fixed = [
            ("/nix/var/nix/daemon-socket", Source::Writable(runtime.join("nix"))),
            ("/nix/var/nix/gcroots", Source::Writable(self.roots.inner.clone())),
            ("/run/blixard-dev", Source::Writable(runtime.join("node"))),
            (self.credentials_in_node(&self.paths), Source::ReadOnly(credentials.clone())),
        ];
        let images = self.paths.images.iter().map(|path| (&**path, Source::Private));
        let all = fixed.into_iter().chain(images).chain(shares);
        let mut mounts: Vec<_> =
            all.map(|(target, source)| Mount { target: target.into(), source }).collect();
        if let Some(work) = work {
            mounts.extend(Protected::find(work).read_only().map(|path| Mount {
                target: Path::new(WORK).join(&path),
                source: Source::ReadOnly(work.join(path)),
            }));
        }
        mounts
    }

    /// Writes the daemon's configuration to a file of the runtime directory.
    fn configure(&self, paths: &Paths, name: &str) -> Result<PathBuf> {
        let is_sandbox = self.site.work.is_some();
        let settings =
            self.template.configuration(self.emulates, is_sandbox, paths, self.credentials_in_node(paths));
        let file = self.site.runtime.join(name);
        home::write(&file, &toml::to_string(&settings).map_err(program::failed("toml"))?)?;
        Ok(file)
    }

    /// With paths that its daemon refuses, the node could not even take the edit that removes them.
    async fn accepts(&mut self, paths: &Paths) -> Result<bool> {
        if self.refused.as_ref() == Some(paths) {
            return Ok(false);
        }
        let mut check = program::command("blixardd");
        check.arg("--check-config").arg("--config").arg(self.configure(paths, "candidate.toml")?);
        let Err(reason) = program::output(&mut check).await else { return Ok(true) };
        print_status(&format!("invalid directory of a share or an image:\n{reason}"));
        self.refused = Some(paths.clone());
        Ok(false)
    }

    pub(crate) async fn boot(&mut self) -> Result {
        let is_sandbox = self.site.work.is_some();
        if is_sandbox {
            self.paths.shares.insert(WORK.to_owned(), Access::Write);
        }
        let readable = self.paths.shares.iter().filter(|(_, access)| **access == Access::Read);
        let mounted = readable.filter(|(path, _)| !self.paths.is_below_a_read_share(path));
        for (path, _) in mounted.filter(|(path, _)| !Path::new(path).is_dir()) {
            print_status(&format!(
                "warning: {path} is not a directory on this machine, so the VMs get an empty one; create it, and start this command again"
            ));
        }
        self.configure(&self.paths, "node/blixardd.toml")?;
        let layout = Layout {
            system: &self.template.system,
            root: &self.site.state.join("root"),
            is_volatile: is_sandbox,
            mounts: self.mounts(),
            log: self.site.state.join("boot.log"),
        };
        let container = Container::boot(layout).await?;
        let container = self.container.insert(container);
        let ports: BTreeSet<_> = self.network.forwarded.keys().copied().collect();
        self.network.connect(container.init, &ports, &self.site.runtime).await?;
        let answers = async {
            while !self.client.is_served() || self.client.vms().await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            error = container.ended() => Err(error),
            answered = timeout(BOOT_LIMIT, answers) => if answered.is_ok() { Ok(()) } else { Err(container.timeout_error().await) },
        }
    }

    /// Shuts the guests down. Dropping the node kills them instead.
    pub(crate) async fn stop(&mut self) {
        if let Some(container) = &mut self.container {
            container.power_off().await;
        }
        self.container = None;
        self.network.disconnect().await;
    }

    /// Ends the node at once, and waits until its mounts are gone.
    pub(crate) async fn kill(&mut self) {
        if let Some(container) = &mut self.container {
            container.end_with("KILL").await;
        }
    }

    /// Completes if the node ends by itself.
    pub(crate) async fn ended(&mut self) -> Error {
        match &mut self.container {
            Some(container) => container.ended().await,
            None => Error::NotRunning,
        }
    }

    /// Runs `blixard deploy` with these arguments, and gives the VMs the ports and paths that they turn out to need.
    pub(crate) async fn deploy(
        &mut self,
        arguments: &[String],
        abandon: impl Future<Output = ()>,
    ) -> Result<Deployment> {
        let mut abandon = pin!(abandon);
        loop {
            let mut command = self.client.command();
            // Standard output is for the guests' logs and commands.
            command.current_dir(&self.site.flake).arg("deploy").args(arguments).stdout(std::io::stderr());
            let mut deploy = command.spawn().map_err(program::failed("blixard deploy"))?;
            let needed = loop {
                let status = tokio::select! {
                    status = deploy.wait() => Some(status.map_err(program::failed("blixard deploy"))?),
                    () = &mut abandon => return Ok(Deployment::Abandoned),
                    () = sleep(SYNC_INTERVAL) => None,
                };
                // The deployment reports a daemon that does not answer.
                if let Ok(listing) = self.client.vms().await {
                    let needed = listing.paths();
                    if !self.paths.covers(&needed) && self.accepts(&needed).await? {
                        break needed;
                    }
                    self.open_ports(&listing).await?;
                }
                if let Some(status) = status {
                    self.roots.register().await?;
                    return Ok(if status.success() { Deployment::Succeeded } else { Deployment::Failed });
                }
            };
            drop(deploy);
            self.restart_with(needed).await?;
        }
    }

    async fn open_ports(&mut self, listing: &Listing) -> Result {
        let Some(container) = &self.container else { return Ok(()) };
        self.network.connect(container.init, &listing.ports(), &self.site.runtime).await
    }

    async fn restart_with(&mut self, paths: Paths) -> Result {
        for path in paths.private().filter(|path| *path != WORK) {
            print_status(&format!("{path}: the VMs get a private directory in its place"));
        }
        print_status("restarting the private node, because the VMs need other directories");
        home::write(&self.site.state.join("paths.json"), &json!(paths).to_string())?;
        self.paths = paths;
        self.stop().await;
        self.boot().await
    }
}

#[cfg(test)]
mod tests;
