//! The mechanism that derives flags, `apply` files, output and forms from one list of a resource's settings.

use std::str::FromStr;

use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::{Distinct, Network};

use crate::values::{Label, Typed, parse_networks};

/// The text of a switch that is on.
pub const CHECKED: &str = "yes";
/// The longest single-line value, in bytes, and the most lines in a list. They bound the work of parsing a form.
const LENGTH_MAX: usize = 2048;
const LINES_MAX: usize = 1024;

/// One setting of an `S`. As text, it has one line for each value, and is empty by default.
pub struct Setting<S> {
    /// Its key in an `apply` file.
    pub key: &'static str,
    /// The field of `S` that stores it. For an export, that is also its name in a field mask and in JSON output.
    pub field: &'static str,
    /// The flag that resets it, unless the resource's `update` command has `--clear` for that.
    pub opposite: Option<Opposite>,
    /// A sentence that the resource's `show` command prints if the setting differs from its default. `{}` stands for its text.
    pub remark: Option<&'static str>,
    /// Returns its value for output. Sizes are in bytes, and secrets are hidden.
    pub json: fn(&S) -> Value,
    /// Returns its text.
    pub text: fn(&S) -> String,
    /// Replaces it by parsing its text, or explains the syntax.
    pub set: fn(&mut S, &str) -> Result<(), String>,
}

impl<S> Setting<S> {
    /// Returns whether the setting differs from its default.
    pub fn is_set(&self, spec: &S) -> bool {
        !(self.text)(spec).is_empty()
    }
}

/// The flag of an `update` command that resets a setting to its default.
pub struct Opposite {
    /// Its name, without the leading dashes.
    pub flag: &'static str,
    /// Its line in `--help`.
    pub help: &'static str,
}

