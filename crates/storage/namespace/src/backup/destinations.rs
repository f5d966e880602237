//! The sites of a policy, and the choice among them (docs/protocols/protection-backups.md#independent-copies).
//!
//! A *run* is one snapshot and the jobs that copy it, at most one per site.

use placement::{FailureDomain, SiteConflict, choose_sites};
use types::problem::{Problem, Remedy, Span, Text};
use types::{Job, JobId, JobPhase, Labels, Policy, PolicyId, RecordKind, Site, SnapshotId, Target, TargetId, text};

use super::policy;
use crate::error::{Failure, Result, no_record};
use crate::record;
use crate::schema::tables::{Jobs, Nodes, PolicyJobs, Sites};
use crate::storage::Read;

/// One site of a policy.
#[derive(Clone, Debug)]
pub struct Destination {
    /// The policy's state there.
    pub target: Target,
    /// The site.
    pub site: Site,
}

/// All sites of a policy.
#[derive(Clone, Debug)]
pub struct Destinations {
    /// The policy.
    pub policy: Policy,
    /// The sites, in order of preference.
    pub all: Vec<Destination>,
    /// The labels of the nodes, which hold the original.
    origin: Vec<Labels>,
}

impl Destination {
    fn domain(&self) -> FailureDomain<'_> {
        FailureDomain { organization: &self.site.organization, location: &self.site.location }
    }
}

impl Destinations {
    /// Loads a policy and its sites.
    pub(crate) fn load(rows: &impl Read, id: PolicyId) -> Result<Self, Failure> {
        let policy = policy::existing(rows, id)?;
        let mut all = Vec::new();
        for target in &policy.targets {
            let site = rows.row::<Sites>(&target.site)?.ok_or_else(|| no_record(RecordKind::Site, target.site))?;
            all.push(Destination { target: target.clone(), site });
        }
        let is_constrained = policy.spec.copies.distinct != types::Distinct::default();
        Ok(Self { policy, all, origin: if is_constrained { node_labels(rows)? } else { Vec::new() } })
    }

    /// Chooses among the `usable` sites for the copies that are required besides those at `taken`.
    pub(crate) fn choose(&self, taken: &[&Destination], usable: impl Fn(&Destination) -> bool) -> Vec<&Destination> {
        let candidates: Vec<_> = self.all.iter().filter(|to| to.site.state.kit_exported && usable(to)).collect();
        let domains: Vec<_> = candidates.iter().map(|to| to.domain()).collect();
        let holders: Vec<_> = self.origin().into_iter().chain(taken.iter().map(|to| to.domain())).collect();
        let wanted = self.policy.spec.required_copies().saturating_sub(taken.len());
        let chosen = choose_sites(self.policy.spec.copies.distinct, &holders, &domains, wanted);
        chosen.into_iter().filter_map(|index| candidates.get(index).copied()).collect()
    }

    /// Returns the sites that a run would use if all were idle and working.
    pub fn eligible(&self) -> Vec<&Destination> {
        self.choose(&[], |_| true)
    }

    /// Returns a job that the next run must wait for. It need not wait once any copy has finished, so that a slow site
    /// delays no other.
    pub fn blocking_job(&self) -> Option<JobId> {
        let open: Vec<_> = self.all.iter().filter_map(|to| to.target.open_job).collect();
        let is_busy =
            open.len() >= self.eligible().len() || self.choose(&[], |to| to.target.open_job.is_none()).is_empty();
        open.first().copied().filter(|_| is_busy)
    }

    /// Explains why fewer sites are eligible than the policy requires, if that is so.
    pub fn shortfall(&self) -> Option<Problem> {
        let eligible = self.eligible();
        let required = self.policy.spec.required_copies();
        let others = self.all.iter().filter(|to| eligible.iter().all(|chosen| chosen.site.id != to.site.id));
        let reasons: Vec<_> = others.filter_map(|to| self.objection(to, &eligible)).collect();
        (eligible.len() < required).then(|| {
            let counts = text!("too few eligible sites: {} of {} required", eligible.len(), required);
            Problem::join([vec![counts.into()], reasons].concat(), "; ")
        })
    }

