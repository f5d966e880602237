//! Plans the placement rules of a file.

use std::time::Duration;

use client::Client;
use serde_json::json;
use types::{Constraint, Lin};

use super::diff::Diff;
use super::file::{Declarations, PlacementEntry, Source};
use super::{Desired, Steps, with_undeclared};
use crate::commands::files::placement::{self, ConstraintOptions};
use crate::commands::protection::settings::Fields;
use crate::commands::sharing::export;
use crate::error::CliError;

pub async fn plan(source: &Source, declared: &Declarations, client: &Client) -> Result<Steps, CliError> {
    if declared.placement.is_empty() {
        return Ok(Steps::new());
    }
    let mut others = client.rules().await?;
    let mut steps = Steps::new();
    for (path, entry) in &declared.placement {
        let invalid = |reason: String| source.entry_error("placement", &path.0, entry, reason);
        let directory = export::directory(client, &path.0).await.map_err(|error| invalid(error.to_string()))?;
        if steps
            .iter()
            .any(|(_, other)| matches!(other, Desired::Placement { directory: other, .. } if *other == directory))
        {
            return Err(invalid("the file has another rule for this directory".to_owned()));
        }
        let PlacementEntry { rank, locations, organizations, max_distance, class, best_effort } =
            entry.get_ref().clone();
        placement::check_class_support(client, class).await?;
        let max_distance = max_distance.map(|period| period.0);
        let constraint = Constraint::from(ConstraintOptions { rank, locations, organizations, max_distance, class });
        let current = others.iter().position(|rule| Lin(rule.directory) == directory).map(|index| others.remove(index));
        let old = current.map(|rule| fields(&placement::constraint(&rule), rule.best_effort));
        let diff = Diff::new("placement", &path.0, old, fields(&constraint, best_effort));
        steps.push((diff, Desired::Placement { directory, constraint, best_effort }));
    }
    Ok(with_undeclared(steps, "placement", others.iter().map(placement::path)))
}

fn fields(constraint: &Constraint, best_effort: bool) -> Fields {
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
