//! Statuses and hints for failed deployments.

use blixard_api::hint::with_hint;
use blixard_api::reason::{Reason, with_reason};
use blixard_core::access::state::TenantRole;
use blixard_core::deploy::validate::ValidationError;
use blixard_model::chain;
use tonic::{Code, Status};

use crate::deploy::DeployError;
use crate::gate::Caller;
use crate::status::{self, SPLIT_HINT, listed};

/// The hint for a missing role depends on the roles that `caller` has.
pub(crate) fn to_status(error: &DeployError, caller: &Caller) -> Status {
    let text = chain(error);
    let hinted = |code, hint: &str| with_hint(Status::new(code, &text), hint);
    match error {
        DeployError::NotABuilder => status::not_a_builder(),
        DeployError::NotUploaded { .. } => {
            hinted(Code::FailedPrecondition, "run `blixard deploy` again to upload the missing path")
        }
        DeployError::ClusterKey(cause) => Status::new(cause.code(), text),
        DeployError::SourceHash { .. } => Status::failed_precondition(text),
        DeployError::Lock(_) => hinted(
            Code::InvalidArgument,
            "run `nix flake lock` in a checkout, and commit flake.nix and flake.lock",
        ),
        DeployError::NoVms => with_reason(
            hinted(
                Code::InvalidArgument,
                "define at least one `microvms.<name>` output (the README has an example); to remove the last VM, run \
             `blixard vm delete`",
            ),
            Reason::NoVms,
        ),
        DeployError::Invalid(problems) => {
            hinted(Code::InvalidArgument, problems.first().map_or("", ValidationError::hint))
        }
        DeployError::TooLarge { .. } | DeployError::TooManyVms(_) => {
            hinted(Code::ResourceExhausted, SPLIT_HINT)
        }
        DeployError::NotDeployer(vms) => {
            let denied = vms.iter().find_map(|vm| caller.require(vm.tenant(), TenantRole::Deployer).err());
            let denied = denied.unwrap_or_else(|| Status::permission_denied(text));
            let text =
                format!("{}; the refused VMs are: {}", denied.message(), listed(vms.iter()).join(", "));
            status::reworded(&denied, text)
        }
        DeployError::Schedule(..) => hinted(
            Code::InvalidArgument,
            r#"a valid schedule is `{ cron = "0 3 * * *"; timeZone = "Europe/Berlin"; }`"#,
        ),
        DeployError::MissingSecrets(missing) => with_hint(
            Status::failed_precondition(format!("{text}\n{}", listed(missing.iter()).join("\n"))),
            "run `blixard secret set SECRET < FILE` for each; if another VM has one in `generatedSecrets`, deploy that VM too",
        ),
        DeployError::StoreShare { .. } => hinted(
            Code::InvalidArgument,
            "put the files into the guest with `environment.etc`, pass secrets with `blixard secret set`, or share a \
             directory that is in `host.shared_directories`",
        ),
        DeployError::OtherHostsGuest(_) => hinted(
            Code::FailedPrecondition,
            "rename one of them in `microvm.vms`; if it is the same guest, pass `--take-over`, and it keeps its volumes",
        ),
        DeployError::OlderCommit(_) => hinted(
            Code::FailedPrecondition,
            "nothing was deployed; run `git pull`, or pass `--allow-older` to go back to this commit",
        ),
        DeployError::StartsEmpty(_) => hinted(
            Code::FailedPrecondition,
            "nothing was deployed; to start without that data, pass `--start-empty`",
        ),
        DeployError::UncheckedHost { .. } => hinted(
            Code::Unavailable,
            "deploy again when the host responds, or set the secret with `blixard secret set`",
        ),
        DeployError::UncoveredShare(share) => hinted(
            Code::InvalidArgument,
            &format!(
                "set `state = true` on the share, or list it in `stateShares`; if something else backs it up, set `backup.omitShares = [ {:?} ]`; a VM without `backup` can also set `autoBackup = false`",
                share.tag
            ),
        ),
        DeployError::Runner { .. } => hinted(
            Code::InvalidArgument,
            "a runner must be a derivation that provides bin/microvm-run, like the runners of microvm.nix",
        ),
        DeployError::StalePlan(_) => hinted(
            Code::FailedPrecondition,
            "nothing was deployed; run `blixard plan` again, and pass the same arguments to `blixard deploy`",
        ),
        DeployError::RehearsesRename(_) => {
            hinted(Code::FailedPrecondition, "deploy the rename alone, and then rehearse the other changes")
        }
        DeployError::RequestReused => Status::already_exists(text),
        DeployError::Root(error) if error.cause.kind() == std::io::ErrorKind::NotFound => hinted(
            Code::Unavailable,
            "garbage collection may have just removed the path; deploy again to rebuild it",
        ),
        DeployError::Root(error) => status::root(error),
        DeployError::Evaluate(error) => super::status::evaluate(error),
        DeployError::Build(error) => super::status::build(error),
        DeployError::Closure(error) => status::closure(error),
        DeployError::Nix(error) => status::nix_command(error),
        DeployError::Rejected(rejection) => status::rejection(rejection),
        DeployError::Unsupported(error) => status::upgrade(error),
        DeployError::Propose(failure) => status::propose(failure),
        DeployError::Linearize(error) => status::linearize(error),
        DeployError::Internal(_) => Status::internal(text),
    }
}

#[cfg(test)]
mod tests {
    use blixard_api::hint::hint_of;

    use super::*;
    use crate::tests::grants;

    #[test]
    fn refusal_names_every_vm_in_a_wrong_tenant() {
        let caller = Caller::unaudited(None, grants("shop", TenantRole::Deployer));
        let vms = ["api", "blog/db"].map(|name| name.parse().unwrap());
        let denied = to_status(&DeployError::NotDeployer(vms.into()), &caller);
        assert!(denied.message().ends_with("the refused VMs are: default/api, blog/db"), "{denied}");
        assert!(hint_of(&denied).unwrap().contains("blixard.vm.tenant"));
    }
}
