//! `blixard plan`, `deploy --plan` and `deploy --dry-run`.

use std::io::Write as _;

use blixard_api::v1::deploy_event::Planned;
use blixard_api::v1::{ApplyPlanRequest, DeployEvent, DeployRequest, Fate, PlannedVm};
use blixard_api::view::{Label as _, one_line};
use blixard_model::alike::{self, Alike};
use clap::Args;
use serde::Serialize;
use tonic::{Status, Streaming};

use super::{CacheArgs, DeployArgs};
use crate::error::Result;
use crate::flake::FlakeReference;
use crate::output::repeats::{VmLine, condense_equal};
use crate::output::{Format, json};
use crate::resources::diff::Changes;
use crate::rollout::unlisted::Unlisted;
use crate::session::Session;

const PLAN_HELP: &str = "\
Examples:
  blixard plan          all VMs of the flake in this directory
  blixard plan .#web    only the VM `web`
  blixard plan --prune  also plan to delete VMs removed from the flake";

#[derive(Debug, Args)]
#[command(after_help = PLAN_HELP)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct PlanArgs {
    /// Flake reference, optionally with a VM, as for `blixard deploy`.
    #[arg(value_name = "FLAKEREF", env = "BLIXARD_FLAKE", hide_env_values = true, default_value = ".")]
    flakes: Vec<FlakeReference>,
    /// Plan to take over VMs that were deployed from another flake.
    #[arg(long)]
    take_over: bool,
    /// Plan to deploy a commit that is older than the deployed one.
    #[arg(long)]
    allow_older: bool,
    /// Plan to start new volumes empty although their data may exist.
    #[arg(long)]
    start_empty: bool,
    /// Plan to delete VMs that were removed from this flake.
    #[arg(long)]
    prune: bool,
    /// Plan to restart the VMs that have `update.strategy = "switch"`.
    #[arg(long)]
    restart: bool,
    /// Print build logs.
    #[arg(short = 'L', long)]
    print_build_logs: bool,
    /// Use FLAKEREF for the input INPUT, without changing flake.lock. May be repeated.
    #[arg(long, num_args = 2, value_names = ["INPUT", "FLAKEREF"])]
    override_input: Vec<String>,
    /// Print the stack trace if the evaluation fails.
    #[arg(long)]
    show_trace: bool,
    #[command(flatten)]
    cache: CacheArgs,
}

impl From<PlanArgs> for DeployArgs {
    fn from(args: PlanArgs) -> Self {
        Self {
            flakes: args.flakes,
            take_over: args.take_over,
            allow_older: args.allow_older,
            start_empty: args.start_empty,
            prune: args.prune,
            restart: args.restart,
            print_build_logs: args.print_build_logs,
            override_input: args.override_input,
            show_trace: args.show_trace,
            cache: args.cache,
            plan_only: true,
            ..Self::default()
        }
    }
}

pub(super) fn plan_id(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid
        .then(|| text.to_ascii_lowercase())
        .ok_or("expected the 16 hexadecimal digits that `blixard plan` prints")
}

