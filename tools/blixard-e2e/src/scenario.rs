//! End-to-end scenarios: user workflows on real test hosts.
//!
//! Each is a function in `scenario/`, and has an entry in `table.rs`. A scenario gets its hosts from its [`Context`], and
//! fails by returning an error or panicking. It needs no cleanup, because the context owns its test clusters.

#![allow(clippy::print_stdout, reason = "scenarios log their progress and their measurements")]

mod accounts;
mod adapters;
mod app_health;
mod automation;
mod bad_input;
mod closures;
mod cluster;
mod cluster_health;
mod cluster_network;
mod daemon_restart_adopts;
mod dashboard;
mod data;
mod eval_cache;
mod every_rpc;
mod failover;
mod flake_app_deploys;
mod garbage;
mod gc;
mod generic_client;
mod guest;
mod guest_access;
mod guest_console;
mod guest_health;
mod guest_identity;
mod guest_monitoring;
mod guest_shutdown;
mod hostile_evaluation;
mod ingress;
mod installation;
mod large_deployment;
mod local_flake_upload;
mod manual_rollback;
mod migration;
mod network_repair;
mod nix_builds;
mod nix_evaluates;
mod nix_package;
mod nixos_tests;
mod observability;
mod orphan_cleanup;
mod own_app;
mod parallel_evaluation;
mod plain_microvm_nix;
mod plan;
mod profiles_boot;
mod quotas;
mod real_apps;
mod real_guest;
mod real_hosts;
mod real_nixos;
mod remote_access;
mod rolling_update;
mod runner;
mod scripted;
mod second_deploy_is_free;
mod selection;
mod services_gone;
mod shares;
mod single_host_deploy;
mod stock_nix_client;
mod table;
mod tenant_isolation;
mod testhost_boots;
mod tutorial;
mod vm_lifecycle;

use std::path::PathBuf;

use anyhow::Context as _;

use crate::harness::{self, Sources, Systems};
use crate::host::{Binaries, Host};
use crate::image::Image;
use crate::test_cluster::{Lifetime, TestCluster};
use crate::{Workspace, artifacts, checkouts};

pub use cluster::{Kind, await_ready, await_ready_count, grow, init, join_with};
pub use data::rbd::time_failovers;
pub use failover::lost_host::time_host_deaths;
pub use runner::{Skipped, Tally, Verdict, run};
pub use selection::{Area, Shard, Tier};
pub use table::all;

/// A named scenario.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// As in `cargo xtask e2e NAME`.
    pub name: &'static str,
    /// A one-line description of what the scenario verifies.
    pub shows: &'static str,
    pub tier: Tier,
    pub area: Area,
    pub needs: Needs,
    pub run: Run,
}

type Run = fn(&mut Context) -> anyhow::Result<()>;

impl Area {
    /// A scenario of this area that CI runs.
    const fn ci(self, name: &'static str, run: Run, shows: &'static str) -> Scenario {
        Scenario { name, shows, tier: Tier::Ci, area: self, needs: Needs::Blixard, run }
    }

    /// A scenario of this area that only the long suite runs.
    const fn long(self, name: &'static str, run: Run, shows: &'static str) -> Scenario {
        Scenario { tier: Tier::Long, ..self.ci(name, run, shows) }
    }
}

impl Scenario {
    const fn needing(self, needs: Needs) -> Self {
        Self { needs, ..self }
    }
}

/// What must be built before a scenario can run. Each variant includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// The test host image.
    TestHosts,
    /// Blixard's programs and the adapters' test binaries.
    Blixard,
    /// The programs of the releases.
    Release,
}

/// Returns the named scenarios, or all of them if `names` is empty.
pub fn select(names: &[String]) -> anyhow::Result<Vec<Scenario>> {
    if names.is_empty() {
        return Ok(all().collect());
    }
    let find = |name: &String| all().find(|scenario| scenario.name == name);
    names
        .iter()
        .map(|name| {
            find(name).with_context(|| {
                let known: Vec<&str> = all().map(|scenario| scenario.name).collect();
                format!("unknown scenario {name:?}; available: {}", known.join(", "))
            })
        })
        .collect()
}

