//! The settings of a policy as form fields. The parsers are those of the CLI's flags.

use policy::{CHECKED, PolicyPatch, Setting};
use types::PolicySpec;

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
}

/// How a field is edited. Text controls have a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    Text(&'static str),
    Lines(&'static str),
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
}

impl Field {
    /// Returns the text of the field.
    pub fn get(&self, spec: &PolicySpec) -> String {
        let checkbox = |is_checked: bool| if is_checked { CHECKED.to_owned() } else { String::new() };
        match self.key {
            "site" => spec.sites.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"),
            "distinct_organization" => checkbox(spec.copies.distinct.organization),
            "distinct_location" => checkbox(spec.copies.distinct.location),
            _ => (self.setting().text)(spec),
        }
    }

    /// Changes the setting, or explains what is wrong with the text.
    pub fn set(&self, spec: &mut PolicySpec, text: &str) -> Result<(), String> {
        match self.key {
            "site" => {
                let sites = text.lines().map(str::parse).collect::<Result<Vec<_>, _>>();
                spec.sites = sites.ok().filter(|sites| !sites.is_empty()).ok_or("choose a site")?;
            }
            "distinct_organization" => spec.copies.distinct.organization = text == CHECKED,
            "distinct_location" => spec.copies.distinct.location = text == CHECKED,
            "paths" if text.trim().is_empty() => return Err("enter at least one path".to_owned()),
            _ => (self.setting().set)(spec, text)?,
        }
        Ok(())
    }

    fn setting(&self) -> &'static Setting<PolicySpec> {
        PolicyPatch::SETTINGS.iter().find(|setting| setting.key == self.key).expect("a test reads every field")
    }
}

const fn retention_rule(key: &'static str, label: &'static str) -> Field {
    Field { key, section: Section::Retention, label, hint: "", control: Control::Count }
}

/// All settings except the name, which cannot change, and whether the policy is paused.
pub static FIELDS: &[Field] = &[
    Field {
        key: "paths",
        section: Section::Data,
        label: "Paths",
        hint: "Directories or files in the cluster, one per line.",
        control: Control::Lines("/home"),
    },
    Field {
        key: "site",
        section: Section::Data,
        label: "Site",
        hint: "Where the backups are stored, in order of preference.",
        control: Control::Sites,
    },
    Field {
        key: "schedule",
        section: Section::Schedule,
        label: "Schedule",
        hint: "Such as `30 2 * * *`, `@daily` or `@every 15m`.",
        control: Control::Text("on demand"),
    },
    Field {
        key: "timezone",
        section: Section::Schedule,
        label: "Time zone",
        hint: "Such as Europe/Berlin. Also applies to retention.",
        control: Control::Text("UTC"),
    },
    retention_rule("keep_last", "Keep last"),
    retention_rule("keep_hourly", "Keep hourly"),
    retention_rule("keep_daily", "Keep daily"),
    retention_rule("keep_weekly", "Keep weekly"),
    retention_rule("keep_monthly", "Keep monthly"),
    retention_rule("keep_yearly", "Keep yearly"),
    Field {
        key: "keep_within",
        section: Section::Retention,
        label: "Keep within",
        hint: "Nobody can delete a younger backup, such as 3d. A lower value takes effect once the old one has passed.",
        control: Control::Text("no minimum"),
    },
    Field {
        key: "exclude",
        section: Section::Exclusions,
        label: "Exclude",
        hint: "Patterns in gitignore syntax, one per line.",
        control: Control::Lines("*.tmp"),
    },
    Field {
        key: "exclude_larger_than",
        section: Section::Exclusions,
        label: "Exclude files larger than",
        hint: "Such as 2GiB.",
        control: Control::Text("no limit"),
    },
    Field {
        key: "exclude_caches",
        section: Section::Exclusions,
        label: "Exclude caches",
        hint: "directories with a CACHEDIR.TAG",
        control: Control::Checkbox,
    },
    Field {
        key: "copies",
        section: Section::Copies,
        label: "Copies",
        hint: "By default, one at each site. The remaining sites take over from those that fail.",
        control: Control::Count,
    },
    Field {
        key: "distinct_organization",
        section: Section::Copies,
        label: "Distinct organizations",
        hint: "for the cluster and each copy",
        control: Control::Checkbox,
    },
    Field {
        key: "distinct_location",
        section: Section::Copies,
        label: "Distinct locations",
        hint: "for the cluster and each copy",
        control: Control::Checkbox,
    },
    Field {
        key: "bandwidth_limit",
        section: Section::Transfer,
        label: "Bandwidth limit",
        hint: "The upload rate of all nodes combined, such as 10MiB/s.",
        control: Control::Text("no limit"),
    },
    Field {
        key: "compression_level",
        section: Section::Transfer,
        label: "Compression level",
        hint: "From 1 to 19. Compresses data again, which saves space at the site and costs CPU time.",
        control: Control::Text("as stored"),
    },
    Field {
        key: "continuous",
        section: Section::Transfer,
        label: "Send changes every",
        hint: "Protects changes between backups, such as 5s.",
        control: Control::Text("off"),
    },
    Field {
        key: "keep_journal",
        section: Section::Transfer,
        label: "Keep changes for",
        hint: "How far before the newest backup they are kept, such as 7d.",
        control: Control::Text("1d"),
    },
    Field {
        key: "tier_after",
        section: Section::Tiering,
        label: "Tier after",
        hint: "Frees the local replicas of backed-up data that was not accessed for this long, such as 90d.",
        control: Control::Text("never"),
    },
    Field {
        key: "tier_watermark",
        section: Section::Tiering,
        label: "Tier above",
        hint: "Frees them while the cluster is fuller than this, such as 80%.",
        control: Control::Text("never"),
    },
];
