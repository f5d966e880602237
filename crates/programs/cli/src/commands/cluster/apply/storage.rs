//! Plans how data is stored: the erasure coding of pools, the placement rules and the quotas of a file.

use std::time::Duration;

use client::Client;
use serde_json::json;
use types::{Account, Constraint, ErasurePolicy, ErrorKind, Limits, Lin};
use wire::v1;

use super::diff::Diff;
use super::file::{Declarations, PlacementEntry, QuotaEntry, Source};
use super::{Desired, Steps, with_undeclared};
use crate::accounts::{resolve_group, resolve_user};
use crate::commands::files::placement::{self, ConstraintOptions};
use crate::commands::files::quota::{prefetch_names, target};
use crate::commands::protection::settings::Fields;
use crate::commands::sharing::export;
use crate::ui::{Format, text};
use crate::{CliError, Result};

pub async fn plan_pools(source: &Source, declared: &Declarations, client: &Client) -> Result<Steps> {
    let fields = |scheme: &str, after: Option<Duration>, without_backup: bool| {
        vec![
            ("erasure", json!(scheme)),
            ("erasure_after", json!(after.map(text::exact_duration))),
            ("erasure_without_backup", json!(without_backup)),
        ]
    };
    let mut steps = Steps::new();
    for (name, entry) in &declared.pool {
        let wanted = entry.get_ref();
        let default = (wanted.erasure != "off").then_some(Duration::from_secs(ErasurePolicy::AFTER_SECONDS));
        let after = wanted.erasure_after.as_ref().map(|period| period.0).or(default);
        let request = v1::UpdatePoolRequest {
            name: name.clone(),
            erasure: Some(wanted.erasure.clone()),
            erasure_after: after.map(wire::duration_message),
            erasure_without_backup: Some(wanted.erasure_without_backup),
            ..Default::default()
        };
        let validation = v1::UpdatePoolRequest { validate_only: true, ..request.clone() };
        let refusals = [ErrorKind::InvalidRequest, ErrorKind::NotFound, ErrorKind::Conflict];
        let existing = match client.update_pool(validation).await {
            Err(error) if refusals.contains(&error.kind()) => {
                return Err(source.entry_error("pool", name, entry, error));
            }
            result => result?,
        };
        let current = match existing.pools.into_iter().find(|pool| pool.name == *name).and_then(|pool| pool.erasure) {
            Some(v1::ErasureSettings { scheme, after, without_backup, .. }) => {
                fields(&scheme, after.map(wire::whole_seconds).map(Duration::from_secs), without_backup)
            }
            None => fields("off", None, false),
        };
        let new = fields(&wanted.erasure, after, wanted.erasure_without_backup);
        steps.push((Diff::new("pool", name, Some(current), new), Desired::Pool(request)));
    }
    Ok(steps)
}

pub async fn plan_rules(source: &Source, declared: &Declarations, client: &Client) -> Result<Steps> {
    if declared.placement.is_empty() {
        return Ok(Steps::new());
    }
    let mut others = client.rules().await?;
    let mut steps = Steps::new();
    for (path, entry) in &declared.placement {
        let invalid = |reason: String| source.entry_error("placement", &path.0, entry, reason);
        let directory = export::directory(client, &path.0).await.map_err(|error| invalid(error.to_string()))?;
        let mut planned = steps.iter().map(|(_, desired)| desired);
        if planned.any(|other| matches!(other, Desired::Placement { directory: other, .. } if *other == directory)) {
            return Err(invalid("the file has another rule for this directory".to_owned()));
        }
        let PlacementEntry { rank, locations, organizations, max_distance, class, best_effort } =
            entry.get_ref().clone();
        let max_distance = max_distance.map(|period| period.0);
        let constraint = Constraint::from(ConstraintOptions { rank, locations, organizations, max_distance, class });
        let current = others.iter().position(|rule| Lin(rule.directory) == directory).map(|index| others.remove(index));
        let old = current.map(|rule| rule_fields(&placement::constraint(&rule), rule.best_effort));
        let diff = Diff::new("placement", &path.0, old, rule_fields(&constraint, best_effort));
        steps.push((diff, Desired::Placement { directory, constraint, best_effort }));
    }
    Ok(with_undeclared(steps, "placement", others.iter().map(placement::path)))
}

fn rule_fields(constraint: &Constraint, best_effort: bool) -> Fields {
    let Constraint { rank, locations, organizations, max_distance_us, class } = constraint;
    vec![
        ("rank", json!(rank)),
        ("locations", json!(locations)),
        ("organizations", json!(organizations)),
        ("max_distance", json!(max_distance_us.map(|micros| format!("{:?}", Duration::from_micros(micros))))),
        ("class", json!(class)),
        ("best_effort", json!(best_effort)),
    ]
}

pub async fn plan_quotas(source: &Source, declared: &Declarations, client: &Client, format: Format) -> Result<Steps> {
    let mut accounts = Vec::new();
    for (path, entry) in &declared.quota {
        let invalid = |error: CliError| source.entry_error("quota", &path.0, entry, error);
        let directory = export::directory(client, &path.0).await.map_err(invalid)?;
        accounts.push((Account::Directory(directory), path.0.clone(), entry));
    }
    for (user, entry) in &declared.user_quota {
        let invalid = |error: CliError| source.entry_error("user_quota", user, entry, error);
        let account = Account::User(resolve_user(client, user).await.map_err(invalid)?);
        prefetch_names(client, &[account]).await;
        accounts.push((account, target(account, b"", format), entry));
    }
    for (group, entry) in &declared.group_quota {
        let invalid = |error: CliError| source.entry_error("group_quota", group, entry, error);
        let account = Account::Group(resolve_group(client, group).await.map_err(invalid)?);
        prefetch_names(client, &[account]).await;
        accounts.push((account, target(account, b"", format), entry));
    }
    if accounts.is_empty() {
        return Ok(Steps::new());
    }
    let existing = client.quotas().await?;
    prefetch_names(client, &Vec::from_iter(existing.iter().map(|named| named.quota.account))).await;
    let mut steps = Steps::new();
    for (index, (account, name, entry)) in accounts.iter().enumerate() {
        if let Some((_, other, _)) = accounts.iter().take(index).find(|(other, ..)| other == account) {
            return Err(source.entry_error("quota", name, entry, format!("it is the same as that of {other}")));
        }
        let QuotaEntry { bytes, inodes } = entry.get_ref();
        let limits = Limits { bytes: bytes.as_ref().map(|size| size.0), inodes: *inodes };
        let current = existing.iter().find(|current| current.quota.account == *account);
        let diff =
            Diff::new("quota", name, current.map(|current| quota_fields(current.quota.limits)), quota_fields(limits));
        steps.push((diff, Desired::Quota(*account, limits)));
    }
    let others = existing.iter().filter(|other| accounts.iter().all(|(account, ..)| *account != other.quota.account));
    Ok(with_undeclared(steps, "quota", others.map(|other| target(other.quota.account, &other.path, format))))
}

fn quota_fields(Limits { bytes, inodes }: Limits) -> Fields {
    vec![("bytes", json!(bytes)), ("inodes", json!(inodes))]
}