/// Defines a patch, which is a struct of flags and keys that change a resource, and the list of its [`Setting`]s.
///
/// An entry is `key: Type => field`, where `Type` implements [`Change`] for the type of that field of the resource.
macro_rules! patch {
    (@optional) => { None };
    (@optional $value:expr) => { Some($value) };
    ($(#[$doc:meta])* $name:ident for $spec:ident {
        $(
            $(#[$meta:meta])* $key:ident: $change:ty => $($field:ident).+
            $(, opposite $flag:literal $help:literal)? $(, remark $remark:literal)?;
        )+
    }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, clap::Args, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $name {
            $($(#[$meta])* pub $key: $change,)+
        }

        impl $name {
            /// All settings, in the order in which they are shown.
            pub const SETTINGS: &[$crate::Setting<$spec>] = &[$(
                $crate::Setting {
                    key: stringify!($key),
                    field: stringify!($($field).+),
                    opposite: patch!(@optional $($crate::Opposite { flag: $flag, help: $help })?),
                    remark: patch!(@optional $($remark)?),
                    json: |spec| <$change as $crate::patch::Change<_>>::json(&spec.$($field).+),
                    text: |spec| <$change as $crate::patch::Change<_>>::text(&spec.$($field).+),
                    set: |spec, text| {
                        $crate::patch::replace::<$change, _>(&mut spec.$($field).+, $spec::default().$($field).+, text)
                    },
                },
            )+];

            /// Changes the settings that the patch has a value for.
            pub fn apply(self, spec: &mut $spec) {
                $($crate::patch::Change::apply(self.$key, &mut spec.$($field).+);)+
            }
        }
    };
}
pub(crate) use patch;

/// A field of a patch, which changes a setting that is stored as an `F`. Its default changes nothing.
pub(crate) trait Change<F: Serialize>: Sized {
    fn apply(self, field: &mut F);

    fn parse(text: &str) -> Result<Self, String>;

    fn text(field: &F) -> String;

    fn json(field: &F) -> Value {
        json!(field)
    }
}

pub(crate) fn replace<C: Change<F>, F: Serialize>(field: &mut F, default: F, text: &str) -> Result<(), String> {
    let change = C::parse(text)?;
    *field = default;
    change.apply(field);
    Ok(())
}

impl<T: Typed> Change<Option<T::Stored>> for Option<T> {
    fn apply(self, field: &mut Option<T::Stored>) {
        if let Some(value) = self {
            *field = value.stored();
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        optional(text)
    }

    fn text(field: &Option<T::Stored>) -> String {
        field.as_ref().map(T::text).unwrap_or_default()
    }

    fn json(field: &Option<T::Stored>) -> Value {
        field.as_ref().map(T::json).unwrap_or_default()
    }
}

impl<T: Typed<Stored = String>> Change<Vec<String>> for Vec<T> {
    fn apply(self, field: &mut Vec<String>) {
        if !self.is_empty() {
            *field = self.into_iter().filter_map(T::stored).collect();
        }
    }

    /// Spaces can be part of a path or pattern, so lines are not trimmed.
    fn parse(text: &str) -> Result<Self, String> {
        if text.lines().count() > LINES_MAX {
            return Err(format!("more than {LINES_MAX} lines: only the command line can set such a long list"));
        }
        let lines = text.lines().filter(|line| !line.trim().is_empty());
        lines.map(|line| line.parse().map_err(|error: T::Err| error.to_string())).collect()
    }

    fn text(field: &Vec<String>) -> String {
        field.join("\n")
    }
}

/// The count of a retention rule, which 0 removes.
impl Change<u32> for Option<u32> {
    fn apply(self, field: &mut u32) {
        *field = self.unwrap_or(*field);
    }

    fn parse(text: &str) -> Result<Self, String> {
        optional(text).map_err(|reason| format!("expected a whole number: {reason}"))
    }

    fn text(field: &u32) -> String {
        if *field == 0 { String::new() } else { field.to_string() }
    }

    fn json(field: &u32) -> Value {
        json!((*field > 0).then_some(field))
    }
}

/// A flag, which can only turn its setting on.
impl Change<Self> for bool {
    fn apply(self, field: &mut Self) {
        *field |= self;
    }

    fn parse(text: &str) -> Result<Self, String> {
        Ok(text == CHECKED)
    }

    fn text(field: &Self) -> String {
        if *field { CHECKED.to_owned() } else { String::new() }
    }
}

/// A flag such as `--no-root-squash`, which turns off a setting that is on by default.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(transparent)]
pub struct Negated(pub bool);

impl Change<bool> for Negated {
    fn apply(self, field: &mut bool) {
        *field &= !self.0;
    }

    fn parse(text: &str) -> Result<Self, String> {
        bool::parse(text).map(Self)
    }

    fn text(field: &bool) -> String {
        bool::text(&!field)
    }

    fn json(field: &bool) -> Value {
        json!(!field)
    }
}

/// As text, networks are separated by commas or spaces.
impl Change<Self> for Vec<Network> {
    fn apply(self, field: &mut Self) {
        if !self.is_empty() {
            *field = self;
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        parse_networks(text).map_err(|error| error.to_string())
    }

    fn text(field: &Self) -> String {
        field.iter().map(Network::to_string).collect::<Vec<_>>().join(", ")
    }
}

impl Change<bool> for Option<bool> {
    fn apply(self, field: &mut bool) {
        *field = self.unwrap_or(*field);
    }

    fn parse(text: &str) -> Result<Self, String> {
        bool::parse(text).map(Some)
    }

    fn text(field: &bool) -> String {
        bool::text(field)
    }
}

impl Change<Distinct> for Vec<Label> {
    fn apply(self, field: &mut Distinct) {
        if !self.is_empty() {
            field.organization = self.contains(&Label::Organization);
            field.location = self.contains(&Label::Location);
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        text.lines().map(|line| Label::from_str(line, false)).collect()
    }

    fn text(field: &Distinct) -> String {
        labels(*field).join("\n")
    }

    fn json(field: &Distinct) -> Value {
        json!(labels(*field))
    }
}

fn labels(Distinct { organization, location }: Distinct) -> Vec<&'static str> {
    [organization.then_some("organization"), location.then_some("location")].into_iter().flatten().collect()
}

fn optional<T: FromStr<Err: ToString>>(text: &str) -> Result<Option<T>, String> {
    match text.trim() {
        "" => Ok(None),
        text if text.len() > LENGTH_MAX => Err(format!("longer than {LENGTH_MAX} bytes")),
        text => text.parse().map(Some).map_err(|error: T::Err| error.to_string()),
    }
}
