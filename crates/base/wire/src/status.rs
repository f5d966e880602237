//! The words in which the CLI and the console summarize status messages.

use types::problem::{Problem, Remedy, Span};
use types::{Health, text};

use crate::v1::principal::Principal;
use crate::v1::survival::Backup;
use crate::{Numbered as _, v1};

impl v1::ScheduleStatus {
    /// Returns the name of the health, such as `ok` or `overdue`.
    pub fn health_name(&self) -> &'static str {
        Health::from_number("health", self.health).map_or("unknown", Health::name)
    }

    /// Returns all that apply of the health, `running` and `paused`. If none does, returns `ok`, or `new` before the
    /// first success.
    pub fn states(&self) -> Vec<&str> {
        let states = [
            self.problem.is_some().then_some(self.health_name()),
            self.running_job.is_some().then_some("running"),
            self.schedule.as_ref().is_some_and(|schedule| schedule.paused).then_some("paused"),
        ];
        let states: Vec<_> = states.into_iter().flatten().collect();
        let idle = if self.last_success.is_some() { Health::Ok.name() } else { "new" };
        if states.is_empty() { vec![idle] } else { states }
    }
}

impl v1::SiteVerification {
    /// Describes what reading does not cover, or not soon.
    pub fn notes(&self) -> Vec<Problem> {
        /// As long as the scrub of local disks takes by default.
        const PASS_DAYS: u64 = 30;
        let Self { site, archived_objects, .. } = self;
        let days = self.pass_duration.map_or(0, crate::whole_seconds).div_ceil(24 * 60 * 60);
        let slow = (days > PASS_DAYS).then(|| {
            text!("Reading all data at {} takes {} days.", Span::site(site), days)
                .remedy(Remedy::verify_more_data(site))
        });
        let archived = (*archived_objects > 0).then(|| {
            text!(
                "Archived objects at {}: {}. They are not read, so the site does not allow 2+1 coding.",
                Span::site(site),
                *archived_objects
            )
            .into()
        });
        let presence = (self.accepts_presence && archived.is_none())
            .then(|| text!("The presence of the objects at {} is accepted for 2+1 coding.", Span::site(site)).into());
        [slow, archived, presence].into_iter().flatten().collect()
    }

    /// Returns `new`, `ok`, `failed` or `damaged`.
    pub fn health(&self) -> &'static str {
        match (self.problems.is_empty(), self.lost_objects, self.verified) {
            (true, _, None) if self.drill.is_none() => "new",
            (true, ..) => "ok",
            (false, 0, _) => "failed",
            (false, ..) => "damaged",
        }
    }
}

impl v1::ClusterStatus {
    /// Returns the status of a member.
    pub fn member(&self, id: u64) -> Option<&v1::NodeStatus> {
        self.nodes.iter().find(|status| status.node.as_ref().is_some_and(|node| node.id == id))
    }

    /// Returns a node's name, or its ID if it is not a member.
    pub fn node_name(&self, id: u64) -> String {
        self.member(id).and_then(|status| status.node.as_ref()).map_or_else(|| id.to_string(), |node| node.name.clone())
    }

    /// Returns the highest format level that all nodes support, or `None` if a node is unreachable.
    pub fn supported_format_level(&self) -> Option<u32> {
        let lowest = self.nodes.iter().map(|node| node.format_level).min();
        lowest.filter(|_| self.nodes.iter().all(|node| node.reachable))
    }

    /// Returns `healthy`, `degraded` or `unavailable`.
    pub fn health_name(&self) -> &'static str {
        match self.health() {
            v1::ClusterHealth::Healthy => "healthy",
            v1::ClusterHealth::Degraded => "degraded",
            v1::ClusterHealth::Unavailable | v1::ClusterHealth::Unspecified => "unavailable",
        }
    }
}

impl v1::ClusterStatus {
    /// Returns whether a node reports that its volume with this UUID has failed.
    pub fn has_failed(&self, node: u64, volume: &str) -> bool {
        self.member(node).is_some_and(|node| node.failed_volumes.iter().any(|failed| failed.volume == volume))
    }

    /// Says in sentences what the cluster survives. There are none if that is unknown.
    pub fn survival_sentences(&self) -> Vec<String> {
        const ALONE: &str =
            "If a data disk fails, only RAID or more nodes protect what was written since the last backup.";
        let Some(survival) = &self.survival else { return Vec::new() };
        survival.sentences().into_iter().chain((self.nodes.len() == 1).then(|| ALONE.to_owned())).collect()
    }
}

