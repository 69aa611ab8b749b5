//! Makes the routes follow the generations: delays new paths, restores earlier routes, and keeps their guards.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::path_set::is_below;
use blixard_model::{Settings, Sha256Hash, VmId};

use crate::apply::ApplyContext;
use crate::ingress::state::{Cover, Exposure, Ingress, IngressChange, Site, store};
use crate::model::ClusterState;

impl Ingress {
    /// Whether another site of the tenant would get a site's requests.
    fn has_fallback(&self, site: &Site<'_>) -> bool {
        let wildcard = site.domain.wildcard();
        let is_alone = !self.claims().any(|other| other.domain == site.domain && other.path != site.path);
        self.claims().any(|other| {
            let is_wider = if other.domain == site.domain {
                other.path != site.path
            } else {
                is_alone && *other.domain == wildcard
            };
            is_wider && is_below(site.path, other.path)
        })
    }

    /// Lets the workload that served each location in `before` keep it, if several claim it now.
    pub(crate) fn find_contested(&self, before: &Self) -> BTreeMap<String, VmId> {
        let served: BTreeMap<_, _> = before.sites().map(|site| (site.location(), site.workload)).collect();
        let mut seen = BTreeSet::new();
        let twice = self.claims().filter(|site| !seen.insert((site.domain, site.path)));
        let holder = |site: &Site<'_>| served.get(&site.location()).copied().unwrap_or(site.workload).clone();
        twice.map(|site| (site.location(), holder(&site))).collect()
    }

    fn set_routed(&mut self, workload: &VmId, digest: Option<Sha256Hash>) {
        self.routed.remove(workload);
        self.routed.extend(digest.map(|digest| (workload.clone(), digest)));
    }
}

impl ClusterState {
    /// Completes the routes that a deployment has just stored. `before` has the earlier ones.
    pub(crate) fn begin_routes(
        &mut self,
        before: &Ingress,
        deployed: &BTreeMap<&VmId, Settings>,
        context: ApplyContext,
    ) {
        let mut intended = self.ingress.clone();
        let served: BTreeSet<_> = before.sites().map(|site| (site.location(), site.workload)).collect();
        for (&workload, settings) in deployed {
            self.ingress.set_routed(workload, settings.digest());
            self.add_aliases(workload, settings.data.renamed_from.clone(), context);
            let ingress = &self.ingress;
            let new =
                ingress.claims_of(workload).filter(|site| !served.contains(&(site.location(), workload)));
            let (contested, free): (Vec<_>, Vec<_>) = new.partition(|site| ingress.rival(site).is_some());
            intended.contested.extend(contested.iter().map(|site| (site.location(), workload.clone())));
            intended.waiting.remove(workload);
            let waiting = free.iter().filter(|site| ingress.has_fallback(site)).map(Site::location).collect();
            store(&mut self.ingress.waiting, workload, waiting);
            self.unsettled.insert(workload.clone());
        }
        // A new guard applies at once, also to the VM that a successor has yet to replace.
        intended.further_guards.clear();
        let mut exposures = intended.exposures(&self.ingress, Cover::AnyGuard);
        for Exposure { from, location, .. } in
            exposures.extract_if(.., |exposure| !intended.contested.contains_key(&exposure.location))
        {
            let mut waiting = self.ingress.waiting.remove(&from).unwrap_or_default();
            waiting.remove(&location);
            store(&mut self.ingress.waiting, &from, waiting);
        }
        self.keep_guards(exposures);
        if self.ingress.waiting != before.waiting {
            self.ingress.revision = context.revision;
        }
    }

    pub(crate) fn settle_routes(&mut self, workloads: &BTreeSet<VmId>, context: ApplyContext) {
        let changed = workloads.iter().filter_map(|workload| {
            let generation = self.leading_generation(workload)?;
            (generation.settings.as_ref() != self.ingress.routed.get(workload))
                .then(|| (workload, self.settings_of(generation).clone()))
        });
        let changed: BTreeMap<_, _> = changed.collect();
        if !changed.is_empty() {
            self.restore_routes(&changed, context);
            self.settle_domains(context);
        }
        for workload in workloads {
            self.settle_waiting(workload, context);
            let guards = self.further_guards(workload);
            if store(&mut self.ingress.further_guards, workload, guards) {
                self.ingress.revision = context.revision;
            }
        }
    }

    /// A deployment stores its routes itself, so these workloads are going back.
    fn restore_routes(&mut self, changed: &BTreeMap<&VmId, Settings>, context: ApplyContext) {
        let before = self.ingress.clone();
        for workload in changed.keys() {
            self.ingress.set_routes(workload, &Settings::default());
            self.ingress.waiting.remove(*workload);
        }
        for (&workload, settings) in changed {
            let available = self.without_taken_sites(workload, settings, &before);
            self.ingress.set_routes(workload, &available);
            self.ingress.set_routed(workload, settings.digest());
            self.add_aliases(workload, settings.data.renamed_from.clone(), context);
            if before.routes.get(workload) != self.ingress.routes.get(workload)
                || before.http.get(workload) != self.ingress.http.get(workload)
            {
                self.note_ingress(workload, IngressChange::RoutesSet, context);
            }
        }
        self.ingress.contested = self.ingress.find_contested(&before);
        for workload in changed.keys() {
            let is_rolled_back = self
                .vms_of_workload(workload)
                .filter_map(|(id, _)| self.latest_step(id))
                .any(|(_, record, step)| record.kind.is_rollback() && step.renamed.is_none());
            if is_rolled_back {
                self.win_contested(workload, context);
            }
        }
        let mut exposures = before.exposures(&self.ingress, Cover::AnyGuard);
        exposures.retain(|exposure| exposure.from != exposure.to || changed.contains_key(&exposure.to));
        self.keep_guards(exposures);
        self.ingress.revision = context.revision;
    }

