//! Refusals, and their advice. It is computed from the table of transitions, so it names no command that the role refuses.

use thiserror::Error;

use crate::{Event, Promotion, Role, Takeover};

/// A command with which an administrator changes the role.
#[derive(Debug)]
pub struct Command {
    /// The event that it causes.
    pub event: Event,
    /// The arguments of `holdfast`.
    pub line: &'static str,
    purpose: &'static str,
}

const fn command(event: Event, line: &'static str, purpose: &'static str) -> Command {
    Command { event, line, purpose }
}

const fn promote(is_forced: bool) -> Event {
    Event::Promote(Promotion { grant: [0; 32], is_forced, new_authority: false })
}

/// All commands, in the order in which they are advised.
pub static COMMANDS: [Command; 9] = [
    command(Event::Follow, "cluster follow", "follow the primary"),
    command(Event::Return, "cluster follow --kit FILE", "follow the new primary"),
    command(promote(false), "cluster promote", "make it the primary"),
    command(promote(true), "cluster promote --force", "make it writable even if another cluster is"),
    command(Event::Detach { new_authority: false }, "cluster promote --no-adopt", "make it writable without its sites"),
    command(Event::Test, "cluster promote --test", "rehearse"),
    command(Event::Demote, "cluster demote", "make it read-only"),
    command(Event::Adopt, "site adopt SITE --kit FILE", "resume its backups"),
    command(Event::Cancel, "job cancel JOB", "make it writable with the files that it has so far"),
];

/// The cluster's role does not accept a command.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}", self.message())]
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

    fn message(&self) -> String {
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
        let advice = self.role.advice().replace("JOB", self.job.as_deref().unwrap_or("JOB"));
        let advice =
            if self.new_authority { advice.replace("--no-adopt", "--no-adopt --new-authority") } else { advice };
        format!("refused, because this cluster {state}: {advice}")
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

    /// Says what an administrator can do next, as the end of a message.
    pub fn advice(&self) -> String {
        let offer = |command: &Command| format!(", or run `holdfast {}` to {}", command.line, command.purpose);
        format!("see `holdfast status`{}", String::from_iter(self.ways_on().into_iter().map(offer)))
    }
}
