//! Finds the flake that `blixard rollback` acts on, among those with recorded deployments.

use std::collections::BTreeSet;
use std::path::Path;

use blixard_api::v1::{DeploymentKind, DeploymentRecord, ListDeploymentsRequest};
use blixard_api::view::{flake_of, one_line};

use super::RollbackArgs;
use crate::error::{ErrorKind, Failure, Result};
use crate::flake::{is_source_of, local_tree};
use crate::session::{Session, call};

pub(super) struct Chosen {
    /// The flake's newest record.
    pub(super) latest: DeploymentRecord,
    /// False if the flake was chosen only because there is no other.
    pub(super) is_meant: bool,
}

/// `None` if no flake has a record, which the server explains.
pub(super) async fn choose(session: &Session<'_>, args: &RollbackArgs) -> Result<Option<Chosen>> {
    let mut records =
        session.deployments().list(call(ListDeploymentsRequest::default())).await?.into_inner().deployments;
    records
        .retain(|record| !matches!(record.kind(), DeploymentKind::Secret | DeploymentKind::SecretRollback));
    let Some(newest) = records.first() else { return Ok(None) };
    let reference = args.flake.as_ref().unwrap_or(&args.own_flake);
    let directory = Path::new(reference).canonicalize().ok();
    let directory =
        directory.iter().flat_map(|path| path.ancestors()).find(|path| path.join("flake.nix").exists());
    let named = |name: &str| latest_named(&records, name, reference);
    let mut found = args.flake.as_deref().filter(|name| !name.is_empty()).map_or(Ok(None), named)?;
    if found.is_none() && records.iter().any(|record| !record.flake_name.is_empty()) {
        let own_name = directory.and_then(|path| session.nix.flake_name(path.to_str()?));
        found = own_name.as_deref().map_or(Ok(None), named)?;
    }
    // A directory may have held flakes of other names, as the checkout of a CI runner has.
    let may_be_here = |record: &&DeploymentRecord| directory.is_none() || record.flake_name.is_empty();
    let found = found.or_else(|| {
        records.iter().find(|record| is_source_of(reference, &record.source)).filter(may_be_here)
    });
    if let Some(latest) = found {
        return Ok(Some(Chosen { latest: latest.clone(), is_meant: true }));
    }
    let mut seen = BTreeSet::new();
    let flakes: Vec<_> =
        records.iter().map(flake_of).filter(|flake| seen.insert(*flake)).map(one_line).collect();
    // The directory may be a clone of a remote flake, but it is not another directory.
    let may_be_meant = directory.is_none() || (may_be_here(&newest) && local_tree(&newest.source).is_none());
    if args.flake.is_none() && flakes.len() == 1 && may_be_meant {
        return Ok(Some(Chosen { latest: newest.clone(), is_meant: false }));
    }
    let failure = match (&args.flake, directory) {
        (Some(flake), _) => {
            Failure::new(ErrorKind::NotFound, format!("no deployment of {} is recorded", one_line(flake)))
        }
        (None, Some(directory)) => {
            Failure::refused(format!("no deployment of the flake in {} is recorded", directory.display()))
        }
        (None, None) => {
            Failure::refused("several flakes have deployments, and the current directory is none of them")
        }
    };
    Err(failure.hint(format!("run `blixard rollback FLAKE` with one of these: {}", flakes.join(", "))))
}

/// The newest record with this name. Tenants may use one name for different flakes, and `reference` must then tell them apart.
fn latest_named<'a>(
    records: &'a [DeploymentRecord],
    name: &str,
    reference: &str,
) -> Result<Option<&'a DeploymentRecord>> {
    let mut named = records.iter().filter(|record| record.flake_name == name);
    let is_same = |first: &DeploymentRecord, other: &DeploymentRecord| {
        first.source == other.source || first.tenants.iter().any(|tenant| other.tenants.contains(tenant))
    };
    if let Some(referenced) = named.clone().find(|record| is_source_of(reference, &record.source)) {
        return Ok(named.find(|record| is_same(referenced, record)));
    }
    let Some(newest) = named.clone().next() else { return Ok(None) };
    let Some(other) = named.find(|record| !is_same(newest, record)) else { return Ok(Some(newest)) };
    let failure = Failure::refused(format!("the flakes of several tenants have the name {}", one_line(name)));
    Err(failure.hint(format!(
        "run `blixard rollback FLAKE` with its location, such as {} or {}",
        one_line(&newest.source),
        one_line(&other.source)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_tells_the_flakes_of_two_tenants_apart() {
        let record = |number, source: &str, tenant: &str| DeploymentRecord {
            number,
            source: source.to_owned(),
            flake_name: "infra".to_owned(),
            tenants: vec![tenant.to_owned()],
            ..DeploymentRecord::default()
        };
        let records = [
            record(3, "github:o/blog", "blog"),
            record(2, "github:o/fork", "shop"),
            record(1, "github:o/shop", "shop"),
        ];
        let latest =
            |reference| latest_named(&records, "infra", reference).ok().flatten().map(|record| record.number);
        assert_eq!(["github:o/shop", "github:o/blog", "infra"].map(latest), [Some(2), Some(3), None]);
    }
}
