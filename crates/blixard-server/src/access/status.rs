//! Statuses and hints for rejected commands that concern the policy or API tokens.

use blixard_api::hint::with_hint;
use blixard_core::access::state::QuotaResource;
use blixard_core::model::rejection::AccessRejection;
use blixard_model::TenantName;
use tonic::Status;

pub(crate) fn rejection(rejection: &AccessRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint: &str| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        AccessRejection::Unsupported => precondition("upgrade every server first"),
        AccessRejection::NotAdmin { .. } | AccessRejection::NotDeployer { .. } => {
            with_hint(Status::permission_denied(text), "run `blixard whoami` to see your roles")
        }
        AccessRejection::QuotaExceeded { tenant, resource, .. } => {
            precondition(&quota_hint(tenant, *resource))
        }
        AccessRejection::NotAllowed { vm, resource } => precondition(&match (vm.tenant(), resource.key()) {
            (tenant, Some("egress")) => format!(
                "narrow `blixard.vm.network.egress`, or ask an admin to raise \
                 `blixard.cluster.tenants.{tenant}.allow.egress`"
            ),
            (tenant, Some(key)) => {
                format!("ask an admin to set `blixard.cluster.tenants.{tenant}.allow.{key}`")
            }
            (tenant, None) => format!("name a VM of the same tenant, as `{tenant}/NAME`"),
        }),
        AccessRejection::UnknownUser { user } => with_hint(
            Status::not_found(text),
            &format!("declare `blixard.cluster.users.{user}` and run `blixard cluster apply`"),
        ),
        AccessRejection::UnknownToken => {
            with_hint(Status::not_found(text), "run `blixard token list` to see the tokens")
        }
        AccessRejection::TokenKnown => Status::already_exists(text),
        AccessRejection::TokenLifetime { .. } | AccessRejection::TokenNote => Status::invalid_argument(text),
        AccessRejection::TokenExpired { user } | AccessRejection::RenewalLimit { user } => {
            precondition(&format!("ask an admin for a new token from `blixard token create {user}`"))
        }
        AccessRejection::RenewalOff { user } => precondition(&format!(
            "ask an admin to set `tokenRenewalLimitMs` in `blixard.cluster` or in `blixard.cluster.users.{user}`"
        )),
        AccessRejection::TooManyTokens => precondition("revoke unused tokens with `blixard token revoke`"),
    }
}

fn quota_hint(tenant: &TenantName, resource: QuotaResource) -> String {
    let causes = match resource {
        QuotaResource::Disk => {
            "kept volumes and snapshots; a restore or `volume copy` keeps the replaced data as a snapshot \
             `before-restore-N`. Check `blixard snapshot list` and `blixard volume list`, and delete data that you no \
             longer need"
        }
        QuotaResource::Vms | QuotaResource::Vcpus | QuotaResource::Memory => {
            "stopped VMs; delete VMs that you no longer need"
        }
    };
    format!(
        "`blixard tenant list` shows the use, which includes {causes}, or ask an admin to raise \
         `blixard.cluster.tenants.{tenant}.quota.{}`",
        resource.key()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_disk_quota_hint_names_snapshots() {
        for resource in QuotaResource::ALL {
            let hint = quota_hint(&"shop".parse().unwrap(), resource);
            assert_eq!(hint.contains("before-restore"), resource == QuotaResource::Disk, "{hint}");
        }
    }
}