/// The resources of a running scenario.
#[derive(Debug)]
pub struct Context {
    workspace: Workspace,
    image: Image,
    clusters: Vec<TestCluster>,
    built: Built,
}

/// Which build is installed on the hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Built {
    DebugBuild,
    ReleaseBuild,
    /// The debug build, but with the optimized guest agent.
    ReleaseAgent,
}

impl Context {
    /// A context without test clusters.
    pub fn new(workspace: &Workspace, image: &Image) -> Self {
        Self {
            workspace: workspace.clone(),
            image: image.clone(),
            clusters: Vec::new(),
            built: Built::DebugBuild,
        }
    }

    /// A context that installs the release build, for benchmarks.
    pub fn released(workspace: &Workspace, image: &Image) -> Self {
        Self { built: Built::ReleaseBuild, ..Self::new(workspace, image) }
    }

    /// A context for benchmarks of emulated guests, in which only the agent's speed matters.
    pub fn with_release_agent(workspace: &Workspace, image: &Image) -> Self {
        Self { built: Built::ReleaseAgent, ..Self::new(workspace, image) }
    }

    /// Boots a new test cluster with this many hosts.
    pub fn test_cluster(&mut self, hosts: usize) -> anyhow::Result<&TestCluster> {
        let test_cluster = TestCluster::start(&self.workspace, &self.image, hosts, Lifetime::Attached)?;
        self.clusters.push(test_cluster);
        self.clusters.last().context("the new test cluster is missing")
    }

    /// Builds these sets of `checks/harness/systems.nix` with real nixpkgs.
    ///
    /// # Errors
    /// [`Skipped`] without checkouts of nixpkgs and microvm.nix.
    fn build_nixos(&self, names: &[&str]) -> anyhow::Result<Systems> {
        harness::build(&self.workspace, &self.nixos_sources()?, names)
    }

    fn nixos_sources(&self) -> anyhow::Result<Sources> {
        let nixpkgs = self.beside("BLIXARD_NIXPKGS", "NixOS/nixpkgs")?;
        let microvm = self.microvm_nix()?;
        Ok(Sources {
            nixpkgs,
            microvm,
            binaries: self.binaries()?,
            inputs: Vec::new(),
            programs: Self::switch_program().into_iter().collect(),
        })
    }

    /// Boots a new test cluster of NixOS machines, which are members of `systems`.
    fn nixos_cluster(&mut self, systems: &Systems, machines: &[&str]) -> anyhow::Result<&TestCluster> {
        let image = systems.image(machines)?;
        self.clusters.push(TestCluster::start(&self.workspace, &image, machines.len(), Lifetime::Attached)?);
        self.last_cluster()
    }

    /// Boots one NixOS machine, whose store has the inputs of its guests' builds.
    fn nixos_host(&mut self, systems: &Systems, machine: &str) -> anyhow::Result<&Host> {
        let host = self.nixos_cluster(systems, &[machine])?.host(0)?;
        systems.load_build_inputs(host)?;
        Ok(host)
    }

    /// Returns the most recently created test cluster.
    pub fn last_cluster(&self) -> anyhow::Result<&TestCluster> {
        self.clusters.last().context("no test cluster was created")
    }

    /// Boots a new test cluster with one host.
    pub fn host(&mut self) -> anyhow::Result<Host> {
        Ok(self.test_cluster(1)?.host(0)?.clone())
    }

    /// Boots a new test cluster, and returns its hosts.
    fn hosts<const COUNT: usize>(&mut self) -> anyhow::Result<[Host; COUNT]> {
        Ok(<&[Host; COUNT]>::try_from(self.test_cluster(COUNT)?.hosts())?.clone())
    }

    /// Boots one host, and starts Blixard on it as a cluster of its own.
    fn node(&mut self) -> anyhow::Result<Host> {
        self.node_with("")
    }

