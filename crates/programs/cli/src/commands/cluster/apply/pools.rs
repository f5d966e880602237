//! Plans the erasure coding of the pools of a file.

use std::time::Duration;

use client::Client;
use serde_json::json;
use types::{ErasurePolicy, ErrorKind};
use wire::v1;

use super::diff::Diff;
use super::file::{Declarations, Source};
use super::{Desired, Steps};
use crate::error::CliError;
use crate::ui::text;

pub async fn plan(source: &Source, declared: &Declarations, client: &Client) -> Result<Steps, CliError> {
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
        let existing = match client.update_pool(v1::UpdatePoolRequest { validate_only: true, ..request.clone() }).await
        {
            Err(error)
                if matches!(error.kind(), ErrorKind::InvalidRequest | ErrorKind::NotFound | ErrorKind::Conflict) =>
            {
                return Err(source.entry_error("pool", name, entry, error.to_string()));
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
