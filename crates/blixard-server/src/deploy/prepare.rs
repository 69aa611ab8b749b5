//! Prepares a flake's deployment before it is proposed to the Raft log: evaluates, validates, builds, lists closures
//! and adds GC roots.

use std::collections::BTreeSet;

use blixard_core::deploy::older_commit::commit_of;
use blixard_core::deploy::partition::keep_former_default;
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::deploy::{dry_run, features, replicas};
use blixard_core::model::command::{CacheEvaluation, DeployRollout, TakeOver};
use blixard_core::model::{ClusterState, NamedFlake};
use blixard_core::ports::nix::NixStore;
use blixard_core::store::gc_roots::{build_root, upload_root};
use blixard_proto::hint::with_hint;
use blixard_proto::v1::deploy_event::{self, Building, Event};
use blixard_types::spec::Share;
use blixard_types::{DeploymentId, StorePath, UploadId};
use futures_util::FutureExt as _;
use tokio::sync::mpsc;
use tonic::Status;

use super::define::{Defined, define};
use super::early_build::{Batches, EarlyBuild};
use super::eval_cache::{self, Recalled, lookup};
use super::evaluate::evaluate;
use super::trace::Stage;
use super::{DeployOrder, Events, access, emit, older_commit, secrets, sink, size};
use crate::roots::{BuildsInFlight, UploadGuard};
use crate::{Builder, Server, status};

/// VM definitions that are ready to propose, and the evaluation cache entry to store for them.
pub(super) struct Prepared {
    pub(super) defined: Defined,
    /// The names of the flake's `nixosConfigurations`, if known. See [`Recalled::configurations`].
    pub(super) configurations: Option<Vec<String>>,
    pub(super) memory: Option<CacheEvaluation>,
}

pub(super) async fn prepare(
    server: &Server,
    deployment: DeploymentId,
    order: &mut DeployOrder,
    events: &Events,
) -> Result<Prepared, Status> {
    let builder = builder(server)?;
    let store = builder.store.as_ref();
    let mut first = true;
    loop {
        let stage = Stage::begin(order, "evaluate");
        let (batches, evaluated) = mpsc::unbounded_channel();
        let early = EarlyBuild { server, store, caller: order.caller.clone(), deployment, events };
        let early = early.run(evaluated).boxed().shared();
        let found = tokio::select! {
            biased;
            found = admitted(server, builder, order, first, Some(batches), events) => found,
            never = early.clone().then(|_| std::future::pending()) => never,
        };
        let (Recalled { vms, missing, configurations, .. }, memory) = stage.end(found)?;
        server.state_store.read(|state| check_machine(state, order, &vms))?;
        if first {
            older_commit::warn(server, order, &vms, events).await;
        }
        let stage = Stage::begin(order, "build");
        let building = async {
            // The current early build may take long, and the existing runners must survive it.
            if !missing.is_empty() && early.clone().now_or_never().is_none() {
                reserve_roots(store, deployment, &vms).await?;
            }
            let mut built = early.await?;
            built.extend(build(store, deployment, &vms, &missing - &built, events).await?);
            Ok(built)
        };
        match stage.end(building.await) {
            Ok(built) => {
                let defined = define(server, builder, deployment, vms, &built).await?;
                return Ok(Prepared { defined, configurations, memory });
            }
            Err(_) if first && lost_a_derivation(store, &vms).await => {
                tracing::info!("derivations were garbage-collected before the build; evaluating again");
                first = false;
            }
            Err(failed) => return Err(failed),
        }
    }
}

/// Adds a garbage collector root for each locked flake input, including the inputs that are not fetched yet. The roots
/// are removed when the guard is dropped.
pub(super) async fn root_inputs(
    server: &Server,
    in_flight: &BuildsInFlight,
    order: &DeployOrder,
) -> Result<Option<UploadGuard>, Status> {
    let builder = builder(server)?;
    let paths = builder.evaluator.input_paths(&order.source);
    if paths.is_empty() {
        return Ok(None);
    }
    let id = UploadId(server.entropy.id());
    let guard = in_flight.begin_upload(id);
    let roots = paths.into_iter().map(|path| (upload_root(id, &path), path)).collect();
    builder.store.reserve_roots(roots).await.map_err(|error| status::root(&error))?;
    Ok(Some(guard))
}

/// Whether garbage collection has removed a derivation that a VM still needs to build. Derivations have no GC root
/// between evaluation and build, because their names are not known in advance.
async fn lost_a_derivation(store: &dyn NixStore, vms: &[ValidatedVm]) -> bool {
    let paths = vms.iter().flat_map(|vm| [vm.out.clone(), vm.drv.clone()]).collect();
    // If the store query fails, report the original build error.
    let missing: BTreeSet<StorePath> = store.missing(paths).await.into_iter().flatten().collect();
    vms.iter().any(|vm| missing.contains(&vm.out) && missing.contains(&vm.drv))
}

