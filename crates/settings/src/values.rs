//! Values that are valid once they have been parsed.

use std::str::FromStr;
use std::time::Duration;

use client::FilePath;
use serde::{Deserialize, Deserializer, de};

use crate::{parse_bytes, parse_duration};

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
    /// An HTTP(S) URL.
    Webhook(String) = |text| checked(text, schedule::webhook_url(text));
    /// A gitignore pattern.
    Pattern(String) = |text| checked(text, exclude::validate(&[text.to_owned()]));
    /// An absolute, normalized path in the cluster.
    RootPath(String) = root_path;
    /// Bytes.
    Size(u64) = parse_bytes;
    /// Bytes per second; zero is unlimited.
    Rate(u64) = |rate| parse_bytes(rate.strip_suffix("/s").unwrap_or(rate));
    /// A duration such as `5s` or `90d`.
    Period(Duration) = parse_duration;
    /// A percentage from 1 to 99, with or without `%`.
    Percent(u8) = percent;
}

fn checked<T>(text: &str, result: Result<T, impl ToString>) -> Result<String, String> {
    result.map(|_| text.to_owned()).map_err(|error| error.to_string())
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.strip_suffix('%').unwrap_or(text).parse().ok().filter(|number| (1..100).contains(number));
    number.ok_or_else(|| "expected a percentage from 1 to 99".to_owned())
}

fn root_path(text: &str) -> Result<String, String> {
    let path = FilePath::new(text.to_owned()).map_err(|error| error.to_string())?;
    if path.has_parent_component() {
        return Err(format!("{text} contains \"..\": specify the resolved path"));
    }
    Ok(String::from_utf8_lossy(path.absolute().as_bytes()).into_owned())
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
