//! The TOML file of `holdfast apply`; `cluster-config/backup.toml` documents it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::path::{Path, PathBuf};

use policy::{ExportPatch, Name, Period, PolicyPatch, QuotaSize, RootPath, SchedulePatch};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};
use types::{Rank, UserRole};

use crate::commands::protection::site::SiteOptions;
use crate::{CliError, Result};

/// The text of a file, kept to report positions in it.
pub struct Source {
    path: PathBuf,
    text: String,
}

/// Everything that a file declares, by name.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Declarations {
    pub site: BTreeMap<Name, SiteEntry>,
    pub policy: BTreeMap<Name, PolicyEntry>,
    pub snapshot_schedule: BTreeMap<Name, Spanned<SchedulePatch>>,
    pub export: BTreeMap<String, Spanned<ExportEntry>>,
    /// By the address with its prefix length.
    pub address: BTreeMap<String, Spanned<AddressEntry>>,
    pub pool: BTreeMap<String, Spanned<PoolEntry>>,
    /// By the path of the directory.
    pub placement: BTreeMap<RootPath, Spanned<PlacementEntry>>,
    pub group: BTreeMap<String, Spanned<GroupEntry>>,
    pub user: BTreeMap<String, Spanned<UserEntry>>,
    /// By the path of the directory.
    pub quota: BTreeMap<RootPath, Spanned<QuotaEntry>>,
    /// By name or UID.
    pub user_quota: BTreeMap<String, Spanned<QuotaEntry>>,
    /// By name or GID.
    pub group_quota: BTreeMap<String, Spanned<QuotaEntry>>,
    pub notification: BTreeMap<String, Spanned<NotificationEntry>>,
}

/// `[export.NAME]`
#[derive(Deserialize)]
pub struct ExportEntry {
    pub path: RootPath,
    #[serde(default)]
    pub smb: bool,
    /// Each is `WHO=LEVEL`. If absent, the permissions are left as they are.
    pub allow: Option<Vec<String>>,
    /// All other keys, from the second pass.
    #[serde(skip)]
    pub patch: ExportPatch,
}

/// `[address."ADDRESS/LENGTH"]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddressEntry {
    #[serde(default)]
    pub interface: String,
}

/// `[pool.NAME]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoolEntry {
    pub erasure: String,
    pub erasure_after: Option<Period>,
    #[serde(default)]
    pub erasure_without_backup: bool,
}

/// `[placement."PATH"]`
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PlacementEntry {
    pub rank: Option<Rank>,
    pub locations: Vec<String>,
    pub organizations: Vec<String>,
    pub max_distance: Option<Period>,
    pub class: Option<types::DiskClass>,
    pub best_effort: bool,
}

/// `[group.NAME]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupEntry {
    pub gid: Option<u32>,
}

/// `[user.NAME]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserEntry {
    pub groups: Option<Vec<String>>,
    pub uid: Option<u32>,
    pub file_admin: Option<bool>,
    /// Read only when the user is created.
    pub password_file: Option<PathBuf>,
    pub role: Option<UserRole>,
    #[serde(default)]
    pub exports: Vec<String>,
    pub run_as: Option<String>,
    pub certificate_lifetime: Option<Period>,
    pub expires: Option<String>,
    pub output: Option<PathBuf>,
}

impl UserEntry {
    /// Returns whether the user gets a UID, by the rule of `user create`.
    pub const fn has_identity(&self) -> bool {
        self.role.is_none()
            || self.groups.is_some()
            || self.uid.is_some()
            || self.file_admin.is_some()
            || self.password_file.is_some()
    }
}

/// `[quota."PATH"]`, `[user_quota.USER]` or `[group_quota.GROUP]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaEntry {
    pub bytes: Option<QuotaSize>,
    pub inodes: Option<u64>,
}

/// `[notification.NAME]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NotificationEntry {
    #[serde(default)]
    pub email: Vec<String>,
    pub smtp: Option<String>,
    pub from: Option<String>,
    pub smtp_user: Option<String>,
    pub smtp_password_file: Option<PathBuf>,
    pub webhook_file: Option<PathBuf>,
    pub heartbeat_file: Option<PathBuf>,
}

/// `[site.NAME]`
#[derive(Deserialize)]
pub struct SiteEntry {
    pub url: Spanned<String>,
    pub passphrase_file: Option<PathBuf>,
    pub kit: Option<PathBuf>,
    /// All other keys. They are parsed in a second pass, because `serde(flatten)` discards positions.
    #[serde(skip)]
    pub options: SiteOptions,
}

/// `[policy.NAME]`
#[derive(Deserialize)]
pub struct PolicyEntry {
    #[serde(alias = "sites")]
    pub site: Spanned<SiteNames>,
    /// The position of the paths, which are part of `patch`.
    pub paths: Option<Spanned<IgnoredAny>>,
    /// All keys but the sites, from the second pass.
    #[serde(skip)]
    pub patch: PolicyPatch,
}

