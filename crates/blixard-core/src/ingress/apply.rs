//! Applies the routes of a deployment, the ingress's policy, and the commands for certificates.

pub(crate) mod routes;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::DOMAINS_MAX;
use blixard_model::{Domain, SecretId, Sha256Hash, VmId};

use super::state::{
    CHAIN_MAX_BYTES, CertificateSupply, IngressChange, IngressPolicy, Issued, OrderFailure, Origin,
};
use crate::apply::ApplyContext;
use crate::model::command::{Deploy, IngressCommand, Outcome};
use crate::model::rejection::{IngressRejection as Refused, Rejection};
use crate::model::{ClusterState, EventKind, Feature};
use crate::rollout::rules::workloads_of;

impl ClusterState {
    pub(crate) fn change_ingress(
        &mut self,
        command: &IngressCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(Feature::Ingress) {
            return Err(Refused::Unsupported.into());
        }
        match command {
            IngressCommand::Begin { name, attempt, thumbprint } => {
                self.begin_order(name, *attempt, *thumbprint, context)?;
            }
            IngressCommand::End { name, attempt, result } => {
                self.end_order(name, *attempt, result, context)?;
            }
            IngressCommand::Renew { domain } => self.request_renewal(domain, context)?,
        }
        Ok(context.changed())
    }

    fn begin_order(
        &mut self,
        name: &Domain,
        attempt: u64,
        thumbprint: Option<Sha256Hash>,
        context: ApplyContext,
    ) -> Result<(), Refused> {
        let last = self.ingress.certificates.get(name).map_or(0, |record| record.attempt);
        let source = self.ingress.wanted().get(name).copied();
        let due = source.and_then(|source| self.certificate_due(name, source, context.at));
        if attempt != last + 1 || due.is_none_or(|due| context.at < due) {
            return Err(Refused::Outdated { name: name.clone() });
        }
        self.drop_unused_certificates(context);
        self.ingress.certificates.entry(name.clone()).or_default().begin(context.at);
        if thumbprint.is_some() && thumbprint != self.ingress.thumbprint {
            (self.ingress.thumbprint, self.ingress.revision) = (thumbprint, context.revision);
        }
        Ok(())
    }

    fn end_order(
        &mut self,
        name: &Domain,
        attempt: u64,
        result: &Result<Issued, OrderFailure>,
        context: ApplyContext,
    ) -> Result<(), Refused> {
        // After a rotation, the key of a finished order may no longer be kept.
        let is_usable = match result.as_ref().map(|issued| &issued.origin) {
            Ok(Origin::Acme { chain, key, .. }) => {
                chain.len() <= CHAIN_MAX_BYTES && Some(*key) == self.secrets.key
            }
            Ok(Origin::Secret { .. }) | Err(_) => true,
        };
        let record = self.ingress.certificates.get_mut(name);
        let record = record.filter(|record| record.attempt == attempt && is_usable);
        let record = record.ok_or_else(|| Refused::Outdated { name: name.clone() })?;
        record.ended = attempt;
        let change = match result {
            Ok(issued) => {
                record.succeed(issued.clone(), context.at);
                self.ingress.revision = context.revision;
                Some(IngressChange::CertificateIssued { name: name.clone() })
            }
            Err(failure) => {
                // Repeated failures would push other events out.
                let is_first = record.error.is_none();
                record.fail(failure, context.at);
                let reason = if is_first { record.error.clone() } else { None };
                reason.map(|reason| IngressChange::CertificateFailed { name: name.clone(), reason })
            }
        };
        let uses = |domain| self.ingress.policy.source_of(domain).is_some_and(|(used, _)| used == name);
        let workload = self.ingress.sites().find(|site| uses(site.domain)).map(|site| site.workload.clone());
        if let Some((workload, change)) = workload.zip(change) {
            self.note_ingress(&workload, change, context);
        }
        Ok(())
    }

    fn request_renewal(&mut self, domain: &Domain, context: ApplyContext) -> Result<(), Rejection> {
        let site = self.ingress.sites().find(|site| site.domain == domain);
        let site = site.ok_or_else(|| Refused::UnknownDomain { domain: domain.clone() })?;
        let Some((name, CertificateSupply::Http(_) | CertificateSupply::Dns(..))) =
            self.ingress.policy.source_of(domain)
        else {
            return Err(Refused::NotOrdered { domain: domain.clone() }.into());
        };
        // A declared certificate may serve other tenants too.
        if name == domain {
            self.check_deployer([site.workload], context.by)?;
        } else {
            self.check_admin(context.by)?;
        }
        let name = name.clone();
        let present = self.present(context.at);
        let record = self.ingress.certificates.entry(name.clone()).or_default();
        if context.at < record.earliest_request(present) {
            let minutes = record.earliest_request(present).since(context.at).div_ceil(60_000);
            return Err(Refused::RateLimited { name, minutes }.into());
        }
        record.is_requested = true;
        record.retry();
        Ok(())
    }

    /// A domain that returns must not cost another order, so a certificate stays until it expires, while there is room.
    fn drop_unused_certificates(&mut self, context: ApplyContext) {
        let present = self.present(context.at);
        let ingress = &mut self.ingress;
        let served = ingress.sites().filter_map(|site| Some(ingress.served(site.domain)?.0));
        let used: BTreeSet<Domain> = served.chain(ingress.wanted().into_keys()).cloned().collect();
        let mut room = DOMAINS_MAX;
        ingress.certificates.retain(|name, record| {
            let end =
                record.issued.as_ref().map_or(record.earliest_attempt(present), |issued| issued.not_after);
            used.contains(name)
                || context.at < end && room.checked_sub(1).inspect(|left| room = *left).is_some()
        });
    }

