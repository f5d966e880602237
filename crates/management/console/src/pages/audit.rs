//! The audit log, newest event first.

use std::collections::BTreeSet;

use maud::{Markup, html};
use types::problem::Problem;
use web::format;
use wire::v1;

use super::browser::location::number;
use super::names::Names;
use crate::ui::{self, Tone};
use crate::{Page, PageResult, problem};

const EVENTS_PER_PAGE: u32 = 50;

pub async fn log(page: Page) -> PageResult {
    let before = number(&page, "before")?;
    let request = v1::ListAuditRequest { before, page_size: EVENTS_PER_PAGE, ..Default::default() };
    let v1::ListAuditResponse { records, truncated, next_page_token, .. } =
        page.api().audit().list(request).await?.into_inner();
    let has_more = !next_page_token.is_empty();
    let cluster = page.api().cluster().status(v1::ClusterStatusRequest {}).await?.into_inner();
    let uids: BTreeSet<u32> = records.iter().filter_map(v1::AuditRecord::uid).collect();
    let names = Names::fetch(&page, uids, BTreeSet::new()).await?;
    let node_name = |id: u64| cluster.node_name(id);
    let user_name = |uid| names.user(uid);
    let table = ui::Table::of(&records)
        .column("Time", |record| html! { @if let Some(at) = record.at { (ui::time(at.seconds)) } })
        .styled("Principal", "principal", |record| ui::name(record.principal_name(user_name, node_name).as_bytes()))
        .styled("Action", "mono", |record| &record.action)
        .column("Resource", |record| ui::name(record.resource.as_bytes()))
        .styled("Node", "nowrap", |record| node_name(record.node))
        .column("Result", result);
    let empty = ui::empty("No events", "Administrative actions and their results are recorded here.");
    let body = html! {
        (table.or(empty))
        nav.pager aria-label="Pages" {
            @if !has_more && truncated > 0 {
                span.muted { (format::plural(truncated, "older event has", "older events have")) " been dropped." }
            }
            @if before.is_some() { a.button href="/audit" { "Newest" } }
            @if let Some(last) = records.last().filter(|_| has_more) {
                a.button href={ "/audit?before=" (last.revision) } { "Older" }
            }
        }
    };
    Ok(page.render("Audit log", body))
}

fn result(record: &v1::AuditRecord) -> Markup {
    let Some(error) = &record.error else { return html! { (ui::badge(Tone::Good, "ok")) (record.repetitions()) } };
    html! { (ui::badge(Tone::Bad, "rejected")) " " span.muted { (problem::text(&Problem::from(error).text)) } (record.repetitions()) }
}