/// The sites of a policy.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected the name of a site, or a list of names")]
pub enum SiteNames {
    One(String),
    Several(Vec<String>),
}

impl SiteNames {
    pub fn as_slice(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }
}

impl Source {
    /// Reads a file, or standard input for `-`.
    pub fn read(path: PathBuf) -> Result<Self> {
        let text = if path == Path::new("-") {
            std::io::read_to_string(crate::ui::streams::StandardInput)
        } else {
            std::fs::read_to_string(&path)
        };
        Ok(Self { text: text.map_err(|source| CliError::local("read", &path, source))?, path })
    }

    /// Parses the file. Local paths in it are relative to its directory.
    pub fn parse(&self) -> Result<Declarations> {
        let mut file = parse(self)?;
        let mut paths = Vec::new();
        for SiteEntry { passphrase_file, kit, options, .. } in file.site.values_mut() {
            paths.extend([passphrase_file, kit, &mut options.ca_file, &mut options.credentials_file]);
        }
        for UserEntry { output, password_file, .. } in file.user.values_mut().map(Spanned::get_mut) {
            paths.extend([output, password_file]);
        }
        for entry in file.notification.values_mut().map(Spanned::get_mut) {
            paths.extend([&mut entry.smtp_password_file, &mut entry.webhook_file, &mut entry.heartbeat_file]);
        }
        for path in paths.into_iter().flatten().filter(|path| !path.as_os_str().is_empty()) {
            *path = self.path.parent().unwrap_or(&self.path).join(&path);
        }
        Ok(file)
    }

    /// Returns an error that names the entry `[kind.name]`.
    pub fn entry_error<T>(&self, kind: &str, name: &str, entry: &Spanned<T>, reason: impl Display) -> CliError {
        self.error(entry.span(), format!("{kind} {name}: {reason}"))
    }

    /// Formats an error as `FILE:LINE:COLUMN: reason`. The line is not quoted, because it may contain a secret.
    pub fn error(&self, span: Range<usize>, reason: impl Display) -> CliError {
        let lines = self.text.get(..span.start).unwrap_or(&self.text).split('\n');
        let (line, column) = lines.fold((0, 0), |(line, _), text| (line + 1, text.chars().count() + 1));
        CliError::usage(format!("{}:{line}:{column}: {reason}", self.path.display()))
    }
}

fn parse(source: &Source) -> Result<Declarations> {
    let located = |error: toml::de::Error| source.error(error.span().unwrap_or_default(), error.message());
    let root = DeTable::parse(&source.text).map_err(located)?;
    let mut file = Declarations::deserialize(Deserializer::from(root.clone())).map_err(located)?;
    let root = root.get_ref();
    for (name, site) in &mut file.site {
        site.options = other_keys(source, root, "site", &name.0, &["url", "passphrase_file", "kit"])?;
    }
    for (name, policy) in &mut file.policy {
        policy.patch = other_keys(source, root, "policy", &name.0, &["site", "sites"])?;
    }
    for (name, export) in &mut file.export {
        export.get_mut().patch = other_keys(source, root, "export", name, &["path", "smb", "allow"])?;
    }
    Ok(file)
}

/// Parses the table `[kind.name]` without the keys that the first pass has `consumed`.
fn other_keys<T: DeserializeOwned + Default>(
    source: &Source,
    root: &DeTable<'_>,
    kind: &str,
    name: &str,
    consumed: &[&str],
) -> Result<T> {
    let entry = root.get(kind).and_then(|entries| entries.get_ref().get(name));
    let Some(entry) = entry else { return Ok(T::default()) };
    let DeValue::Table(mut table) = entry.get_ref().clone() else { return Ok(T::default()) };
    for key in consumed {
        table.remove(*key);
    }
    T::deserialize(Deserializer::from(Spanned::new(entry.span(), table))).map_err(|error| {
        let mut reason = error.message().to_owned();
        // Serde ends this message with the fields of `T`, which lack the keys of the first pass.
        if reason.starts_with("unknown field") {
            reason = format!("{reason}, `{}`", consumed.join("`, `"));
        }
        source.error(error.span().unwrap_or_default(), reason)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_file_parses_with_and_without_optional_settings() {
        let example = include_str!("../../../../../../../cluster-config/backup.toml");
        let is_toml = |rest: &&str| rest.contains(" = ") || rest.starts_with('[');
        let uncommented = example.lines().map(|line| line.strip_prefix("# ").filter(is_toml).unwrap_or(line));
        for text in [example.to_owned(), uncommented.collect::<Vec<_>>().join("\n")] {
            let file = Source { path: "/etc/holdfast/backup.toml".into(), text }.parse().unwrap();
            assert_eq!(file.site.into_values().next().unwrap().kit.unwrap(), Path::new("/etc/holdfast/cloud.kit"));
        }
    }
}