    /// Explains why a site is not eligible besides those `chosen`.
    fn objection(&self, to: &Destination, chosen: &[&Destination]) -> Option<Problem> {
        let name = &to.site.name;
        let distinct = self.policy.spec.copies.distinct;
        if to.site.awaits_adoption() {
            return Some(text!("site {} has not been adopted", Span::site(name)).remedy(Remedy::adopt_own_site(name)));
        }
        let with_cluster =
            to.domain().conflict(distinct, &self.origin()).map(|found| (found, Text::from("the cluster")));
        let with_site = |other: &&Destination| {
            Some((to.domain().conflict(distinct, &[other.domain()])?, text!("site {}", Span::site(&other.site.name))))
        };
        match with_cluster.or_else(|| chosen.iter().find_map(with_site)) {
            Some((SiteConflict::Unlabeled(label), _)) => {
                let is_location = label == "location";
                let remedy =
                    if is_location { Remedy::set_site_location(name) } else { Remedy::set_site_organization(name) };
                Some(text!("site {} has no {}", Span::site(name), Span::value(label)).remedy(remedy))
            }
            Some((SiteConflict::Same(label), other)) => {
                Some(text!("site {} has the same {} as {}", Span::site(name), Span::value(label), other).into())
            }
            None => (!to.site.state.kit_exported).then(|| {
                text!("the recovery kit of site {} is not exported", Span::site(name)).remedy(Remedy::save_kit(name))
            }),
        }
    }

    /// Explains why a run, which consists of `jobs`, made too few copies.
    pub(crate) fn explain_missing_copies(&self, jobs: &[Job]) -> Problem {
        let mut copies = 0_usize;
        let mut reasons = Vec::new();
        for to in &self.all {
            let name = &to.site.name;
            match jobs.iter().find(|job| job.site == to.site.id).map(|job| &job.phase) {
                Some(JobPhase::Failed(reason)) if self.all.len() == 1 => return reason.clone(),
                Some(JobPhase::Failed(reason)) => {
                    reasons.push(reason.clone().context(text!("site {}", Span::site(name))))
                }
                Some(_) => copies += 1,
                None => reasons.push(text!("site {}: busy or not eligible", Span::site(name)).into()),
            }
        }
        let counts = text!("made {} of {} copies", copies, self.policy.spec.required_copies());
        let all = Problem::join([vec![counts.into()], reasons].concat(), "; ");
        // Failures without codes may come from the log of release 0.4.0, which must give the same row as it did then.
        if all.code.is_empty() { Problem::opaque(all.to_string()) } else { all }
    }

    fn origin(&self) -> Vec<FailureDomain<'_>> {
        let nodes = self.origin.iter();
        nodes.map(|node| FailureDomain { organization: &node.organization, location: &node.location }).collect()
    }
}

/// Returns the jobs of a policy's run on `snapshot` and of its later runs, oldest first.
pub fn jobs_since(rows: &impl Read, policy: &Policy, snapshot: SnapshotId) -> Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for &site in &policy.spec.sites {
        let keys = rows.rows_of::<PolicyJobs>(TargetId { policy: policy.id, site });
        for (key, _) in keys.collect::<Result<Vec<_>, _>>()?.into_iter().rev() {
            let Some(job) = rows.row::<Jobs>(&key.job)?.filter(|job| job.run() >= snapshot) else { break };
            jobs.push(job);
        }
    }
    jobs.sort_by_key(|job| job.id);
    Ok(jobs)
}

fn node_labels(rows: &impl Read) -> Result<Vec<Labels>> {
    let mut labels = Vec::new();
    for node in rows.all::<Nodes>() {
        labels.extend(record::get::<Labels>(rows, &node?.0.to_string())?);
    }
    Ok(labels)
}
