//! The settings of a policy as form fields. The parsers are those of the CLI's flags.

use std::str::FromStr;

use settings::{
    Expression, Pattern, Percent, Period, Rate, RootPath, Size, TimeZone, Webhook, exact_bytes, exact_duration,
};
use types::{PolicySpec, SiteId};

/// A group of fields in the editor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Data,
    Schedule,
    Retention,
    Exclusions,
    Copies,
    Transfer,
    Tiering,
    Alerts,
}

/// How a field is edited. Text controls have a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    Text(&'static str),
    Lines(&'static str),
    Url,
    Count,
    Checkbox,
    /// One selector for each rank of preference. The text has one site ID per line.
    Sites,
}

/// One setting. Empty text stands for its default.
pub struct Field {
    /// The name of the form control, which is that of the setting in an `apply` file where it has one.
    pub key: &'static str,
    pub section: Section,
    pub label: &'static str,
    pub hint: &'static str,
    pub control: Control,
    pub get: fn(&PolicySpec) -> String,
    pub set: fn(&mut PolicySpec, &str) -> Result<(), String>,
}

/// The text of a checkbox that is checked.
pub const CHECKED: &str = "yes";

macro_rules! retention_rule {
    ($rule:ident, $label:literal) => {
        Field {
            key: concat!("keep_", stringify!($rule)),
            section: Section::Retention,
            label: $label,
            hint: "",
            control: Control::Count,
            get: |spec| if spec.retention.$rule == 0 { String::new() } else { spec.retention.$rule.to_string() },
            set: |spec, text| count::<u32>(text).map(|count| spec.retention.$rule = count.unwrap_or(0)),
        }
    };
}

macro_rules! checkbox {
    ($key:literal, $section:ident, $label:literal, $hint:literal, $($path:ident).+) => {
        Field {
            key: $key,
            section: Section::$section,
            label: $label,
            hint: $hint,
            control: Control::Checkbox,
            get: |spec| if spec.$($path).+ { CHECKED.to_owned() } else { String::new() },
            set: |spec, text| {
                spec.$($path).+ = text == CHECKED;
                Ok(())
            },
        }
    };
}