    fn without_taken_sites(&self, workload: &VmId, settings: &Settings, before: &Ingress) -> Settings {
        let held: BTreeSet<_> = before.claims_of(workload).map(|site| site.location()).collect();
        let mut available = settings.clone();
        let wanted = Ingress::of(workload, settings);
        let (taken, free): (Vec<_>, Vec<_>) =
            wanted.claims().partition(|site| !held.contains(&site.location()) && !self.may_reclaim(site));
        // A port serves each of its paths on each of its domains, so it loses either the path or the domain.
        for site in taken {
            let has_other_path =
                free.iter().any(|other| other.port == site.port && other.domain == site.domain);
            if let Some(http) = available.data.http.get_mut(site.port) {
                http.redirect_from.retain(|domain| domain != site.domain);
                if has_other_path && http.paths.iter().any(|path| path.trimmed() != site.path) {
                    http.paths.retain(|path| path.trimmed() != site.path);
                    continue;
                }
            }
            let Some(route) = available.rollout.routes.get_mut(site.port) else { continue };
            route.domains.retain(|domain| domain != site.domain);
            if let (None, Some(http)) = (route.host_name(), available.data.http.get_mut(site.port)) {
                http.redirect_from.clear();
            }
        }
        available
    }

    /// Serves a workload's new paths once it is healthy, and takes them back if a revert has stopped it.
    fn settle_waiting(&mut self, workload: &VmId, context: ApplyContext) {
        let ingress = &self.ingress;
        if !ingress.routes.contains_key(workload) {
            return;
        }
        let is_ready = || {
            self.vms_of_workload(workload).any(|(id, vm)| {
                self.serves(id, vm)
                    && vm
                        .target_generation()
                        .is_some_and(|target| target.settings.as_ref() == ingress.routed.get(workload))
            })
        };
        if ingress.waiting.contains_key(workload) && is_ready() {
            self.ingress.waiting.remove(workload);
        } else if self
            .vms_of_workload(workload)
            .all(|(id, vm)| vm.rollout.held && self.has_gone_back(id) && !self.is_outgoing(id))
        {
            let is_free = |site: &Site<'_>| {
                !ingress.is_waiting(site) && !ingress.contested.contains_key(&site.location())
            };
            // An added VM keeps its domains. Those that a rename has added belong to an update that was undone.
            let is_undone_rename = self.vms_of_workload(workload).any(|(id, _)| {
                self.predecessors(id)
                    .any(|(_, handover)| handover.heir.as_ref() == Some(id) && handover.is_reverted())
            });
            let returned: Vec<_> = ingress
                .claims_of(workload)
                .filter(|site| is_free(site) && (is_undone_rename || ingress.has_fallback(site)))
                .map(|site| site.location())
                .collect();
            if returned.is_empty() {
                return;
            }
            let before = ingress.clone();
            self.ingress.waiting.entry(workload.clone()).or_default().extend(returned);
            self.keep_passed_guards(&before);
        } else {
            return;
        }
        self.ingress.revision = context.revision;
        self.note_ingress(workload, IngressChange::RoutesSet, context);
    }

    /// Gives a workload the locations that it shares with others.
    pub(crate) fn win_contested(&mut self, workload: &VmId, context: ApplyContext) {
        let lost = self.ingress.claims_of(workload).filter(|site| self.ingress.rival(site).is_some());
        for location in lost.map(|site| site.location()).collect::<Vec<_>>() {
            self.ingress.contested.insert(location, workload.clone());
            self.ingress.revision = context.revision;
        }
    }

    /// Keeps the guards of the URLs that have passed to another workload since `before`.
    pub(crate) fn keep_passed_guards(&mut self, before: &Ingress) {
        let mut exposures = before.exposures(&self.ingress, Cover::AnyGuard);
        exposures.retain(|exposure| exposure.from != exposure.to);
        self.keep_guards(exposures);
    }

    /// A URL that has a kept guard gets no second one, whose sign-in may never have worked.
    pub(crate) fn keep_guards(&mut self, exposures: Vec<Exposure>) {
        let earlier = self.ingress.kept.clone();
        for Exposure { to, guard, .. } in exposures {
            if let Some(rest) = guard.without(earlier.get(&to).map_or_default(Vec::as_slice), Cover::AnyGuard)
            {
                rest.add_to(self.ingress.kept.entry(to.clone()).or_default());
                self.unsettled.insert(to);
            }
        }
    }
}
