use async_trait::async_trait;
use blixard_core::access::state::TenantRole;
use blixard_core::deploy::state::signature::NodeKey;
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::command::Command;
use blixard_core::model::{Role, StaleEvaluation};
use blixard_core::ports::nix::{EvaluatedVm, FlakeEvaluator as _, NixStore as _};
use blixard_core::ports::signer::Signer;
use blixard_fakes::git::{FakeGit, FakeLogs};
use blixard_fakes::nix::{FakeFlake, FakeNix, FakeVm, fake_store_path};
use blixard_model::Definition;
use ed25519_dalek::{Signer as _, SigningKey};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::mpsc;

use super::*;
use crate::ConsoleAccess;
use crate::fencing::leader::tests::bench::Bench;
use crate::tests::{NoHosts, grants, init_cluster, register};

const DEPLOYMENT: DeploymentId = DeploymentId([1; 16]);

struct Key(SigningKey);

impl Signer for Key {
    fn key(&self) -> NodeKey {
        NodeKey(self.0.verifying_key().to_bytes())
    }

    fn sign(&self, bytes: &[u8]) -> [u8; 64] {
        self.0.sign(bytes).to_bytes()
    }
}

#[derive(Default)]
struct Steps(Mutex<Vec<&'static str>>);

#[async_trait]
impl Observer for Steps {
    async fn progress(&self, progress: DeployProgress) {
        self.0.lock().push(match progress {
            DeployProgress::Evaluating => "evaluating",
            DeployProgress::Cached => "cached",
            DeployProgress::Building { .. } => "building",
            DeployProgress::Message(_) => "message",
            DeployProgress::Committed(_) => "committed",
            DeployProgress::Failed { .. } => "failed",
        });
    }

    fn nix_progress(&self, _: NixProgress) {}
}

pub(super) fn order(source: LockedSource) -> DeployOrder {
    DeployOrder {
        request: RequestId(DEPLOYMENT.0),
        by: None,
        grants: Grants::admin(),
        location: "path:/infra".parse().unwrap(),
        source,
        selection: Selection::All,
        take_over: TakeOver::Refuse,
        allows_older: false,
        starts_empty: false,
        prune: false,
        show_trace: false,
        uses_cache: true,
        is_preview: false,
        gitops: None,
        restarts: false,
    }
}

/// A cluster whose only node is a builder.
struct Scene {
    bench: Bench,
    server: Server,
    nix: Arc<FakeNix>,
    steps: Arc<Steps>,
}

impl Scene {
    fn new() -> Self {
        let bench = Bench::elected(None);
        let nix = Arc::new(FakeNix::new());
        let signer = Arc::new(Key(SigningKey::from_bytes(&[7; 32])));
        let node = bench.server.node;
        let log = &bench.elsewhere;
        log.append(init_cluster());
        log.append(register(node.0, Role::Builder));
        log.append(Command::SetNodeKey { node, key: signer.key() });
        let git = Arc::new(FakeGit::default());
        let logs = Arc::new(FakeLogs::default());
        let builder =
            Builder { spool: nix.clone(), evaluator: nix.clone(), store: nix.clone(), signer, git, logs };
        let server =
            Server { builder: Some(builder), state: Arc::clone(&log.state_store), ..bench.server.clone() };
        Self { bench, server, nix, steps: Arc::default() }
    }

    /// Adds a flake with one VM in each tenant.
    async fn flake(&self, tenants: &[&str]) -> (LockedSource, Vec<EvaluatedVm>) {
        let spec =
            |tenant| json!({"schema": 1, "tenant": tenant, "resources": {"vcpus": 1, "memoryMib": 64}});
        let vms: Vec<_> = tenants.iter().map(|tenant| FakeVm::new(tenant, spec(tenant))).collect();
        let source = self.nix.add_flake("flake", FakeFlake::Vms(vms.clone()));
        self.nix.evaluate(source.clone(), Selection::All, Arc::new(|_| ())).await.unwrap();
        (source, vms.into_iter().map(|fake| fake.vm).collect())
    }

    async fn resolve(&self, order: DeployOrder) -> Resolved {
        let hosts: Arc<dyn ConsoleAccess> = Arc::new(NoHosts);
        resolve(&self.server, &BuildsInFlight::default(), &hosts, order, self.steps.clone()).await.unwrap()
    }

    async fn deploy(&self, order: DeployOrder) -> Result<Vec<DeployedVm>, DeployError> {
        tokio::join!(self.resolve(order).await.deploy(None), self.bench.elsewhere.end_round(Ok(()))).0
    }

    /// Sends one batch per tenant, and returns the tenants whose VM was built and has survived a garbage collection.
    async fn built_early(&self, grants: Grants, tenants: &[&str]) -> Vec<String> {
        let (source, vms) = self.flake(tenants).await;
        let resolved = self.resolve(DeployOrder { grants, ..order(source) }).await;
        let (sender, batches) = mpsc::unbounded_channel();
        let mut run = Box::pin(resolved.build_early(DEPLOYMENT, batches).fuse());
        for vm in &vms {
            let _ = sender.send(vec![vm.clone()]);
            run.as_mut().now_or_never().transpose().unwrap();
        }
        self.nix.collect_garbage();
        let missing = self.nix.missing(vms.iter().map(|vm| vm.out.clone()).collect()).await.unwrap();
        vms.into_iter().filter(|vm| !missing.contains(&vm.out)).map(|vm| vm.attribute).collect()
    }
}

fn validated(name: &str, vm: &EvaluatedVm, spec: Definition) -> ValidatedVm {
    let EvaluatedVm { drv, out, system, .. } = vm.clone();
    ValidatedVm { vm: name.parse().unwrap(), drv, out, system, definition: spec.clone().into(), spec }
}

#[tokio::test(start_paused = true)]
async fn pipeline_deploys_without_a_grpc_call() {
    let scene = Scene::new();
    let (source, _) = scene.flake(&["shop"]).await;
    let deployed = scene.deploy(order(source.clone())).await.unwrap();
    assert!(scene.server.state.read(|state| state.vms.contains_key(&deployed[0].vm)));
    scene.deploy(DeployOrder { request: RequestId([2; 16]), ..order(source) }).await.unwrap();
    assert_eq!(*scene.steps.0.lock(), ["evaluating", "building", "committed", "cached", "committed"]);
}

#[tokio::test(start_paused = true)]
async fn missing_role_names_every_vm_and_commits_nothing() {
    let scene = Scene::new();
    let (source, _) = scene.flake(&["blog", "shop", "wiki"]).await;
    let refused =
        scene.deploy(DeployOrder { grants: grants("shop", TenantRole::Deployer), ..order(source) }).await;
    let Err(DeployError::NotDeployer(vms)) = refused else { panic!("{refused:?}") };
    assert_eq!(vms.iter().map(ToString::to_string).collect::<Vec<_>>(), ["blog/blog", "wiki/wiki"]);
    assert_eq!(scene.bench.elsewhere.commands(), []);
}

#[tokio::test]
async fn fetched_input_survives_gc_before_evaluation() {
    let scene = Scene::new();
    let input = fake_store_path("input");
    let source = scene.nix.add_flake("flake", FakeFlake::NoMicrovms);
    scene.nix.add_input(&source, &input);
    let _resolved = scene.resolve(order(source)).await;
    scene.nix.add_path(&input, &[], &[]);
    assert!(!scene.nix.collect_garbage().contains(&input));
}

#[tokio::test]
async fn existing_runners_survive_gc_during_build() {
    let scene = Scene::new();
    let (source, evaluated) = scene.flake(&["new", "there", "gone"]).await;
    let vms: Vec<_> =
        evaluated.iter().map(|vm| validated(&vm.attribute, vm, Definition::minimal(1, 512))).collect();
    let [new, there, gone] = [0, 1, 2].map(|index| vms[index].out.clone());
    scene.nix.add_path(&there, &[], &[]);
    // The third runner existed when the store was queried, and was collected before it got a root.
    let resolved = scene.resolve(order(source)).await;
    let built = resolved.build_runners(DEPLOYMENT, &vms, [new.clone()].into()).await.unwrap();
    assert_eq!(built, [new.clone(), gone.clone()].into());
    scene.nix.collect_garbage();
    assert_eq!(scene.nix.missing(vec![new, there, gone]).await.unwrap(), []);
}

#[tokio::test]
async fn batches_are_built_until_one_is_invalid() {
    let built = Scene::new().built_early(Grants::admin(), &["shop", "blog", "Not_Valid", "wiki"]).await;
    assert_eq!(built, ["shop", "blog"]);
}

#[tokio::test]
async fn vm_of_another_tenant_is_not_built() {
    assert_eq!(
        Scene::new().built_early(grants("shop", TenantRole::Deployer), &["shop", "blog"]).await,
        ["shop"]
    );
}

#[test]
fn every_missing_secret_is_named_once() {
    let spec =
        Definition { secrets: ["key", "token"].map(str::to_owned).into(), ..Definition::minimal(1, 64) };
    let fake = FakeVm::new("web", serde_json::Value::Null).vm;
    let vms = ["shop/web-0", "shop/web-1"].map(|name| validated(name, &fake, spec.clone()));
    let refused = secrets::check(&blixard_core::model::ClusterState::default(), &vms).unwrap_err();
    insta::assert_snapshot!(crate::deploy::to_status(&refused, &crate::Caller::unrestricted()).message(), @"
    2 secrets do not exist
    VM shop/web-0 needs the secret shop/key, which does not exist
    VM shop/web-0 needs the secret shop/token, which does not exist
    ");
}

#[tokio::test(start_paused = true)]
async fn cache_is_bypassed_on_request_and_a_deployment_clears_its_wrong_reuse() {
    let scene = Scene::new();
    let (source, _) = scene.flake(&["shop"]).await;
    let again = |number| DeployOrder { request: RequestId([number; 16]), ..order(source.clone()) };
    scene.deploy(again(1)).await.unwrap();
    scene.deploy(DeployOrder { uses_cache: false, ..again(2) }).await.unwrap();
    for (name, source) in [("shop", again(0).location), ("other", "path:/other".parse().unwrap())] {
        let stale = StaleEvaluation { source, name: name.to_owned(), at: scene.server.clock.wall() };
        scene.bench.elsewhere.append(Command::StaleEvaluation { stale, is_resolved: false });
    }
    scene.deploy(again(3)).await.unwrap();
    let steps = scene.steps.0.lock().join(" ").replace(" committed", "");
    assert_eq!(steps, "evaluating building evaluating cached");
    let left = scene
        .server
        .state
        .read(|state| state.evaluations.stale().map(|stale| stale.name.clone()).collect::<Vec<_>>());
    assert_eq!(left, ["other"]);
}
