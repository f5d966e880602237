//! Refusals, and their advice. It is computed from the table of transitions, so it names no command that the role refuses.

use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::text;

use crate::{Event, Promotion, Role, Takeover};

/// A command with which an administrator changes the role.
#[derive(Debug)]
pub struct Command {
    /// The event that it causes.
    pub event: Event,
    /// The remedy that runs it, given the name of the job that has the role.
    pub remedy: fn(&str) -> Remedy,
}

const fn command(event: Event, remedy: fn(&str) -> Remedy) -> Command {
    Command { event, remedy }
}

const fn promote(is_forced: bool) -> Event {
    Event::Promote(Promotion { grant: [0; 32], is_forced, new_authority: false })
}

/// All commands, in the order in which they are advised.
pub static COMMANDS: [Command; 9] = [
    command(Event::Follow, |_| Remedy::resume_following()),
    command(Event::Return, |_| Remedy::follow_primary()),
    command(promote(false), |_| Remedy::promote_here()),
    command(promote(true), |_| Remedy::promote_anyway()),
    command(Event::Detach { new_authority: false }, |_| Remedy::promote_without_sites()),
    command(Event::Test, |_| Remedy::start_standby_test()),
    command(Event::Demote, |_| Remedy::demote_cluster()),
    command(Event::Adopt, |_| Remedy::adopt_other_sites()),
    command(Event::Cancel, |job| Remedy::keep_partial_standby(job)),
];

/// The cluster's role does not accept a command.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}", self.explain())]
pub struct Refusal {
    /// The role, which stays as it is.
    pub role: Role,
    /// The name of the standby's job, if it is known.
    pub job: Option<String>,
    /// Whether the command had `--new-authority`. The advice must then not trust the primary either.
    pub new_authority: bool,
}

impl Refusal {
    /// Creates a refusal that names no job.
    pub const fn of(role: Role) -> Self {
        Self { role, job: None, new_authority: false }
    }

    /// Returns the refusal with the commands that the role accepts instead.
    pub fn explain(&self) -> Problem {
        let state = match &self.role {
            Role::Primary => "is not a standby, but the primary already",
            Role::Detached => "has been promoted without adopting its sites",
            Role::Demoting | Role::Demoted => "has been demoted",
            Role::Superseded(Takeover { site, owner }) => {
                &format!("is not the primary since cluster {owner} has taken over site {site:?}")
            }
            Role::Copying | Role::Returning => "is a standby that has yet to reach a complete recovery point",
            Role::Following => "is a standby, and not the primary",
            Role::Promoting(_) | Role::Detaching { .. } => "is still being promoted",
            Role::StartingTest | Role::Testing => "is a standby under test",
            Role::EndingTest { .. } => "is still ending a test",
        };
        let job = self.job.as_deref().unwrap_or("JOB");
        let distrust = |remedy: Remedy| {
            let must_distrust = self.new_authority && remedy == Remedy::promote_without_sites();
            if must_distrust { Remedy::promote_apart() } else { remedy }
        };
        let ways_on = self.role.ways_on().into_iter().map(|command| distrust((command.remedy)(job)));
        text!("refused, because this cluster {}", Span::value(state))
            .remedy(Remedy::show_status())
            .with_remedies(ways_on)
    }
}

impl Role {
    /// Returns the commands to advise: the first one for each other role in which the cluster can settle from here.
    pub fn ways_on(&self) -> Vec<&'static Command> {
        let mut reached = vec![self.settled()];
        let mut commands = Vec::new();
        // A primary needs no way on, and only a superseded cluster knows that there is another one to follow.
        let is_useful = |command: &&Command| {
            *self != Self::Primary && (command.event != Event::Return || matches!(self, Self::Superseded(_)))
        };
        for command in COMMANDS.iter().filter(is_useful) {
            let end = self.after(&command.event).map(|next| next.settled());
            if let Some(end) = end.ok().filter(|end| !reached.contains(end)) {
                reached.push(end);
                commands.push(command);
            }
        }
        commands
    }
}
