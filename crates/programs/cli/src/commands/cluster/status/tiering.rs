//! The tiering section of `holdfast status`.

use serde_json::{Value, json};
use wire::v1;

use crate::error::CliError;
use crate::ui::output::Output;
use crate::ui::text;

pub fn value(status: &v1::TieringStatus) -> Value {
    let site = |site: &v1::SiteTiering| {
        json!({
            "site": site.name,
            "has_tiering_key": site.has_tiering_key,
            "has_private_key": site.has_private_key,
            "tiered_blocks": site.tiered_blocks,
            "tiered_bytes": site.tiered_bytes,
        })
    };
    json!({ "sites": status.sites.iter().map(site).collect::<Vec<_>>(), "problems": status.problems })
}

pub fn print(status: &v1::TieringStatus, output: &mut Output) -> Result<(), CliError> {
    let usage = |site: &v1::SiteTiering| {
        let key = match (site.has_private_key, site.has_tiering_key) {
            (true, _) => "the nodes hold its private key until the recovery has ended",
            (false, true) => "the nodes hold its tiering key",
            (false, false) => "this node lacks its tiering key",
        };
        format!("Site {}: {} tiered; {key}", site.name, text::bytes(site.tiered_bytes))
    };
    let sites = status
        .sites
        .iter()
        .filter(|site| site.has_private_key || site.has_tiering_key || site.tiered_blocks > 0)
        .map(usage);
    let lines: Vec<_> = sites.collect();
    if lines.is_empty() { Ok(()) } else { output.result(format!("\n{}", lines.join("\n")), &Value::Null) }
}
