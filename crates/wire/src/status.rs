//! The words in which the CLI and the console summarize status messages.

use types::Health;

use crate::v1;

impl v1::ScheduleStatus {
    /// Returns all that apply of the health, `running` and `paused`. If none does, returns `ok`, or `new` before the
    /// first success.
    #[must_use]
    pub fn states(&self) -> Vec<&str> {
        let states = [
            self.problem.is_some().then_some(self.health.as_str()),
            self.running_job.is_some().then_some("running"),
            self.schedule.as_ref().is_some_and(|schedule| schedule.paused).then_some("paused"),
        ];
        let states: Vec<_> = states.into_iter().flatten().collect();
        let idle = if self.last_success.is_some() { Health::Ok.name() } else { "new" };
        if states.is_empty() { vec![idle] } else { states }
    }
}

impl v1::SiteVerification {
    /// Returns `new`, `ok`, `failed` or `damaged`.
    #[must_use]
    pub fn health(&self) -> &'static str {
        match (self.problems.is_empty(), self.lost_objects, self.verified) {
            (true, _, None) if self.drill.is_none() => "new",
            (true, ..) => "ok",
            (false, 0, _) => "failed",
            (false, ..) => "damaged",
        }
    }
}
