//! Conversions of problems. They cannot fail: what a newer release has added must not hide the problem itself.

use types::problem::{Kind, Problem, Remedy, Span, Text};

use crate::{ErrorCode, v1};

impl ErrorCode {
    /// Returns a note or warning with this code, and without remedies.
    pub fn problem(&self, text: impl Into<Text>) -> Problem {
        Problem { code: self.as_str().to_owned(), text: text.into(), remedies: Vec::new() }
    }

    /// Returns a problem without paths and opaque details. If that leaves no words, the meaning of its code takes their place.
    pub fn redacted(problem: &Problem) -> Problem {
        let shown = problem.for_viewer();
        let meaning = Self::of(problem).meaning().filter(|_| problem.text.is_opaque());
        Problem { text: Text::join(meaning.map(Text::from).into_iter().chain([shown.text]), " "), ..shown }
    }

    /// Returns the code of a note or warning.
    pub fn of(problem: &Problem) -> Self {
        Self::from_name(&problem.code)
    }
}

/// Converts a text to the spans of a message.
pub fn text_message(text: &Text) -> Vec<v1::Span> {
    text.spans().iter().map(Into::into).collect()
}

/// Converts the spans of a message to a text.
pub fn received_text(spans: &[v1::Span]) -> Text {
    spans.iter().map(Span::from).collect()
}

impl From<&Span> for v1::Span {
    fn from(span: &Span) -> Self {
        Self { kind: span.kind.name().to_owned(), text: span.text.clone() }
    }
}

impl From<&v1::Span> for Span {
    fn from(span: &v1::Span) -> Self {
        Self { kind: Kind::from_name(&span.kind).unwrap_or_default(), text: span.text.clone() }
    }
}

impl From<&Remedy> for v1::Remedy {
    fn from(remedy: &Remedy) -> Self {
        Self {
            action: remedy.action.clone(),
            arguments: remedy.arguments.iter().map(Into::into).collect(),
            description: remedy.description().to_string(),
            command: remedy.command().unwrap_or_default(),
            option: remedy.option().unwrap_or_default(),
            destructive: remedy.is_destructive(),
        }
    }
}

impl From<&v1::Remedy> for Remedy {
    fn from(remedy: &v1::Remedy) -> Self {
        Self { action: remedy.action.clone(), arguments: remedy.arguments.iter().map(Into::into).collect() }
    }
}

impl From<&Problem> for v1::Problem {
    fn from(problem: &Problem) -> Self {
        let remedies = problem.remedies.iter().map(Into::into).collect();
        Self { code: problem.code.clone(), text: text_message(&problem.text), remedies }
    }
}

impl From<&v1::Problem> for Problem {
    fn from(problem: &v1::Problem) -> Self {
        let remedies = problem.remedies.iter().map(Into::into).collect();
        Self { code: problem.code.clone(), text: received_text(&problem.text), remedies }
    }
}

impl From<Problem> for v1::Problem {
    fn from(problem: Problem) -> Self {
        Self::from(&problem)
    }
}

impl From<v1::Problem> for Problem {
    fn from(problem: v1::Problem) -> Self {
        Self::from(&problem)
    }
}

field!(Problem as v1::Problem, Into::into, |_, message| Ok(message.into()));

/// Writes the text without the remedies, as [`Problem`] does.
impl std::fmt::Display for v1::Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.text.iter().try_for_each(|span| f.write_str(&span.text))
    }
}
