//! Alerts: what is wrong, what is at risk, and what to do.
//!
//! The typed fields of [`v1::Alert`] are the source. Its plain `summary`, `risk` and `remedy` are derived from them here, for
//! simple clients of the API. Nothing else sets or searches those three.

mod codes;
mod group;
#[cfg(test)]
mod tests;

use std::fmt::Display;

use types::problem::{Kind, Problem, Remedy, Span, Text};
use types::text;

pub use self::codes::AlertCode;
pub use self::group::AlertGroup;
use crate::v1::{self, Severity};
use crate::{ErrorCode, received_text, text_message};

/// What a viewer sees instead of a subject that may be a path.
const HIDDEN_SUBJECT: &str = "[hidden]";

impl Severity {
    /// Returns the name of the severity, such as `warning`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("SEVERITY_").to_ascii_lowercase()
    }
}

impl v1::NotificationKind {
    /// Returns the name of the kind, such as `email`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("NOTIFICATION_KIND_").to_ascii_lowercase()
    }
}

fn key(code: &str, subject: &str) -> String {
    if subject.is_empty() { code.to_owned() } else { format!("{code} {subject}") }
}

/// Returns the subject as a viewer may see it. The subject of an unknown code is hidden.
fn public_subject<'a>(code: &str, subject: &'a str) -> &'a str {
    let is_public = AlertCode::from_name(code).is_some_and(|code| !code.subject(subject).may_name_file());
    if is_public || subject.is_empty() { subject } else { HIDDEN_SUBJECT }
}

impl v1::Alert {
    /// Returns the alerts that the check of an area, such as `quotas`, has found. If the check has failed, returns one alert
    /// about that instead, so that the failure neither looks healthy nor hides the alerts of other areas.
    pub fn of_check(area: &'static str, found: Result<impl IntoIterator<Item = Self>, impl Display>) -> Vec<Self> {
        let summary = |error| text!("The check of {} has failed: {}.", area, Span::detail(error));
        found.map_or_else(|error| vec![AlertCode::CheckFailed.alert(area, summary(error))], Vec::from_iter)
    }

    /// Returns whether the alert is of this kind.
    pub fn is(&self, code: AlertCode) -> bool {
        self.code == code.name()
    }

    /// Returns whether something has failed.
    pub fn is_failure(&self) -> bool {
        self.severity() >= Severity::Error
    }

    /// Returns what identifies the alert: its code and its subject.
    pub fn key(&self) -> String {
        key(&self.code, &self.subject)
    }

    /// Returns what is wrong.
    pub fn summary_text(&self) -> Text {
        received_text(&self.summary_spans)
    }

    /// Returns what is at risk.
    pub fn risk_text(&self) -> Text {
        received_text(&self.risk_spans)
    }

    /// Returns what to do, the best remedy first.
    pub fn typed_remedies(&self) -> Vec<Remedy> {
        self.remedies.iter().map(Into::into).collect()
    }

    /// Returns the names of the things of one kind that the alert concerns.
    pub fn names(&self, kind: Kind) -> impl Iterator<Item = &str> {
        self.subjects.iter().filter(move |span| span.kind == kind.name()).map(|span| span.text.as_str())
    }

    /// Returns whether the alert reports an error with this code.
    pub fn reports(&self, code: &ErrorCode) -> bool {
        self.error_codes.iter().any(|name| name == code.as_str())
    }

    /// Sets when the condition began.
    #[must_use]
    pub fn since(self, start_time: Option<v1::Timestamp>) -> Self {
        Self { start_time, ..self }
    }

    /// Replaces what is wrong, and adds the things that the text names to the subjects.
    #[must_use]
    pub fn with_summary(self, summary: impl Into<Text>) -> Self {
        let text: Text = summary.into();
        Self { summary: text.to_string(), summary_spans: text_message(&text), ..self }.about(text.subjects().cloned())
    }

    /// Replaces what is at risk.
    #[must_use]
    pub fn with_risk(self, risk: impl Into<Text>) -> Self {
        let text: Text = risk.into();
        Self { risk: text.to_string(), risk_spans: text_message(&text), ..self }
    }

    /// Replaces the remedies. Repeats are dropped, and the destructive ones are moved to the end.
    #[must_use]
    pub fn with_remedies(self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        let mut distinct = Vec::new();
        for remedy in remedies {
            if !distinct.contains(&remedy) {
                distinct.push(remedy);
            }
        }
        Remedy::sort(&mut distinct);
        let remedy = Vec::from_iter(distinct.iter().map(Remedy::for_shell)).join(" ");
        Self { remedy, remedies: distinct.iter().map(Into::into).collect(), ..self }
    }

    /// Puts remedies before the present ones.
    #[must_use]
    pub fn preferring(self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        let present = self.typed_remedies();
        self.with_remedies(remedies.into_iter().chain(present))
    }

    /// Adds things that the alert concerns. Spans that name nothing are skipped.
    #[must_use]
    pub fn about(mut self, subjects: impl IntoIterator<Item = Span>) -> Self {
        for subject in subjects.into_iter().filter(|span| span.is_subject() && !span.text.is_empty()) {
            let subject = v1::Span::from(&subject);
            if !self.subjects.contains(&subject) {
                self.subjects.push(subject);
            }
        }
        self
    }

    /// Notes the problems that the alert reports: their codes, their subjects, and their remedies, which come first.
    #[must_use]
    pub fn reporting(mut self, problems: &[Problem]) -> Self {
        self.error_codes.extend(problems.iter().map(|problem| problem.code.clone()));
        self.error_codes.sort_unstable();
        self.error_codes.dedup();
        // An option belongs to the command that was refused, and an alert has none.
        let remedies = problems.iter().flat_map(|problem| &problem.remedies).filter(|remedy| remedy.option().is_none());
        self.about(problems.iter().flat_map(|problem| problem.text.subjects()).cloned()).preferring(remedies.cloned())
    }

    /// Returns the subject as viewers and metrics may show it.
    pub fn public_subject(&self) -> &str {
        public_subject(&self.code, &self.subject)
    }

    /// Returns the alert without paths and opaque details, for a caller who may not see the names of files.
    ///
    /// It is built anew from the typed fields, so that nothing reaches a viewer by being overlooked.
    #[must_use]
    pub fn for_viewer(&self) -> Self {
        let cause = |cause: &String| {
            let (code, subject) = cause.split_once(' ').unwrap_or((cause, ""));
            key(code, public_subject(code, subject))
        };
        let alert = Self {
            code: self.code.clone(),
            subject: self.public_subject().to_owned(),
            severity: self.severity,
            start_time: self.start_time,
            causes: self.causes.iter().map(cause).collect(),
            error_codes: self.error_codes.clone(),
            ..Self::default()
        };
        alert
            .about(self.subjects.iter().map(Span::from).filter(|span| !span.may_name_file()))
            .with_summary(self.summary_text().for_viewer())
            .with_risk(self.risk_text().for_viewer())
            .with_remedies(self.typed_remedies().iter().map(Remedy::for_viewer))
    }
}
