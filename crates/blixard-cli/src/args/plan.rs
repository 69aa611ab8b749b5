//! Arguments of `blixard plan` and `blixard vm diff`.

use clap::Args;

use super::DeployArgs;
use super::vm::VmArg;
use crate::flake::FlakeReference;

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
    /// Plan to delete VMs that were removed from this flake.
    #[arg(long)]
    prune: bool,
    /// Print build logs.
    #[arg(short = 'L', long)]
    print_build_logs: bool,
    /// Use FLAKEREF for the input INPUT, without changing flake.lock. May be repeated.
    #[arg(long, num_args = 2, value_names = ["INPUT", "FLAKEREF"])]
    override_input: Vec<String>,
    /// Print the stack trace if the evaluation fails.
    #[arg(long)]
    show_trace: bool,
}

impl From<PlanArgs> for DeployArgs {
    fn from(args: PlanArgs) -> Self {
        let PlanArgs { flakes, take_over, prune, print_build_logs, override_input, show_trace } = args;
        Self {
            flakes,
            take_over,
            prune,
            print_build_logs,
            override_input,
            show_trace,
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

#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// The old generation. Defaults to the one that the current generation replaced.
    #[arg(value_name = "A")]
    pub(crate) from: Option<u64>,
    /// The new generation. Defaults to the current generation.
    #[arg(value_name = "B")]
    pub(crate) to: Option<u64>,
}
