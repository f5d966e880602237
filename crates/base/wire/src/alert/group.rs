//! Shows a cause and its consequences as one alert.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use types::problem::{Action, Remedy, Text};

use crate::v1::{self, Severity};

/// A cause with its consequences, which people are shown as one alert.
#[derive(Clone, Debug)]
pub struct AlertGroup<'a> {
    /// The alert that no other explains.
    pub cause: &'a v1::Alert,
    /// The alerts that it explains, directly or through each other, most severe first.
    pub consequences: Vec<&'a v1::Alert>,
}

impl<'a> AlertGroup<'a> {
    /// Groups alerts by their `causes`, most severe group first. Every alert is in a group: one with several causes is in
    /// each of theirs, and one whose causes are not among `alerts` has its own.
    pub fn all(alerts: &'a [v1::Alert]) -> Vec<Self> {
        let keys: BTreeSet<String> = alerts.iter().map(v1::Alert::key).collect();
        let (explained, causes): (Vec<&v1::Alert>, Vec<&v1::Alert>) =
            alerts.iter().partition(|alert| alert.causes.iter().any(|cause| keys.contains(cause)));
        let mut groups: Vec<Self> = causes.into_iter().map(|cause| Self::of(cause, explained.clone())).collect();
        // Alerts that only explain each other must not vanish.
        for cause in explained {
            if !groups.iter().flat_map(Self::members).any(|member| member == cause) {
                groups.push(Self { cause, consequences: Vec::new() });
            }
        }
        groups.sort_by_key(|group| Reverse(group.severity()));
        groups
    }

    fn of(cause: &'a v1::Alert, mut others: Vec<&'a v1::Alert>) -> Self {
        let mut consequences = Vec::new();
        let mut pending = vec![cause.key()];
        while let Some(key) = pending.pop() {
            for consequence in others.extract_if(.., |other| other.causes.contains(&key)) {
                pending.push(consequence.key());
                consequences.push(consequence);
            }
        }
        consequences.sort_by_key(|alert| Reverse(alert.severity));
        Self { cause, consequences }
    }

    /// Returns the cause, and then the consequences.
    pub fn members(&self) -> impl Iterator<Item = &'a v1::Alert> {
        std::iter::once(self.cause).chain(self.consequences.iter().copied())
    }

    /// Returns the highest severity of the members.
    pub fn severity(&self) -> Severity {
        self.members().map(v1::Alert::severity).max().unwrap_or_default()
    }

    /// Returns what is at risk: what a critical cause says, or else what the most severe members say.
    pub fn risk_text(&self) -> Text {
        Text::join(self.leading().map(v1::Alert::risk_text), " ")
    }

    /// Returns [`risk_text`](Self::risk_text) as plain text.
    pub fn risk(&self) -> String {
        self.risk_text().to_string()
    }

    /// Returns what is at risk according to a member, unless [`risk_text`](Self::risk_text) says that already.
    pub fn further_risk(&self, member: &v1::Alert) -> Option<Text> {
        self.leading().all(|alert| alert.risk_spans != member.risk_spans).then(|| member.risk_text())
    }

    /// Returns the remedies of all members without repeats: those of the cause first, and the destructive ones last.
    pub fn remedies(&self) -> Vec<Remedy> {
        let mut seen = BTreeSet::new();
        let all = self.members().flat_map(v1::Alert::typed_remedies);
        let mut remedies: Vec<_> = all.filter(|remedy| seen.insert(remedy.clone())).collect();
        // Waiting does not help with a consequence while its cause lasts.
        let wait = Remedy::wait_for_repair();
        if !self.cause.typed_remedies().contains(&wait) {
            remedies.retain(|remedy| *remedy != wait);
        }
        // Two remedies may word the same command differently.
        let mut commands = BTreeSet::new();
        remedies.retain(|remedy| {
            let is_backup = matches!(remedy.known_action(), Some(Action::RunBackup | Action::RetryBackup));
            !is_backup || commands.insert(remedy.command())
        });
        Remedy::sort(&mut remedies);
        remedies
    }

    /// Returns the members whose risks stand for the group, one for each distinct risk.
    fn leading(&self) -> impl Iterator<Item = &'a v1::Alert> {
        let severity = self.severity();
        let count = if self.cause.severity() == Severity::Critical { 1 } else { usize::MAX };
        let mut seen = BTreeSet::new();
        self.members().take(count).filter(move |alert| alert.severity() == severity && seen.insert(alert.risk_text()))
    }
}
