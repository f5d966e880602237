//! The settings of a policy as form fields. The parsers are those of the CLI's flags.

use policy::{CHECKED, PolicyPatch, Setting};
use types::PolicySpec;

use crate::presets::Presets;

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
    Presets(Presets),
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
    const fn hint(self, hint: &'static str) -> Self {
        Self { hint, ..self }
    }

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

const fn field(section: Section, key: &'static str, label: &'static str, control: Control) -> Field {
    Field { key, section, label, hint: "", control }
}

/// All settings except the name, which cannot change, and whether the policy is paused.
pub static FIELDS: &[Field] = &[
    field(Section::Data, "paths", "Paths", Control::Lines("/home"))
        .hint("Folders or files in the cluster, one per line."),
    field(Section::Data, "site", "Site", Control::Sites).hint("Where the backups are stored, in order of preference."),
    field(Section::Schedule, "schedule", "Schedule", Control::Presets(Presets::schedules("On demand"))),
    field(Section::Schedule, "timezone", "Time zone", Control::Text("UTC"))
        .hint("Such as Europe/Berlin. Also applies to retention."),
    field(Section::Retention, "keep_last", "Keep last", Control::Count),
    field(Section::Retention, "keep_hourly", "Keep hourly", Control::Count),
    field(Section::Retention, "keep_daily", "Keep daily", Control::Count),
    field(Section::Retention, "keep_weekly", "Keep weekly", Control::Count),
    field(Section::Retention, "keep_monthly", "Keep monthly", Control::Count),
    field(Section::Retention, "keep_yearly", "Keep yearly", Control::Count),
    field(Section::Retention, "keep_within", "Keep within", Control::Presets(Presets::periods("No minimum")))
        .hint("Nobody can delete a younger backup. A lower value takes effect once the old one has passed."),
    field(Section::Exclusions, "exclude", "Exclude", Control::Lines("*.tmp"))
        .hint("Patterns in gitignore syntax, one per line."),
    field(Section::Exclusions, "exclude_larger_than", "Exclude files larger than", Control::Text("no limit"))
        .hint("Such as 2GiB."),
    field(Section::Exclusions, "exclude_caches", "Exclude caches", Control::Checkbox)
        .hint("folders with a CACHEDIR.TAG"),
    field(Section::Copies, "copies", "Copies", Control::Count)
        .hint("By default, one at each site. The remaining sites take over from those that fail."),
    field(Section::Copies, "distinct_organization", "Distinct organizations", Control::Checkbox)
        .hint("for the cluster and each copy"),
    field(Section::Copies, "distinct_location", "Distinct locations", Control::Checkbox)
        .hint("for the cluster and each copy"),
    field(Section::Transfer, "bandwidth_limit", "Bandwidth limit", Control::Text("no limit"))
        .hint("The upload rate of all nodes combined, such as 10MiB/s."),
    field(Section::Transfer, "compression_level", "Compression level", Control::Text("as stored"))
        .hint("From 1 to 19. Compresses data again, which saves space at the site and costs CPU time."),
    field(Section::Transfer, "continuous", "Send changes every", Control::Presets(Presets::intervals("Off")))
        .hint("Protects changes between backups."),
    field(
        Section::Transfer,
        "keep_journal",
        "Keep changes for",
        Control::Presets(Presets::periods("The default of a day")),
    )
    .hint("How far before the newest backup they are kept."),
    field(Section::Tiering, "tier_after", "Tier after", Control::Presets(Presets::periods("Never")))
        .hint("Frees the local replicas of backed-up data that was not accessed for this long."),
    field(Section::Tiering, "tier_watermark", "Tier above", Control::Text("never"))
        .hint("Frees them while the cluster is fuller than this, such as 80%."),
];