    /// Stores the routes of a deployment whose VMs exist.
    pub(crate) fn set_routes(&mut self, deploy: &Deploy, context: ApplyContext) {
        let after = self.routes_after(deploy.vms.iter().map(|definition| &definition.vm), &deploy.rollout);
        let earlier = self.has(Feature::SettingsHistory).then(|| self.ingress.clone());
        self.ingress.contested = after.find_contested(&self.ingress);
        let guarded_paths = std::mem::replace(&mut self.ingress.guarded_paths, after.guarded_paths);
        let before = std::mem::replace(&mut self.ingress.routes, after.routes);
        let http = std::mem::replace(&mut self.ingress.http, after.http);
        let workloads: BTreeSet<&VmId> = before.keys().chain(deploy.rollout.routes.keys()).collect();
        for workload in workloads {
            if before.get(workload) != self.ingress.routes.get(workload)
                || guarded_paths.get(workload) != self.ingress.guarded_paths.get(workload)
                || http.get(workload) != self.ingress.http.get(workload)
            {
                self.ingress.revision = context.revision;
                self.note_ingress(workload, IngressChange::RoutesSet, context);
            }
        }
        if let Some(earlier) = earlier {
            let vms = deploy.vms.iter().map(|definition| &definition.vm);
            let deployed: BTreeSet<_> = workloads_of(vms, &deploy.rollout.settings).into_values().collect();
            let with_settings = |workload| (workload, deploy.rollout.settings_of(workload));
            let settings: BTreeMap<_, _> = deployed.into_iter().map(with_settings).collect();
            self.begin_routes(&earlier, &settings, context);
        }
    }

    /// Passes each contested domain on once its next workload serves, or its current one no longer runs.
    pub(crate) fn settle_domains(&mut self, context: ApplyContext) {
        for (domain, current) in self.ingress.contested.clone() {
            let claims = self
                .ingress
                .claims()
                .filter(|site| domain.strip_prefix(site.domain.as_str()) == Some(site.path));
            let workloads: Vec<&VmId> = claims.map(|site| site.workload).collect();
            let serves = |workload| self.vms_of_workload(workload).any(|(id, vm)| self.serves(id, vm));
            let has_history = self.has(Feature::SettingsHistory);
            let is_gone = !workloads.contains(&&current)
                || self.vms_of_workload(&current).all(|(id, vm)| {
                    !vm.wanted()
                        || has_history && self.predecessors(id).any(|(_, handover)| handover.is_reverted())
                        || has_history
                            && vm.failure().is_some()
                            && !vm.has_been_healthy()
                            && self.has_gone_back(id)
                });
            // The canary of a renamed group must not get all requests.
            let is_rolling = |workload| {
                let mut steps = self.vms_of_workload(workload).filter_map(|(id, _)| self.open_step(id));
                steps.any(|step| step.renamed.is_some() && !step.is_finished()) && serves(&current)
            };
            let is_next = |workload| {
                serves(workload)
                    && (is_gone
                        || self.is_workload_outgoing(&current)
                            && !self.is_workload_outgoing(workload)
                            && !is_rolling(workload))
            };
            let next = workloads.iter().copied().find(|workload| is_next(*workload));
            let fallback = if workloads.contains(&&current) { None } else { workloads.first().copied() };
            let next = next.or(fallback).cloned();
            let is_decided = workloads.len() <= 1;
            if let Some(workload) = next {
                self.ingress.revision = context.revision;
                self.note_ingress(&workload, IngressChange::RoutesSet, context);
                let is_undone =
                    has_history && self.holds_domains(&current) && !self.is_workload_outgoing(&current);
                let before = is_undone.then(|| self.ingress.clone());
                self.ingress.contested.insert(domain.clone(), workload);
                if let Some(before) = before {
                    self.keep_passed_guards(&before);
                }
            }
            if is_decided {
                self.ingress.contested.remove(&domain);
            }
        }
    }

    /// Removes the routes of a workload whose last VM has just been removed.
    pub(crate) fn forget_routes(&mut self, workload: &VmId, context: ApplyContext) {
        if self.vms_of_workload(workload).next().is_some() {
            self.unsettled.insert(workload.clone());
            return;
        }
        let ingress = &mut self.ingress;
        if ingress.routes.remove(workload).is_some() | ingress.aliases.remove(workload).is_some() {
            ingress.revision = context.revision;
        }
        ingress.http.remove(workload);
        ingress.guarded_paths.remove(workload);
        ingress.routed.remove(workload);
        ingress.waiting.remove(workload);
        ingress.kept.remove(workload);
        ingress.further_guards.remove(workload);
    }

    pub(crate) fn set_ingress_policy(&mut self, policy: &IngressPolicy, context: ApplyContext) {
        let ingress = &mut self.ingress;
        if ingress.policy == *policy {
            return;
        }
        for (name, record) in &mut ingress.certificates {
            if ingress.policy.authority_of(name) != policy.authority_of(name) {
                record.limited_until = None;
            }
            if ingress.policy.source_of(name) != policy.source_of(name) {
                record.retry();
            }
        }
        (ingress.policy, ingress.revision) = (policy.clone(), context.revision);
    }

    /// Retries the certificates that depend on a secret that has just changed.
    pub(crate) fn retry_certificates(&mut self, secret: &SecretId) {
        for (name, _) in self.ingress.policy.secrets().filter(|(_, used)| *used == secret) {
            if let Some(record) = self.ingress.certificates.get_mut(name) {
                record.retry();
            }
        }
    }

    pub(crate) fn note_ingress(&mut self, workload: &VmId, change: IngressChange, context: ApplyContext) {
        let vm = self.vms_of_workload(workload).next().map_or(workload, |(id, _)| id).clone();
        self.note(context, EventKind::Ingress { vm, change });
    }
}