    /// Like [`Self::node`], with further tables of the configuration.
    fn node_with(&mut self, settings: &str) -> anyhow::Result<Host> {
        let host = self.host()?;
        host.install_single_node(&self.binaries()?, settings)?;
        Ok(host)
    }

    /// Destroys all test clusters created so far.
    pub fn end_clusters(&mut self) -> anyhow::Result<()> {
        self.clusters.drain(..).try_for_each(TestCluster::end)
    }

    /// Returns the directory of a third-party checkout, which `variable` names. Checkouts live outside this repository.
    ///
    /// # Errors
    /// [`Skipped`] if the variable is not set, and another error if it is not a directory.
    pub fn beside(&self, variable: &str, repository: &str) -> anyhow::Result<PathBuf> {
        let Some(dir) = std::env::var_os(variable).filter(|value| !value.is_empty()) else {
            let why = format!("set {variable} to a checkout of {repository}");
            return Err(Skipped(why).into());
        };
        let dir = PathBuf::from(dir);
        anyhow::ensure!(dir.is_dir(), "{variable} is {}, which is not a directory", dir.display());
        Ok(dir)
    }

    /// Returns the checkout of microvm.nix, which must be the one that users get.
    fn microvm_nix(&self) -> anyhow::Result<PathBuf> {
        let dir = self.beside("BLIXARD_MICROVM_NIX", "microvm-nix/microvm.nix")?;
        checkouts::require_locked_microvm_nix(&self.workspace, &dir)?;
        Ok(dir)
    }

    /// Returns the checkouts of nixpkgs.lib and microvm.nix, from which [`checkouts::prepare`] makes a stand-in for nixpkgs.
    fn stand_in_sources(&self) -> anyhow::Result<(PathBuf, PathBuf)> {
        Ok((self.beside("BLIXARD_NIXPKGS_LIB", "nix-community/nixpkgs.lib")?, self.microvm_nix()?))
    }

    /// Returns a program that no package registry has, which `variable` names.
    ///
    /// # Errors
    /// [`Skipped`] if the variable is not set.
    fn program(variable: &str, name: &str) -> anyhow::Result<PathBuf> {
        let path = std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from);
        let path = path.ok_or_else(|| Skipped(format!("set {variable} to the path of {name}")))?;
        anyhow::ensure!(
            path.is_file() && path.ends_with(name),
            "{variable} is {}; expected a file named {name}",
            path.display()
        );
        Ok(path)
    }

    fn switch_program() -> anyhow::Result<PathBuf> {
        Self::program("BLIXARD_SWITCH_TO_CONFIGURATION", "switch-to-configuration")
    }

    /// Returns the programs to install. They must have been built.
    pub fn binaries(&self) -> anyhow::Result<Binaries> {
        match self.built {
            Built::DebugBuild => Binaries::built(&self.workspace),
            Built::ReleaseBuild => Binaries::released(&self.workspace),
            Built::ReleaseAgent => {
                let guest = self.workspace.target().join("release/blixard-guest");
                Ok(Binaries { guest, ..Binaries::built(&self.workspace)? })
            }
        }
    }

    /// Returns the program of the integration test with this name.
    fn tests(&self, name: &str) -> anyhow::Result<PathBuf> {
        let mut cargo = self.workspace.command(Workspace::cargo());
        let programs = artifacts::compile(cargo.args(["build", "--quiet", "--workspace", "--test", name]))?;
        let test = programs.into_iter().find(|program| program.is_test() && program.name() == name);
        Ok(test.with_context(|| format!("cargo has built no test named {name}"))?.executable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenario_names_are_unique() {
        let mut names: Vec<&str> = all().map(|scenario| scenario.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all().count());
    }

    #[test]
    fn unknown_scenario_error_lists_available_ones() {
        let error = select(&["nothing".to_owned()]).unwrap_err().to_string();
        assert!(error.starts_with("unknown scenario \"nothing\"; available: testhost_boots, "), "{error}");
    }
}
