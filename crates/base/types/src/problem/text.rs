//! Sentences in which every name keeps its kind.

use std::fmt::{self, Display};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::Timestamp;
use crate::named::named_enum;

named_enum! {
    /// What a [`Span`] holds. Stored rows refer to a kind by its position, so new ones are added at the end.
    #[derive(Default)]
    Kind {
        /// Our own words, and numbers. They come from literals in the source, so they cannot name a file.
        Words = "words",
        /// Text from a library, an object store or Samba, or other text of unknown content. It may name a file.
        #[default]
        Detail = "detail",
        /// A path in the cluster's namespace, or the name of a file.
        Path = "path",
        /// An instant, in the format of RFC 3339 and in UTC.
        Time = "time",
        /// The name of a node.
        Node = "node",
        /// The directory of a volume on its node.
        Disk = "disk",
        /// The name of a pool.
        Pool = "pool",
        /// The name of a site.
        Site = "site",
        /// The name of a backup policy.
        Policy = "policy",
        /// The name of a snapshot schedule.
        Schedule = "schedule",
        /// The name of a snapshot.
        Snapshot = "snapshot",
        /// The name of a job, such as `prune-3`.
        Job = "job",
        /// The name of an export.
        Export = "export",
        /// A network address or URL, without credentials.
        Address = "address",
        /// The name of a user.
        User = "user",
        /// The name of a group.
        Group = "group",
        /// The name of a notification.
        Notification = "notification",
        /// The name of a setting, as the long option of the CLI spells it without its dashes, such as `keep-daily`.
        Setting = "setting",
        /// Any other value that cannot name a file, such as a label, a size, a duration or the ID of a cluster.
        Value = "value",
    }
}

/// A part of a [`Text`], or an argument of a remedy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Span {
    /// What the span holds.
    pub kind: Kind,
    /// The words, the name or the value.
    pub text: String,
}

macro_rules! constructors {
    ($($function:ident: $kind:ident),+) => {
        $(
            #[doc = concat!("Returns a span of [`Kind::", stringify!($kind), "`].")]
            pub fn $function(text: impl Display) -> Self {
                Self::new(Kind::$kind, text)
            }
        )+
    };
}

impl Span {
    constructors!(
        detail: Detail, path: Path, node: Node, disk: Disk, pool: Pool, site: Site, policy: Policy, schedule: Schedule,
        snapshot: Snapshot, job: Job, export: Export, address: Address, user: User, group: Group,
        notification: Notification, setting: Setting, value: Value
    );

    /// Returns a span of any kind.
    pub fn new(kind: Kind, text: impl Display) -> Self {
        Self { kind, text: text.to_string() }
    }

    /// Returns an instant, rounded down to the second. One beyond the years -9999 to 9999 becomes a number of seconds.
    pub fn time(time: Timestamp) -> Self {
        jiff::Timestamp::from_second(time.seconds)
            .map_or_else(|_| Self::value(time.seconds), |time| Self::new(Kind::Time, time))
    }

    /// Returns a number with a noun whose plural ends in `s`: `1 file`, `2 files`.
    pub fn count(number: u64, noun: &'static str) -> Self {
        Self::new(Kind::Words, crate::plural(number, noun))
    }

    /// Returns a number of bytes with a binary unit: `1.50 GiB`.
    pub fn bytes(count: u64) -> Self {
        Self::new(Kind::Words, crate::rounded_bytes(count))
    }

    /// Returns the instant that the span holds, if any.
    pub fn instant(&self) -> Option<jiff::Timestamp> {
        self.text.parse().ok().filter(|_| self.kind == Kind::Time)
    }

    /// Returns whether the span names something that the problem concerns.
    pub const fn is_subject(&self) -> bool {
        !matches!(self.kind, Kind::Words | Kind::Detail | Kind::Time | Kind::Value)
    }

    /// Returns whether the span may contain the name of a file.
    pub const fn may_name_file(&self) -> bool {
        matches!(self.kind, Kind::Path | Kind::Detail)
    }
}

/// One or more sentences, in which every name keeps its kind. [`text!`](crate::text!) builds one.
///
/// A string that is not a literal becomes an opaque [`Kind::Detail`]. A forgotten kind therefore hides too much from a viewer,
/// never too little.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Text(Vec<Span>);

impl Text {
    /// Replaces each `{}` of a template by the next argument. Use [`text!`](crate::text!), which checks their number.
    pub fn fill(template: &'static str, arguments: impl IntoIterator<Item = Self>) -> Self {
        let mut arguments = arguments.into_iter();
        let mut text = Self::default();
        for words in template.split("{}") {
            text.push(words);
            text.push(arguments.next().unwrap_or_default());
        }
        text
    }

    /// Joins texts with a separator, such as `", "`.
    pub fn join(parts: impl IntoIterator<Item: Into<Self>>, separator: &'static str) -> Self {
        let mut text = Self::default();
        for part in parts {
            text.push(if text.is_empty() { "" } else { separator });
            text.push(part);
        }
        text
    }

    /// Appends to the text.
    pub fn push(&mut self, more: impl Into<Self>) {
        more.into().0.into_iter().for_each(|span| self.push_span(span));
    }

    fn push_span(&mut self, mut span: Span) {
        if is_wordless() && matches!(span.kind, Kind::Words | Kind::Detail) && !span.text.is_empty() {
            "~".clone_into(&mut span.text);
        }
        match self.0.last_mut() {
            _ if span.text.is_empty() => {}
            Some(last) if last.kind == Kind::Words && span.kind == Kind::Words => last.text += &span.text,
            _ => self.0.push(span),
        }
    }

