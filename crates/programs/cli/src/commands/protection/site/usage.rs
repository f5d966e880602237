//! `holdfast site usage`.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use site::Usage;
use wire::v1;

use crate::ui::text;
use crate::{CliError, Invocation, Result};

/// Arguments of `site usage`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Site name
    name: String,
    /// Estimate costs with the prices in this TOML file
    ///
    /// Its keys are currency, storage_per_gb_month, download_per_gb, upload_per_gb, thaw_per_gb, writes_per_1000 and
    /// reads_per_1000. What is left out is free.
    #[arg(long, value_name = "FILE")]
    prices: Option<PathBuf>,
}

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let prices = self.prices.as_deref().map(read_prices).transpose()?;
        let prices = prices.as_ref();
        let client = invocation.connect().await?;
        let site = client.get_site(&self.name).await?;
        let v1::SiteUsage { stored_bytes, is_estimate, work } =
            client.site_usage(v1::GetSiteUsageRequest { site: site.id.0 }).await?;
        let mut total = Usage::default();
        let mut rows = Vec::new();
        for v1::site_usage::Work { kind, writes, reads, deletes, bytes_up, bytes_down } in work {
            let usage = Usage { writes, reads, deletes, bytes_up, bytes_down };
            total += usage;
            rows.push((kind, usage));
        }
        let value = json!({
            "site": site.name,
            "stored_bytes": stored_bytes,
            "stored_bytes_estimated": is_estimate,
            "work": serde_json::Map::from_iter(rows.iter().map(|(kind, usage)| (kind.clone(), json!(usage)))),
            "total": total,
            "currency": prices.map(|prices| &prices.currency),
            "storage_cost": prices.map(|prices| prices.storage(stored_bytes)),
            "traffic_cost": prices.map(|prices| prices.of(&total)),
        });
        let source = if is_estimate { " as of its last verification" } else { "" };
        let cost = prices.map(|prices| format!(", for {} a month", prices.format(prices.storage(stored_bytes))));
        let line = format!("site {} stores {}{source}", site.name, text::bytes(stored_bytes));
        invocation.output.result(line + &cost.unwrap_or_default(), &value)?;
        rows.push(("total".to_owned(), total));
        let cells = |(kind, usage): (String, Usage)| {
            let counts = [usage.writes, usage.reads, usage.deletes].map(|count| count.to_string());
            let cells = [kind].into_iter().chain(counts).chain([usage.bytes_up, usage.bytes_down].map(text::bytes));
            cells.chain(prices.map(|prices| prices.format(prices.of(&usage)))).collect()
        };
        let mut headings = vec!["LAST 30 DAYS", "WRITES", "READS", "DELETES", "UPLOADED", "DOWNLOADED"];
        headings.extend(prices.map(|_| "COST"));
        invocation.output.section(&headings, rows.into_iter().map(cells).collect())
    }
}

/// Reads a provider's prices from a TOML file.
pub fn read_prices(path: &Path) -> Result<site::Prices> {
    let bytes = runtime::Files::real().read(path)?;
    toml::from_str(&String::from_utf8_lossy(&bytes))
        .map_err(|error| CliError::usage(format!("invalid prices in {}: {}", path.display(), error.message())))
}
