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

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::actions::Action;
pub use self::remedy::{Definition, Means, Parameter, Remedy};
pub use self::text::{Kind, Span, Text, is_wordless, placeholder_count};
use crate::encoding;

/// The first byte of a problem's binary encoding, unless that is a plain sentence. It never occurs in UTF-8.
const STRUCTURED: u8 = 0xff;

/// The extension of a request whose caller may not see the names of files. Its errors and warnings lose their paths and opaque
/// details, whichever method it calls.
#[derive(Clone, Copy, Debug)]
pub struct HidesFileNames;

/// A problem in the form in which it is stored, such as a note of a job.
///
/// It also decodes from a plain string, which is how release 0.4.0 stored notes. Such a note has no code, and its text is
/// opaque. The binary encoding is therefore a string of bytes: either that sentence, or the byte 0xff and the encoded fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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

    /// Joins problems into one, which has the first code among them, and each of their remedies once.
    pub fn join(parts: impl IntoIterator<Item = Self>, separator: &'static str) -> Self {
        let add = |all: Self, Self { code, text, remedies }| {
            Self { text: Text::join([all.text, text], separator), ..all }.or_code(code).with_remedies(remedies)
        };
        parts.into_iter().fold(Self::default(), add)
    }

    /// Sets the code, unless a cause that is more specific has set one.
    #[must_use]
    pub fn or_code(self, code: impl fmt::Display) -> Self {
        if self.code.is_empty() { Self { code: code.to_string(), ..self } } else { self }
    }

    /// Adds a remedy, as [`Self::with_remedies`] does.
    #[must_use]
    pub fn remedy(self, remedy: Remedy) -> Self {
        self.with_remedies([remedy])
    }

    /// Adds the remedies that are new after the present ones, but keeps the destructive ones last.
    #[must_use]
    pub fn with_remedies(mut self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        Remedy::merge(&mut self.remedies, remedies);
        self
    }

    /// Puts what was being done, and a colon, before the text.
    #[must_use]
    pub fn context(self, context: impl Into<Text>) -> Self {
        Self { text: Text::join([context.into(), self.text], ": "), ..self }
    }

    /// Cuts the text off after `length_max` bytes, and the remedies before the first whose arguments are longer than that.
    #[must_use]
    pub fn truncated(mut self, length_max: usize) -> Self {
        let length = |remedy: &Remedy| remedy.arguments.iter().map(|argument| argument.text.len()).sum::<usize>();
        self.remedies.truncate(self.remedies.iter().take_while(|remedy| length(remedy) <= length_max).count());
        Self { text: self.text.truncated(length_max), ..self }
    }

    /// Returns the things that the text or a remedy names, each once.
    pub fn subjects(&self) -> Vec<&Span> {
        let arguments = self.remedies.iter().flat_map(|remedy| &remedy.arguments).filter(|span| span.is_subject());
        let mut seen = BTreeSet::new();
        self.text.subjects().chain(arguments).filter(|span| seen.insert(*span)).collect()
    }

    /// Returns the problem as it is worded for a shell: its text, and an indented line for each remedy.
    pub fn for_shell(&self) -> String {
        let remedies = self.remedies.iter().map(|remedy| ["\n  ", &remedy.for_shell()].concat());
        std::iter::once(self.text.for_shell()).chain(remedies).collect()
    }

    /// Returns the problem without paths and opaque details, for a caller who may not see the names of files.
    #[must_use]
    pub fn for_viewer(&self) -> Self {
        let remedies = self.remedies.iter().map(Remedy::for_viewer).collect();
        Self { code: self.code.clone(), text: self.text.for_viewer(), remedies }
    }
}

/// Makes a problem without a code or remedies from anything that converts to a [`Text`].
macro_rules! from_texts {
    ($($source:ty),+) => {
        $(impl From<$source> for Problem {
            fn from(text: $source) -> Self {
                Self { text: text.into(), ..Self::default() }
            }
        })+
    };
}

from_texts!(Text, String, &'static str);

impl Text {
    /// Returns a problem with this text and a remedy, but no code yet.
    pub fn remedy(self, remedy: Remedy) -> Problem {
        Problem::from(self).remedy(remedy)
    }
}

/// Writes the text without the remedies, which each interface words in its own way.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

/// The stored fields of a [`Problem`].
#[derive(Serialize, Deserialize)]
struct Fields {
    code: String,
    text: Text,
    remedies: Vec<Remedy>,
}

impl From<Fields> for Problem {
    fn from(Fields { code, text, remedies }: Fields) -> Self {
        Self { code, text, remedies }
    }
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.code.is_empty() && self.remedies.is_empty() && self.text.is_opaque() {
            return serializer.serialize_str(&self.text.to_string());
        }
        let Self { code, text, remedies } = self.clone();
        let fields = Fields { code, text, remedies };
        if serializer.is_human_readable() {
            return fields.serialize(serializer);
        }
        serializer.serialize_bytes(&encoding::append(&fields, vec![STRUCTURED]))
    }
}

impl<'de> Deserialize<'de> for Problem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Json {
            Sentence(String),
            Fields(Fields),
        }
        if deserializer.is_human_readable() {
            return Ok(match Json::deserialize(deserializer)? {
                Json::Sentence(text) => Self::opaque(text),
                Json::Fields(fields) => fields.into(),
            });
        }
        let bytes = Bytes::deserialize(deserializer)?;
        match bytes.split_first() {
            Some((&STRUCTURED, fields)) => encoding::decode::<Fields>(fields).map(Self::from).map_err(D::Error::custom),
            _ => str::from_utf8(&bytes).map(Self::opaque).map_err(D::Error::custom),
        }
    }
}