    /// Returns whether the text has no characters.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the text is no more than one opaque detail, so that a plain string represents it.
    pub fn is_opaque(&self) -> bool {
        matches!(self.spans(), [] | [Span { kind: Kind::Detail, .. }])
    }

    /// Returns the parts of the text, in order.
    pub fn spans(&self) -> &[Span] {
        &self.0
    }

    /// Returns the things that the text names, in order.
    pub fn subjects(&self) -> impl Iterator<Item = &Span> {
        self.0.iter().filter(|span| span.is_subject())
    }

    /// Returns the text cut off after at most `length_max` bytes. A name that does not fit is cut off too.
    #[must_use]
    pub fn truncated(self, length_max: usize) -> Self {
        let mut left = length_max;
        let cut = |mut span: Span| {
            let length = span.text.len();
            span.text.truncate(span.text.floor_char_boundary(left));
            left = left.saturating_sub(length);
            span
        };
        self.0.into_iter().map(cut).collect()
    }

    /// Returns the first sentence, without its full stop. A full stop within a name or a detail does not end it.
    #[must_use]
    pub fn first_sentence(&self) -> Self {
        let mut sentence = Self::default();
        for (index, span) in self.0.iter().enumerate() {
            let before_stop = span.text.split_once(". ").map(|(words, _)| words);
            let before_stop = before_stop.or(span.text.strip_suffix('.').filter(|_| index + 1 == self.0.len()));
            if let Some(words) = before_stop.filter(|_| span.kind == Kind::Words) {
                sentence.push(Span::new(Kind::Words, words));
                break;
            }
            sentence.push(span.clone());
        }
        sentence
    }

    /// Returns the text without paths and opaque details, for a caller who may not see the names of files.
    #[must_use]
    pub fn for_viewer(&self) -> Self {
        let hide = |span: &Span| match span.kind {
            Kind::Path => Span::new(Kind::Words, "[hidden path]"),
            _ if span.may_name_file() => Span::new(Kind::Words, "[details for operators and admins]"),
            _ => span.clone(),
        };
        self.0.iter().map(hide).collect()
    }

    /// Returns the text as it is worded for a shell, in which a setting is an option.
    pub fn for_shell(&self) -> String {
        self.0.iter().flat_map(|span| [if span.kind == Kind::Setting { "--" } else { "" }, &span.text]).collect()
    }

    /// Returns the text with its instants in a time zone, to the minute: `2027-01-04 21:30 CET`.
    pub fn in_zone(&self, zone: &jiff::tz::TimeZone) -> String {
        let local =
            |time: jiff::Timestamp| time.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%d %H:%M %Z").to_string();
        self.0.iter().map(|span| span.instant().map_or_else(|| span.text.clone(), local)).collect()
    }
}

/// Returns whether `HOLDFAST_TEST_WORDLESS` is set in a debug build. All wording is then left out of every error, note and alert,
/// so that code which depends on the wording fails its tests.
#[doc(hidden)]
pub fn is_wordless() -> bool {
    static IS_SET: LazyLock<bool> = LazyLock::new(|| std::env::var_os("HOLDFAST_TEST_WORDLESS").is_some());
    cfg!(debug_assertions) && *IS_SET
}

/// Writes the text with its instants in UTC, for logs and for clients of the API that do not word it themselves.
impl Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|span| f.write_str(&span.text))
    }
}

impl FromIterator<Span> for Text {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Self {
        let mut text = Self::default();
        spans.into_iter().for_each(|span| text.push_span(span));
        text
    }
}

impl From<Span> for Text {
    fn from(span: Span) -> Self {
        std::iter::once(span).collect()
    }
}

impl From<&'static str> for Text {
    fn from(words: &'static str) -> Self {
        Span::new(Kind::Words, words).into()
    }
}

impl From<String> for Text {
    fn from(detail: String) -> Self {
        Span { kind: Kind::Detail, text: detail }.into()
    }
}

macro_rules! from_numbers {
    ($($number:ty),+) => {
        $(impl From<$number> for Text {
            fn from(number: $number) -> Self {
                Span::new(Kind::Words, number).into()
            }
        })+
    };
}

from_numbers!(u8, u16, u32, u64, usize, i32, i64);

/// Returns how often `{}` occurs in a template of [`text!`](crate::text!).
///
/// # Panics
/// The template has another opening brace. The macro calls this at compile time.
#[doc(hidden)]
pub const fn placeholder_count(template: &str) -> usize {
    let mut rest = template.as_bytes();
    let mut count = 0;
    while let [first, tail @ ..] = rest {
        if *first == b'{' {
            assert!(matches!(tail, [b'}', ..]), "the only placeholder is an empty pair of braces");
            count += 1;
        }
        rest = tail;
    }
    count
}

/// Builds a [`Text`] from a template, in which each `{}` stands for the next argument.
///
/// An argument is a [`Span`], a `Text`, a string literal, an integer, or a `String`, which is opaque.
#[macro_export]
macro_rules! text {
    ($template:literal $(, $argument:expr)* $(,)?) => {{
        const _: () = assert!(
            $crate::problem::placeholder_count($template) == <[&str]>::len(&[$(stringify!($argument)),*]),
            "each placeholder needs one argument"
        );
        $crate::problem::Text::fill($template, [$($crate::problem::Text::from($argument)),*])
    }};
}