#[derive(Debug, Serialize)]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
struct Plan {
    /// The ID for `deploy --plan`. A dry run has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<String>,
    vms: Vec<Vm>,
    /// VMs that were removed from the flake.
    unlisted: Vec<Unlisted>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
struct Vm {
    vm: String,
    /// How the deployment would change the VM: added, changed, unchanged.
    change: &'static str,
    /// The current target generation; null for a new VM.
    generation_before: Option<u64>,
    generation: u64,
    /// Whether the VM's runner package would be built.
    builds: bool,
    /// What would happen to the VM: stays, switches, restarts, starts, waits, stopped, done.
    action: &'static str,
    node: Option<String>,
    /// Why the VM would be pending.
    detail: Option<String>,
    /// The VM's position in the rollout, from 1; null if it has none.
    wave: Option<u32>,
    canary: bool,
    #[serde(flatten)]
    changes: Changes,
    /// What the VM loses, and why its new generation would not be rolled back if it failed.
    warnings: Vec<String>,
}

/// Starts the call that the flags select.
pub(super) async fn start(
    session: &Session<'_>,
    request: DeployRequest,
    args: &DeployArgs,
) -> Result<Streaming<DeployEvent>, Status> {
    let mut client = session.deploy();
    if request.restart {
        session.require_supported_cluster().await?;
    }
    let response = match args.plan.clone() {
        Some(plan_id) => client.apply_plan(ApplyPlanRequest { deploy: Some(request), plan_id }).await,
        None if args.plan_only => client.plan(request).await,
        None if args.rehearse => client.rehearse(request).await,
        None => client.deploy(request).await,
    };
    Ok(response?.into_inner())
}

pub(super) fn write(session: &mut Session<'_>, planned: Planned, unlisted: Vec<Unlisted>) -> Result {
    let mut vms: Vec<Vm> = planned.vms.into_iter().map(Vm::from).collect();
    let plan = json::some(planned.id);
    if session.format == Format::Json {
        return json::write(session.out, &Plan { plan, vms, unlisted });
    }
    vms.sort_by_key(|vm| vm.wave);
    let apply = plan.as_deref().map(one_line).map(|id| {
        format!("to apply exactly this plan, run `blixard deploy --plan {id}` with the same arguments")
    });
    let groups = alike::group(vms.iter().collect(), session.out.wide, |vm| vm.key());
    let removed = unlisted.iter().map(|vm| VmLine { vm: &vm.vm, node: "", text: vm.line() });
    let removed = condense_equal(removed.collect(), session.out.wide);
    let lines = groups.iter().flat_map(group_lines).chain(removed);
    lines.chain(apply).try_for_each(|line| Ok(writeln!(session.out, "{line}")?))
}

impl From<PlannedVm> for Vm {
    fn from(vm: PlannedVm) -> Self {
        let action = match vm.fate() {
            Fate::Stays if vm.switches => "switches",
            Fate::Stays => "stays",
            Fate::Restarts => "restarts",
            Fate::Placed => "starts",
            Fate::Waits => "waits",
            Fate::Stopped => "stopped",
            Fate::Done => "done",
            Fate::Unspecified => "unknown",
        };
        Self {
            change: vm.change().label(),
            generation_before: vm.generation_before,
            generation: vm.generation,
            builds: vm.builds,
            action,
            node: json::some(vm.node),
            detail: json::some(vm.detail),
            wave: (vm.wave > 0).then_some(vm.wave),
            canary: vm.canary,
            changes: Changes::new(vm.spec_changes, vm.closure),
            warnings: vm.warnings,
            vm: vm.vm,
        }
    }
}

fn group_lines(group: &Alike<&Vm>) -> Vec<String> {
    let last_wave = group.others.iter().filter_map(|vm| vm.wave).max();
    let waves = match last_wave {
        Some(wave) if last_wave != group.first.wave => format!(" (up to wave {wave})"),
        _ => String::new(),
    };
    let others = group.others_text(|vm| &vm.vm).map(|others| format!("  {}{waves}", one_line(&others)));
    group.first.lines().into_iter().chain(others).collect()
}

impl Vm {
    /// Equal for the VMs that differ only in their names, nodes and waves.
    fn key(&self) -> String {
        let Self {
            vm, change, generation_before, generation, builds, action, detail, canary, warnings, ..
        } = self;
        let texts: Vec<_> = detail.iter().chain(warnings).map(|text| text.replace(vm, "*")).collect();
        let changes = self.changes.lines();
        format!("{:?}", (change, generation_before, generation, builds, action, canary, texts, changes))
    }

    fn lines(&self) -> Vec<String> {
        let warnings = self.warnings.iter().map(|warning| format!("  warning: {}", one_line(warning)));
        std::iter::once(self.line()).chain(self.changes.lines()).chain(warnings).collect()
    }

    fn line(&self) -> String {
        let generation = match self.generation_before.filter(|before| *before != self.generation) {
            Some(before) => format!("generation {before} -> {}", self.generation),
            None => format!("generation {}", self.generation),
        };
        let build = if self.builds { ", to be built" } else { "" };
        let on = self.node.as_ref().map_or_default(|node| format!(" on {node}"));
        let wave = self.wave.map_or_default(|wave| format!(", wave {wave}"));
        let canary = if self.canary { " (canary)" } else { "" };
        let reason = self.detail.as_ref().map_or_default(|detail| format!(": {}", one_line(detail)));
        format!(
            "{}: {}, {generation}{build}, {}{on}{wave}{canary}{reason}",
            self.vm, self.change, self.action
        )
    }
}