impl v1::Survival {
    /// Says in sentences which losses the data survives, where the metadata has copies, and whether single parity has its backup.
    fn sentences(&self) -> Vec<String> {
        let backup = match self.single_parity_backup() {
            Backup::Unspecified => None,
            Backup::Unchecked => Some("The backup of the files with a single parity shard has not been checked yet."),
            Backup::Verified => Some("The current files with a single parity shard have a verified backup."),
            Backup::Missing => Some("Some data with a single parity shard has no verified backup."),
            Backup::Waived => Some("Some data with a single parity shard may have no backup: its pool requires none."),
        };
        [self.losses(), self.copies()].into_iter().chain(backup.map(str::to_owned)).collect()
    }

    fn copies(&self) -> String {
        let Some(lag) = self.metadata_copy_lag else { return "No disk has a current copy of the metadata.".to_owned() };
        let disks = types::plural(self.metadata_copies.into(), "disk");
        format!("The metadata has a copy on {disks}, at most {} s behind.", lag.seconds + i64::from(lag.nanos > 0))
    }

    /// Returns `unchecked`, `verified`, `missing` or `waived`; `None` if no block has a single parity shard.
    pub fn backup_name(&self) -> Option<String> {
        let backup = Some(self.single_parity_backup()).filter(|backup| *backup != Backup::Unspecified)?;
        Some(backup.as_str_name().trim_start_matches("BACKUP_").to_ascii_lowercase())
    }

    fn losses(&self) -> String {
        let nodes = match self.nodes {
            None => return "Some data cannot be read.".to_owned(),
            Some(0) => return "Some data may not survive the loss of a single node or disk.".to_owned(),
            Some(nodes) => types::plural(nodes.into(), "node"),
        };
        let locations = match self.locations {
            None => "; not all locations are known".to_owned(),
            Some(0) => ", but not of a location".to_owned(),
            Some(locations) => format!(", or of {}", types::plural(locations.into(), "location")),
        };
        format!("The data survives the loss of {nodes}{locations}.")
    }
}

impl v1::NodeStatus {
    /// Returns `up`, `unreachable`, `down` or `out`.
    pub fn health_name(&self) -> &'static str {
        match self.health() {
            v1::NodeHealth::Out => "out",
            v1::NodeHealth::Down => "down",
            // Its peers have not agreed that it is down, or there is no leader to record that.
            _ if !self.reachable => "unreachable",
            _ => "up",
        }
    }
}

impl v1::UserRole {
    /// Returns the name of the role, such as `admin`.
    pub fn name(self) -> &'static str {
        types::UserRole::from_number("role", self.into()).map_or("unknown", types::UserRole::name)
    }
}

impl v1::ShareState {
    /// Returns the name of the state, such as `active`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("SHARE_STATE_").to_ascii_lowercase()
    }
}

impl v1::AuditRecord {
    /// Returns the UID of the principal, if that is a local user of a node.
    pub fn uid(&self) -> Option<u32> {
        if let Some(Principal::User(uid)) = self.principal.as_ref()?.principal { Some(uid) } else { None }
    }

    /// Describes who acted, such as `admin ada`. `user_name` resolves a UID, and `node_name` the ID of a node.
    pub fn principal_name(
        &self,
        user_name: impl FnOnce(u32) -> String,
        node_name: impl FnOnce(u64) -> String,
    ) -> String {
        let name = match self.principal.as_ref().and_then(|principal| principal.principal.as_ref()) {
            Some(Principal::Admin(name)) => format!("admin {name}"),
            Some(Principal::Operator(name)) => format!("operator {name}"),
            Some(Principal::Viewer(name)) => format!("viewer {name}"),
            Some(Principal::Client(name)) => format!("client {name}"),
            Some(Principal::User(uid)) => format!("user {}", user_name(*uid)),
            Some(Principal::Token(fingerprint)) => format!("token {fingerprint}"),
            Some(Principal::Node(node)) => format!("node {}", node_name(*node)),
            Some(Principal::Anonymous(_)) => "anonymous".to_owned(),
            None => "-".to_owned(),
        };
        if self.address.is_empty() { name } else { format!("{name} from {}", self.address) }
    }

    /// Returns a suffix such as ` (3 times)` if the record stands for several events.
    pub fn repetitions(&self) -> String {
        if self.count > 1 { format!(" ({} times)", self.count) } else { String::new() }
    }
}
