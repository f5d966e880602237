//! `holdfast node diagnose`: shows the rank that a member or a candidate qualifies for.

use clap::Args;
use serde_json::{Value, json};
use types::{NodeId, Rank};
use wire::{Numbered as _, v1};

use crate::commands::cluster::labels::{self, LabelOptions};
use crate::{Invocation, Result};

/// Arguments of `node diagnose`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Name or ID of a member [default: the connected node]
    node: Option<String>,
    /// Diagnose the local node as a candidate for the cluster of this join token, which stays valid
    #[arg(long, conflicts_with = "node")]
    token: Option<String>,
    #[command(flatten)]
    labels: LabelOptions,
}

pub async fn run(Arguments { node, token, labels }: Arguments, invocation: &mut Invocation) -> Result<()> {
    let is_candidate = token.is_some();
    if is_candidate {
        invocation.cluster.select_local_node()?;
    }
    let client = invocation.connect().await?;
    let node = match node {
        Some(name) => Some(NodeId(super::resolve(&client.status().await?, &name)?)),
        None => None,
    };
    let report = match token {
        Some(token) => client.diagnose_candidate(token, labels.into()).await?,
        None => client.diagnose_member(node, labels.into()).await?,
    };
    invocation.output.text_table(&["CRITERION", "VALUE", "RANK"], report.criteria.iter().map(cells))?;
    invocation.output.result(conclusion(&report, is_candidate), &value(&report))
}

fn rank(number: i32) -> Option<Rank> {
    Rank::from_number("rank", number).ok()
}

fn cells(criterion: &v1::Criterion) -> Vec<String> {
    let rank = rank(criterion.rank);
    let value = match (criterion.value, rank) {
        (Some(value), _) => format!("{value:.2} {}", criterion.unit),
        (None, Some(_)) => "declared".to_owned(),
        (None, None) => "no outage recorded".to_owned(),
    };
    vec![criterion.name.replace('_', " "), value, rank.map_or_else(|| "-".to_owned(), |rank| rank.to_string())]
}

fn conclusion(report: &v1::DiagnosisReport, is_candidate: bool) -> String {
    let name = &report.name;
    let rank = rank(report.rank).unwrap_or_default();
    let labels = labels::of(report.labels.as_ref());
    let found = format!("node {name} qualifies for rank {rank}, as measured by {}", report.probers.join(", "));
    let found = found + &report.quote.as_ref().map(quote).unwrap_or_default();
    let options = format!("--rank {rank} --building {} --power {}", labels.building, labels.power);
    if is_candidate {
        format!("{found}\nto accept, run: holdfast cluster join TOKEN {options}")
    } else if labels.rank == rank {
        found
    } else {
        format!("{found}\nits rank is {}; to change that, run: holdfast node update {name} {options}", labels.rank)
    }
}

fn quote(quote: &v1::LendingQuote) -> String {
    let v1::LendingQuote { currency, factor, lent_rate, used_rate, lent_gb, monthly_empty, monthly_full, unit_price } =
        quote;
    format!(
        "\nat that rank its lender is paid {lent_rate} {currency} a month per GB lent and {used_rate} per GB used \
         (factor {factor}); owners pay {unit_price} per GB\nits {lent_gb} GB earn from {monthly_empty} a month when \
         empty to {monthly_full} when full"
    )
}

fn value(report: &v1::DiagnosisReport) -> Value {
    let criterion = |found: &v1::Criterion| {
        (found.name.clone(), json!({ "value": found.value, "unit": found.unit, "rank": rank(found.rank) }))
    };
    json!({
        "name": report.name,
        "rank": rank(report.rank),
        "labels": labels::value(&labels::of(report.labels.as_ref())),
        "probers": report.probers,
        "quote": report.quote,
        "criteria": report.criteria.iter().map(criterion).collect::<serde_json::Map<String, Value>>(),
    })
}