pub(crate) fn builder(server: &Server) -> Result<&Builder, Status> {
    server.builder.as_ref().ok_or_else(|| {
        with_hint(
            Status::failed_precondition("this node is not a builder"),
            "run the command on a node with the `builder` role",
        )
    })
}

/// Returns the deployment's VMs from the evaluation cache or by evaluating the flake, and checks that the policy permits
/// them and that they fit into one Raft log entry. Groups are expanded into their replicas. Records the
/// flake's name and rollout settings in `order`. Builds nothing.
pub(super) async fn admitted(
    server: &Server,
    builder: &Builder,
    order: &mut DeployOrder,
    is_first_attempt: bool,
    batches: Option<Batches>,
    events: &Events,
) -> Result<(Recalled, Option<CacheEvaluation>), Status> {
    let key = eval_cache::key(builder, order);
    let (mut found, mut memory) = match lookup(server, builder, key, &order.effect)
        .await
        .map_err(|error| status::nix_command(&error))?
    {
        Some(recalled) => {
            emit(events, Event::Recalled(deploy_event::Recalled {})).await;
            (recalled, None)
        }
        None => evaluate(builder, order, key, batches, events).await?,
    };
    order.named = found.name.clone().map(|name| NamedFlake { name, commit: commit_of(&order.source) });
    let commit = order.source.rev.clone().or_else(|| order.source.git.as_ref()?.dirty_rev.clone());
    let settings = replicas::settings(&found.vms);
    order.rollout = DeployRollout { settings, on_failure: found.on_failure, commit };
    // This comes before the expansion, which a small flake could otherwise use to allocate millions of VMs.
    size::check_count(replicas::count(&found.vms))?;
    found.vms = replicas::expand(found.vms);
    if is_first_attempt {
        access::audit(server, order, &found);
    }
    // This comes before the other checks, whose errors describe the tenant's VMs and secrets.
    access::check(server, order, &found).await?;
    if server.state_store.read(|state| keep_former_default(state, &mut found.vms)) {
        // Do not cache this evaluation. A cache entry refers to the deployed VM specs, and those now differ from the
        // evaluated ones.
        memory = None;
    }
    let check_features =
        |state: &ClusterState| features::check(state, &found.vms, order.named.as_ref(), &order.rollout);
    server.state_store.read(check_features).map_err(|error| status::upgrade(&error))?;
    crate::service::task::check_schedules(&found.vms, server.clock.wall())?;
    check_order(server, &order.rollout, &found.vms).await?;
    secrets::check(server, &found.vms).await?;
    server.state_store.read(|state| check_shares(state, &found.vms))?;
    size::check(order, &found.vms, server.state_store.read(|state| state.machine_version))?;
    Ok((found, memory))
}

/// Rejects a cycle or an unknown name in `update.after`, before the main build. `apply` checks this again.
async fn check_order(server: &Server, rollout: &DeployRollout, vms: &[ValidatedVm]) -> Result<(), Status> {
    let defined = vms.iter().map(|one| (&one.vm, &one.spec)).collect();
    let check = |state: &ClusterState| state.check_order(&defined, &rollout.settings);
    if server.state_store.read(check).is_ok() {
        return Ok(());
    }
    // The named VM may just have been deployed through another server.
    server.linearize().await?;
    server.state_store.read(check).map_err(|rejection| status::rejection(&rejection))
}

/// Rejects a share of the flake's own files, for which the VM would wait indefinitely.
fn check_shares(state: &ClusterState, vms: &[ValidatedVm]) -> Result<(), Status> {
    let unlisted = vms.iter().find_map(|one| Some((&one.vm, state.unlisted_store_share(&one.spec)?)));
    let Some((vm, Share { tag, source, .. })) = unlisted else { return Ok(()) };
    let text = format!(
        "VM {vm}: no host shares {source}, the source of the share {tag}: it is inside the Nix store"
    );
    let hint = "put the files into the guest with `environment.etc`, pass secrets with `blixard secret set`, or share a \
                directory that is in `host.shared_directories`";
    Err(with_hint(Status::invalid_argument(text), hint))
}

/// Rejects VMs that were last deployed from the same local flake path on another node, where it may be a different
/// flake. The caller can override this to take the VMs over.
pub(super) fn check_machine(
    state: &ClusterState,
    order: &DeployOrder,
    vms: &[ValidatedVm],
) -> Result<(), Status> {
    if order.take_over == TakeOver::Allow {
        return Ok(());
    }
    let checked = dry_run::check_machine(state, order.flake(), order.by, vms);
    checked.map_err(|rejection| status::rejection(&rejection))
}

async fn reserve_roots(
    store: &dyn NixStore,
    deployment: DeploymentId,
    vms: &[ValidatedVm],
) -> Result<(), Status> {
    let roots = vms.iter().map(|vm| (build_root(deployment, &vm.vm), vm.out.clone())).collect();
    store.reserve_roots(roots).await.map_err(|error| status::root(&error))
}

