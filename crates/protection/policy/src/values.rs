//! Values that are valid once they have been parsed.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::{Value, json};
use types::{Network, ParseNetworkError};

use crate::{exact_bytes, exact_duration, exact_quota, exclude, parse_bytes, parse_duration, parse_quota, schedule};

/// `PATH_MAX`.
const PATH_LENGTH_MAX: usize = 4096;

/// A value as people type it.
pub trait Typed: FromStr<Err: ToString> {
    /// What the settings store.
    type Stored: Serialize;

    /// Returns what to store, or `None` if the value selects the default.
    fn stored(self) -> Option<Self::Stored>;

    /// Returns the text that parses to a stored value.
    fn text(stored: &Self::Stored) -> String;

    /// Returns a stored value for output, without secrets.
    fn json(stored: &Self::Stored) -> Value {
        Self::text(stored).into()
    }
}

/// Defines values that are validated while they are parsed, so that clap names the flag and TOML the position.
macro_rules! validated {
    ($($(#[$doc:meta])* $name:ident($inner:ty) = $parse:expr;)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub struct $name(pub $inner);

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let parse: fn(&str) -> Result<$inner, String> = $parse;
                parse(text).map(Self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
            }
        }
    )+};
}

validated! {
    /// The name of a policy or schedule.
    Name(String) = |text| checked(text, schedule::validate_name(text));
    /// A cron expression or `@every DURATION`.
    Expression(String) = |text| checked(text, schedule::Calendar::parse(text, None));
    /// An IANA time zone.
    TimeZone(String) = |text| checked(text, schedule::time_zone(Some(text)));
    /// A gitignore pattern.
    Pattern(String) = |text| checked(text, exclude::validate(&[text.to_owned()]));
    /// An absolute, normalized path in the cluster.
    RootPath(String) = root_path;
    /// Bytes.
    Size(u64) = parse_bytes;
    /// The limit of a quota, in bytes.
    QuotaSize(u64) = parse_quota;
    /// Bytes per second; zero is unlimited.
    Rate(u64) = |rate| parse_bytes(rate.strip_suffix("/s").unwrap_or(rate));
    /// A duration such as `5s` or `90d`.
    Period(Duration) = parse_duration;
    /// A percentage from 1 to 99, with or without `%`.
    Percent(u8) = percent;
}

macro_rules! typed {
    ($($name:ident($stored:ty) = $text:expr $(, $json:expr)?;)+) => {$(
        impl Typed for $name {
            type Stored = $stored;

            fn stored(self) -> Option<$stored> {
                Some(self.0)
            }

            fn text(stored: &$stored) -> String {
                $text(stored)
            }

            $(fn json(stored: &$stored) -> Value {
                $json(stored)
            })?
        }
    )+};
}

// How each value is written as text and, where that differs, as JSON.
typed! {
    Expression(String) = String::clone;
    TimeZone(String) = String::clone;
    Pattern(String) = String::clone;
    RootPath(String) = String::clone;
    Size(u64) = |&bytes| exact_bytes(bytes), |bytes| json!(bytes);
    QuotaSize(u64) = |&bytes| exact_quota(bytes), |bytes| json!(bytes);
    Period(Duration) = |&duration| exact_duration(duration);
    Percent(u8) = |percent| format!("{percent}%");
}

impl Typed for Rate {
    type Stored = u64;

    fn stored(self) -> Option<u64> {
        (self.0 > 0).then_some(self.0)
    }

    fn text(bytes: &u64) -> String {
        exact_bytes(*bytes) + "/s"
    }

    fn json(bytes: &u64) -> Value {
        json!(bytes)
    }
}

impl Typed for IpAddr {
    type Stored = Self;

    fn stored(self) -> Option<Self> {
        Some(self)
    }

    fn text(address: &Self) -> String {
        address.to_string()
    }
}

/// Parses networks in CIDR notation that are separated by commas or spaces.
pub fn parse_networks(text: &str) -> Result<Vec<Network>, ParseNetworkError> {
    text.split([',', ' ']).filter(|word| !word.is_empty()).map(str::parse).collect()
}

impl Typed for u8 {
    type Stored = Self;

    fn stored(self) -> Option<Self> {
        Some(self)
    }

    fn text(count: &Self) -> String {
        count.to_string()
    }

    fn json(count: &Self) -> Value {
        json!(count)
    }
}

/// A label in which the copies of a backup must differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Label {
    Organization,
    Location,
}

/// Returns a short hash to print in place of a long or sensitive value.
pub fn fingerprint(text: &str) -> String {
    format!("{:.8}", blake3::hash(text.as_bytes()).to_hex())
}

fn checked<T>(text: &str, result: Result<T, impl ToString>) -> Result<String, String> {
    result.map(|_| text.to_owned()).map_err(|error| error.to_string())
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok().filter(|number| (1..100).contains(number));
    number.ok_or_else(|| "expected a percentage from 1 to 99".to_owned())
}

fn root_path(text: &str) -> Result<String, String> {
    if !(1..=PATH_LENGTH_MAX).contains(&text.len()) {
        return Err(format!("expected a path of 1 to {PATH_LENGTH_MAX} bytes"));
    }
    let names: Vec<_> = text.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if names.contains(&"..") {
        return Err(format!("{text} contains \"..\": specify the resolved path"));
    }
    for name in &names {
        types::Name::new((*name).to_owned()).map_err(|error| error.to_string())?;
    }
    Ok(format!("/{}", names.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_path_normalizes_and_rejects_dot_dot() {
        assert_eq!(root_path("data/./srv//..not/").unwrap(), "/data/srv/..not");
        assert_eq!(root_path("/").unwrap(), "/");
        assert!(root_path("/data/../srv").unwrap_err().contains("/data/../srv"));
    }
}
