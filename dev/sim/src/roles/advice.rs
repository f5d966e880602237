//! No state is a dead end: an administrator who does only what the messages advise gets a cluster that works.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::{Cluster, Role};
use super::commands::{ADOPT, FOLLOW, PROMOTE, RECOVER, kind};
use super::{EVERYTHING, History};
use crate::Failure;

/// How often the administrator tries all advice before giving up. The pauses between the rounds double from a second.
const ROUNDS: u32 = 6;
/// The options of advised commands that are passed on. The others name files, which [`History::complete`] adds.
const OPTIONS: [&str; 3] = ["--force", "--no-adopt", "--new-authority"];
const CANCEL: &str = "job cancel";

/// What the administrator wants of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Writable,
    /// It is writable, and backs up to all sites.
    Protected,
}

/// Returns the changes of role that `message` advises. `refused` is the command that has printed it, if any.
fn advised(message: &str, refused: Option<&str>, sites: &[&str]) -> Vec<String> {
    let mut commands = Vec::new();
    for line in message.split('`').filter_map(|quoted| quoted.strip_prefix("holdfast ")) {
        let verb = [PROMOTE, FOLLOW, RECOVER].into_iter().find(|verb| line.starts_with(verb));
        if let Some(verb) = verb.filter(|_| !line.contains("--test") && !line.contains("--dry-run")) {
            let options = line.split(' ').filter(|word| OPTIONS.contains(word));
            commands.push([verb].into_iter().chain(options).collect::<Vec<_>>().join(" "));
        } else if line.starts_with(ADOPT) {
            let named = sites.iter().find(|site| line.contains(**site));
            commands.extend(named.map_or(sites, std::slice::from_ref).iter().map(|site| format!("{ADOPT} {site}")));
        } else if line.starts_with(CANCEL) {
            commands.push(line.to_owned());
        }
    }
    let options = OPTIONS.iter().filter(|option| message.contains(&format!("pass {option}")));
    commands.extend(options.filter_map(|option| Some(format!("{} {option}", refused?))));
    commands
}

/// A search through the advice. Each round tries each command once in each role.
#[derive(Default)]
struct Search {
    tried: BTreeSet<(Role, String)>,
    round: u32,
}

/// What the administrator does next.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Run(String),
    Wait(Duration),
    GiveUp,
}

impl Search {
    fn next(&mut self, role: Role, advice: &[String]) -> Next {
        // A cancellation gives up the files, so the job first gets some time.
        let mut usable = advice.iter().filter(|line| self.round > 2 || !line.starts_with(CANCEL));
        if let Some(line) = usable.find(|line| self.tried.insert((role, (*line).clone()))) {
            return Next::Run(line.clone());
        }
        self.tried.clear();
        self.round += 1;
        if self.round == ROUNDS { Next::GiveUp } else { Next::Wait(Duration::from_secs(1 << (self.round - 1))) }
    }
}

impl History {
    /// Follows the advice of `status` and of each refusal until the cluster has reached the goal, or has been given up as advised.
    pub(super) fn follow_advice(&mut self, cluster: &Cluster, goal: Goal) -> Result<(), Failure> {
        let mut search = Search::default();
        let mut of_refusals = Vec::new();
        loop {
            let status = cluster.status()?;
            let role = status.role();
            let mut messages = status.messages();
            let is_given_up = role == Role::New && !cluster.has_served.get();
            if (role.is_in_service() || is_given_up) && cluster.is_writable()? {
                if goal == Goal::Writable || is_given_up {
                    return Ok(());
                }
                let Some(problem) = self.try_to_protect(cluster)? else { return Ok(()) };
                messages += &problem;
            }
            let mut advice = [of_refusals.clone(), advised(&messages, None, self.sites)].concat();
            let first = self.seed.below(advice.len() as u64) as usize;
            advice.rotate_left(first);
            match search.next(role, &advice) {
                Next::Run(line) => {
                    self.count(format!("advice to {role:?}: {}", kind(&line)));
                    let output = self.perform(cluster, role, &line, None)?;
                    let new = advised(&output.stderr, Some(&line), self.sites);
                    of_refusals = if output.code == Some(0) { Vec::new() } else { [new, of_refusals].concat() };
                }
                Next::Wait(time) => self.world.advance(time),
                Next::GiveUp => {
                    let message = format!("cluster {} stays {role:?}, and not {goal:?}: {messages}", cluster.number);
                    return Err(Failure::new("dead end", message));
                }
            }
        }
    }

    /// Backs up all files of the cluster. Returns what that has printed, unless it has reached all sites.
    fn try_to_protect(&mut self, cluster: &Cluster) -> Result<Option<String>, Failure> {
        let files = cluster.files()?;
        let policy = self.policies.iter().copied().find(|policy| files.cover(policy.root)).unwrap_or(EVERYTHING);
        let output = self.back_up(cluster, policy, &files)?;
        Ok((output.code != Some(0) || !self.owns_all(cluster)).then_some(output.stderr))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_a_message() {
        let message = "see `holdfast status`, run `holdfast site adopt SITE --kit FILE` or `holdfast cluster promote \
                       --no-adopt`, or pass --force";
        let wanted = ["site adopt east", "site adopt west", "cluster promote --no-adopt", "cluster promote --force"];
        assert_eq!(advised(message, Some(PROMOTE), &["east", "west"]), wanted);
    }

    #[test]
    fn commands_that_only_advise_each_other_are_a_dead_end() {
        let mut search = Search::default();
        let advice = [PROMOTE, FOLLOW].map(str::to_owned);
        let steps: Vec<_> = (0..3 * ROUNDS).map(|_| search.next(Role::Standby, &advice)).collect();
        assert_eq!(steps[..2], advice.map(Next::Run));
        assert_eq!(steps.last(), Some(&Next::GiveUp));
    }
}