/// Builds the missing runners (the packages that start the VMs) and returns their paths. Adds GC roots for all runners
/// first, because a build may take hours and garbage collection would remove the existing ones.
pub(super) async fn build(
    store: &dyn NixStore,
    deployment: DeploymentId,
    vms: &[ValidatedVm],
    mut missing: BTreeSet<StorePath>,
    events: &Events,
) -> Result<BTreeSet<StorePath>, Status> {
    if missing.is_empty() {
        return Ok(missing);
    }
    reserve_roots(store, deployment, vms).await?;
    // Check again which VM packages are missing, because some may have been garbage-collected before their GC roots
    // were added.
    let outs = vms.iter().map(|vm| vm.out.clone()).collect();
    missing.extend(store.missing(outs).await.map_err(|error| status::nix_command(&error))?);
    emit(events, Event::Building(Building { done: 0, expected: missing.len() as u64 })).await;
    let mut drvs: Vec<_> =
        vms.iter().filter(|vm| missing.contains(&vm.out)).map(|vm| vm.drv.clone()).collect();
    // The replicas of a group are adjacent, and have one derivation.
    drvs.dedup();
    store.build(drvs, sink(events)).await.map_err(|error| status::build(&error))?;
    Ok(missing)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_core::model::signature::NodeKey;
    use blixard_core::ports::nix::{EvaluatedVm, FlakeEvaluator as _, Selection};
    use blixard_core::ports::signer::Signer;
    use blixard_fakes::nix::{FakeFlake, FakeNix, FakeVm, fake_store_path};
    use blixard_proto::v1::DeployEvent;
    use blixard_types::spec::Rollout;
    use blixard_types::{RequestId, Spec};

    use super::*;
    use crate::deploy::{Effect, Unlisted, run};
    use crate::leader::leases::tests::bench::Bench;

    struct UnusedSigner;

    impl Signer for UnusedSigner {
        fn key(&self) -> NodeKey {
            NodeKey([0; 32])
        }

        fn sign(&self, _: &[u8]) -> [u8; 64] {
            [0; 64]
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fetched_input_survives_gc_before_evaluation() {
        let (bench, nix, input) = (Bench::elected(None), Arc::new(FakeNix::new()), fake_store_path("input"));
        let source = nix.add_flake("flake", FakeFlake::NoMicrovms);
        nix.add_input(&source, &input);
        let signer = Arc::new(UnusedSigner);
        let builder = Builder { spool: nix.clone(), evaluator: nix.clone(), store: nix.clone(), signer };
        let server = Server { builder: Some(builder), ..bench.server.clone() };
        let order = DeployOrder {
            request: RequestId([1; 16]),
            by: None,
            caller: crate::gate::Caller::unrestricted(),
            id: "path:/infra".parse().unwrap(),
            source,
            selection: Selection::All,
            named: None,
            take_over: TakeOver::Refuse,
            effect: Effect::DryRun,
            unlisted: Unlisted::Keep,
            show_trace: false,
            rollout: DeployRollout::default(),
        };
        // A full event queue pauses the deployment just before it evaluates the flake.
        let (events, _receiver) = mpsc::channel(1);
        events.try_send(DeployEvent::default()).unwrap();
        let builds = BuildsInFlight::default();
        let mut deployment = Box::pin(run(&server, &builds, order, &events));
        assert!(deployment.as_mut().now_or_never().is_none());
        assert_eq!(nix.evaluations(), 0);

        nix.add_path(&input, &[], &[]);
        assert!(!nix.collect_garbage().contains(&input));
    }

    #[tokio::test]
    async fn existing_runners_survive_gc_during_build() {
        let nix = FakeNix::new();
        let fakes = ["new", "there", "gone"].map(|name| FakeVm::new(name, serde_json::Value::Null));
        let source = nix.add_flake("flake", FakeFlake::Vms(fakes.to_vec()));
        nix.evaluate(source, Selection::All, Arc::new(|_| ())).await.unwrap();
        let [new, there, gone] = fakes.map(|fake| fake.vm);
        nix.add_path(&there.out, &[], &[]);
        let admitted = |vm: &EvaluatedVm| ValidatedVm {
            vm: format!("default/{}", vm.attribute).parse().unwrap(),
            drv: vm.drv.clone(),
            out: vm.out.clone(),
            system: vm.system.clone(),
            spec: Spec::minimal(1, 512),
            rollout: Rollout::default(),
        };
        let vms = [&new, &there, &gone].map(admitted);
        let (events, _heard) = mpsc::channel(64);
        // The third runner existed when the store was queried, and was collected before it got a root.
        let missing = BTreeSet::from([new.out.clone()]);
        let built = build(&nix, DeploymentId([1; 16]), &vms, missing, &events).await.unwrap();
        assert_eq!(built, BTreeSet::from([new.out.clone(), gone.out.clone()]));
        nix.collect_garbage();
        assert!(nix.missing(vec![new.out, there.out, gone.out]).await.unwrap().is_empty());
    }
}
