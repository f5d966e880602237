//! Problems as values, from where they arise until the CLI, the console or a mail words them.
//!
//! A problem has a stable code, on which programs decide; a [`Text`], in which every name keeps its [`Kind`]; and [`Remedy`]
//! values, which are actions with their arguments. Each interface shows those in its own way: the CLI prints a remedy as a
//! command, and the console as a button. Text is never searched, so it can be reworded freely.
//!
//! ```
//! use types::problem::{Remedy, Span};
//!
//! let text = types::text!("{} cannot be read on {}.", Span::path("/hr/salaries.ods"), Span::node("nas1"));
//! assert_eq!(text.to_string(), "/hr/salaries.ods cannot be read on nas1.");
//! assert_eq!(text.for_viewer().to_string(), "[hidden path] cannot be read on nas1.");
//! assert_eq!(Remedy::remove_node("nas1").command().unwrap(), "holdfast node remove nas1");
//! ```

mod actions;
mod remedy;
#[cfg(test)]
mod tests;
mod text;

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize};

pub use self::actions::Action;
pub use self::remedy::{Definition, Means, Parameter, Remedy};
pub use self::text::{Kind, Span, Text, placeholder_count};

/// A problem in the form in which it is stored, such as a note of a job.
///
/// In JSON it also decodes from a plain string, which is how release 0.4.0 stored notes. Such a note has no code, and its
/// text is opaque.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The name of a `wire::ErrorCode`, in snake case.
    pub code: String,
    /// What is wrong, and what is at risk. It advises no command or option.
    pub text: Text,
    /// What to do, the best remedy first.
    pub remedies: Vec<Remedy>,
}

impl Problem {
    /// Returns a problem without a code, whose text is opaque.
    pub fn opaque(text: impl Into<String>) -> Self {
        Self { text: Text::from(text.into()), ..Self::default() }
    }

    /// Adds a remedy after the present ones.
    #[must_use]
    pub fn remedy(mut self, remedy: Remedy) -> Self {
        self.remedies.push(remedy);
        self
    }

    /// Returns the problem without paths and opaque details, for a caller who may not see the names of files.
    #[must_use]
    pub fn for_viewer(&self) -> Self {
        let remedies = self.remedies.iter().map(Remedy::for_viewer).collect();
        Self { code: self.code.clone(), text: self.text.for_viewer(), remedies }
    }
}

/// Writes the text without the remedies, which each interface words in its own way.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl<'de> Deserialize<'de> for Problem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Fields {
            code: String,
            text: Text,
            remedies: Vec<Remedy>,
        }
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Json {
            Sentence(String),
            Fields(Fields),
        }
        // The binary encoding does not describe itself, so it cannot try two shapes.
        let stored = if deserializer.is_human_readable() {
            Json::deserialize(deserializer)?
        } else {
            Json::Fields(Fields::deserialize(deserializer)?)
        };
        Ok(match stored {
            Json::Sentence(text) => Self::opaque(text),
            Json::Fields(Fields { code, text, remedies }) => Self { code, text, remedies },
        })
    }
}
