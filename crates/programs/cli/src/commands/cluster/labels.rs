//! The options and the output that commands share for node labels.

use clap::Args;
use serde_json::{Value, json};
use types::{Labels, Rank};
use wire::{Numbered as _, v1};

/// What is declared about a node. An omitted option keeps the configured or current value.
#[derive(Debug, Args)]
pub struct LabelOptions {
    /// Who operates the node; '' clears it
    #[arg(long, value_name = "NAME")]
    organization: Option<String>,
    /// The node's failure domain, such as a city or a building; '' clears it
    #[arg(long, value_name = "NAME")]
    location: Option<String>,
    /// The node's rank: A, B or C; see `node diagnose`
    #[arg(long)]
    rank: Option<Rank>,
    /// Class of the building: A (data center), B (server room) or C (anything else)
    #[arg(long, value_name = "CLASS")]
    building: Option<Rank>,
    /// Class of the power supply: A (UPS and generator), B (UPS) or C (unprotected)
    #[arg(long, value_name = "CLASS")]
    power: Option<Rank>,
}

impl From<LabelOptions> for v1::NodeLabels {
    fn from(LabelOptions { organization, location, rank, building, power }: LabelOptions) -> Self {
        let number = |rank: Option<Rank>| rank.map_or(0, Rank::number);
        Self { organization, location, rank: number(rank), building: number(building), power: number(power) }
    }
}

/// Returns the labels in a response.
pub fn of(message: Option<&v1::NodeLabels>) -> Labels {
    message.and_then(|message| message.clone().applied_to(Labels::default()).ok()).unwrap_or_default()
}

pub fn value(Labels { organization, location, rank, building, power }: &Labels) -> Value {
    json!({ "organization": organization, "location": location, "rank": rank, "building": building, "power": power })
}
