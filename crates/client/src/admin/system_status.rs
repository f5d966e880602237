//! What needs an administrator's attention. `holdfast status` and the console both decide it here.

use wire::v1;

/// The answers of the status methods.
#[derive(Clone, Debug, Default)]
pub struct SystemStatus {
    /// The cluster. The other fields are empty unless it is ready, because without a leader the requests would only time
    /// out.
    pub cluster: v1::ClusterStatus,
    /// Policies, snapshot schedules and unprotected changes.
    pub schedules: v1::ScheduleStatusResponse,
    /// The verification of each site.
    pub sites: Vec<v1::SiteVerification>,
    /// The jobs that have not ended, or have problems.
    pub jobs: Vec<v1::Job>,
    /// Tiering.
    pub tiering: v1::TieringStatus,
}

/// Something that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alert {
    /// What is affected and how, such as `policy nightly (overdue)`.
    pub subject: String,
    /// The causes, one sentence each.
    pub reasons: Vec<String>,
}

impl SystemStatus {
    /// Returns everything that needs attention. The system is healthy if there is nothing.
    pub fn alerts(&self) -> Vec<Alert> {
        let mut alerts = Vec::new();
        let mut raise = |subject: String, reasons: &[String]| alerts.push(Alert { subject, reasons: reasons.to_vec() });
        if self.cluster.health() != v1::ClusterHealth::Healthy {
            raise(format!("cluster ({})", self.cluster.health_name()), &self.cluster.reasons);
        }
        let v1::ScheduleStatusResponse { policies, snapshot_schedules, exposures } = &self.schedules;
        for (kind, statuses) in [("policy", policies), ("snapshot schedule", snapshot_schedules)] {
            for status in statuses.iter().filter(|status| status.problem.is_some()) {
                raise(format!("{kind} {} ({})", status.name, status.health_name()), status.problem.as_slice());
            }
        }
        for v1::Exposure { policy, site, problem, .. } in exposures.iter().filter(|of| of.problem.is_some()) {
            raise(format!("protection of policy {policy} at site {site}"), problem.as_slice());
        }
        for site in self.sites.iter().filter(|site| !site.problems.is_empty()) {
            raise(format!("site {} ({})", site.site, site.health()), &site.problems);
        }
        for job in self.jobs.iter().filter(|job| !job.problems.is_empty()) {
            raise(format!("job {} ({})", job.name, job.state_name()), &job.problems);
        }
        for (subject, problem) in &self.tiering.problems {
            raise(format!("tiering of {subject}"), std::slice::from_ref(problem));
        }
        alerts
    }
}