/// All settings except the name, which cannot change, and whether the policy is paused.
pub static FIELDS: &[Field] = &[
    Field {
        key: "paths",
        section: Section::Data,
        label: "Paths",
        hint: "Directories or files in the cluster, one per line.",
        control: Control::Lines("/home"),
        get: |spec| spec.definition.paths.join("\n"),
        set: |spec, text| {
            spec.definition.paths = list::<RootPath>(text)?.into_iter().map(|path| path.0).collect();
            if spec.definition.paths.is_empty() { Err("enter at least one path".to_owned()) } else { Ok(()) }
        },
    },
    Field {
        key: "site",
        section: Section::Data,
        label: "Site",
        hint: "Where the backups are stored, in order of preference.",
        control: Control::Sites,
        get: |spec| spec.sites().iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"),
        set: |spec, text| {
            let sites = list::<u64>(text).ok().filter(|sites| !sites.is_empty()).ok_or("choose a site")?;
            spec.set_sites(sites.into_iter().map(SiteId).collect());
            Ok(())
        },
    },
    Field {
        key: "schedule",
        section: Section::Schedule,
        label: "Schedule",
        hint: "Such as `30 2 * * *`, `@daily` or `@every 15m`.",
        control: Control::Text("on demand"),
        get: |spec| spec.schedule.expression.clone().unwrap_or_default(),
        set: |spec, text| optional::<Expression>(text).map(|new| spec.schedule.expression = new.map(|new| new.0)),
    },
    Field {
        key: "timezone",
        section: Section::Schedule,
        label: "Time zone",
        hint: "Such as Europe/Berlin. Also applies to retention.",
        control: Control::Text("UTC"),
        get: |spec| spec.schedule.timezone.clone().unwrap_or_default(),
        set: |spec, text| optional::<TimeZone>(text).map(|new| spec.schedule.timezone = new.map(|new| new.0)),
    },
    retention_rule!(last, "Keep last"),
    retention_rule!(hourly, "Keep hourly"),
    retention_rule!(daily, "Keep daily"),
    retention_rule!(weekly, "Keep weekly"),
    retention_rule!(monthly, "Keep monthly"),
    retention_rule!(yearly, "Keep yearly"),
    Field {
        key: "exclude",
        section: Section::Exclusions,
        label: "Exclude",
        hint: "Patterns in gitignore syntax, one per line.",
        control: Control::Lines("*.tmp"),
        get: |spec| spec.definition.excludes.join("\n"),
        set: |spec, text| {
            list::<Pattern>(text).map(|new| spec.definition.excludes = new.into_iter().map(|new| new.0).collect())
        },
    },
    Field {
        key: "exclude_larger_than",
        section: Section::Exclusions,
        label: "Exclude files larger than",
        hint: "Such as 2GiB.",
        control: Control::Text("no limit"),
        get: |spec| spec.definition.exclude_larger_than.map(exact_bytes).unwrap_or_default(),
        set: |spec, text| optional::<Size>(text).map(|new| spec.definition.exclude_larger_than = new.map(|new| new.0)),
    },
    checkbox!(
        "exclude_caches",
        Exclusions,
        "Exclude caches",
        "directories with a CACHEDIR.TAG",
        definition.exclude_caches
    ),
    Field {
        key: "copies",
        section: Section::Copies,
        label: "Copies",
        hint: "By default, one at each site. The remaining sites take over from those that fail.",
        control: Control::Count,
        get: |spec| spec.copies.count.map(|count| count.to_string()).unwrap_or_default(),
        set: |spec, text| count::<u8>(text).map(|new| spec.copies.count = new),
    },
    checkbox!(
        "distinct_organization",
        Copies,
        "Distinct organizations",
        "for the cluster and each copy",
        copies.distinct.organization
    ),
    checkbox!(
        "distinct_location",
        Copies,
        "Distinct locations",
        "for the cluster and each copy",
        copies.distinct.location
    ),
    Field {
        key: "bandwidth_limit",
        section: Section::Transfer,
        label: "Bandwidth limit",
        hint: "The upload rate of all nodes combined, such as 10MiB/s.",
        control: Control::Text("no limit"),
        get: |spec| spec.bandwidth_limit.map(|rate| exact_bytes(rate) + "/s").unwrap_or_default(),
        set: |spec, text| {
            optional::<Rate>(text).map(|new| spec.bandwidth_limit = new.map(|new| new.0).filter(|rate| *rate > 0))
        },
    },
    Field {
        key: "continuous",
        section: Section::Transfer,
        label: "Send changes every",
        hint: "Protects changes between backups, such as 5s.",
        control: Control::Text("off"),
        get: |spec| spec.continuous.map(exact_duration).unwrap_or_default(),
        set: |spec, text| optional::<Period>(text).map(|new| spec.continuous = new.map(|new| new.0)),
    },
    Field {
        key: "keep_journal",
        section: Section::Transfer,
        label: "Keep changes for",
        hint: "How far before the newest backup they are kept, such as 7d.",
        control: Control::Text("1d"),
        get: |spec| spec.keep_journal.map(exact_duration).unwrap_or_default(),
        set: |spec, text| optional::<Period>(text).map(|new| spec.keep_journal = new.map(|new| new.0)),
    },
    Field {
        key: "tier_after",
        section: Section::Tiering,
        label: "Tier after",
        hint: "Frees the local replicas of backed-up data that was not accessed for this long, such as 90d.",
        control: Control::Text("never"),
        get: |spec| spec.tier_after.map(exact_duration).unwrap_or_default(),
        set: |spec, text| optional::<Period>(text).map(|new| spec.tier_after = new.map(|new| new.0)),
    },
    Field {
        key: "tier_watermark",
        section: Section::Tiering,
        label: "Tier above",
        hint: "Frees them while the cluster is fuller than this, such as 80%.",
        control: Control::Text("never"),
        get: |spec| spec.tier_watermark.map(|percent| format!("{percent}%")).unwrap_or_default(),
        set: |spec, text| optional::<Percent>(text).map(|new| spec.tier_watermark = new.map(|new| new.0)),
    },
    Field {
        key: "webhook",
        section: Section::Alerts,
        label: "Webhook",
        hint: "A URL that receives a JSON notification on failure and on recovery.",
        control: Control::Url,
        get: |spec| spec.schedule.webhook.clone().unwrap_or_default(),
        set: |spec, text| optional::<Webhook>(text).map(|new| spec.schedule.webhook = new.map(|new| new.0)),
    },
];

/// The longest single-line value, in bytes, and the most lines in a list. They bound the work of each preview.
const LENGTH_MAX: usize = 2048;
const LINES_MAX: usize = 1024;

fn optional<T: FromStr<Err: ToString>>(text: &str) -> Result<Option<T>, String> {
    match text.trim() {
        "" => Ok(None),
        text if text.len() > LENGTH_MAX => Err(format!("longer than {LENGTH_MAX} bytes")),
        text => text.parse().map(Some).map_err(|error: T::Err| error.to_string()),
    }
}

fn count<T: FromStr<Err: ToString>>(text: &str) -> Result<Option<T>, String> {
    optional(text).map_err(|reason| format!("expected a whole number: {reason}"))
}

/// Parses each line that is not blank. Spaces can be part of a path or pattern, so lines are not trimmed.
fn list<T: FromStr<Err: ToString>>(text: &str) -> Result<Vec<T>, String> {
    if text.lines().count() > LINES_MAX {
        return Err(format!("more than {LINES_MAX} lines: use `holdfast policy update` for such a list"));
    }
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| line.parse().map_err(|error: T::Err| error.to_string())).collect()
}
