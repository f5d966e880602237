//! The page of one job: its progress, the share of each worker, and what went wrong.

use std::collections::BTreeMap;

use maud::{Markup, html};
use types::{Job, JobId, JobPhase, NodeId};
use web::format;
use wire::{InvalidMessage, JobName, v1};

use super::{duration, elapsed, rate};
use crate::pages::inventory::Inventory;
use crate::ui::{self, Tone};
use crate::{Page, PageResult, problem};

pub async fn show(page: Page, id: u64) -> PageResult {
    let name = JobName::backup(JobId(id)).to_string();
    let job = page.api().jobs().get(v1::GetJobRequest { name }).await?.into_inner();
    let job = Job::try_from(job.unpack::<v1::BackupJob>().ok_or(InvalidMessage::Missing { field: "details" })?)?;
    let inventory = Inventory::fetch(&page).await?;
    let cluster = page.api().cluster().status(v1::ClusterStatusRequest {}).await?.into_inner();
    let seconds = elapsed(&job, page.now());
    let body = html! {
        (problems(&page, &job))
        (totals(&job, seconds))
        @if !job.is_finished() { (ui::card("Progress", progress(&page, &job))) }
        (ui::card("Workers", workers(&job, &cluster.nodes, seconds)))
        (ui::card("Details", details(&page, &inventory, &job)))
    };
    Ok(page.render(&format!("Job {id}"), html! { div #job data-live[!job.is_finished()] { (body) } }))
}

fn problems(page: &Page, job: &Job) -> Markup {
    let unreadable = format::plural(job.totals.files_unreadable, "file", "files");
    html! {
        @if let JobPhase::Failed(reason) = &job.phase {
            (ui::alert(Tone::Bad, html! { strong { "The job failed and made no backup: " } (problem::note(page, reason.clone())) }))
        }
        @if job.is_partial() {
            (ui::alert(Tone::Bad, html! {
                strong { "The backup lacks " (unreadable) " that could not be read. " }
                "The next backup will retry them."
                (ui::shell_command("This lists them all:", "holdfast restore --kit FILE --dry-run"))
            }))
        }
        @if !job.totals.warnings.is_empty() {
            (ui::alert(Tone::Warn, html! { @for warning in &job.totals.warnings { div { (problem::note(page, warning.clone())) } } }))
        }
    }
}

fn totals(job: &Job, seconds: f64) -> Markup {
    let totals = &job.totals;
    let inodes = match totals.lins_in_set {
        0 => "files and folders".to_owned(),
        all => format!("of {} files and folders", format::count(all)),
    };
    let time = format!("{} {}", if job.is_finished() { "after" } else { "running for" }, duration(seconds));
    let objects = format!("in {}", format::plural(totals.objects, "object", "objects"));
    html! {
        div.stats {
            (ui::stat("State", ui::state(job.phase_name()), time))
            (ui::stat("Changed", format::count(totals.lins_changed), inodes))
            (ui::stat("Read", format::bytes(totals.bytes_plain), throughput(totals.bytes_plain, seconds)))
            (ui::stat("Uploaded", format::bytes(totals.bytes_uploaded), objects))
        }
    }
}

fn progress(page: &Page, job: &Job) -> Markup {
    let done = job.totals.units_done;
    let planned = job.totals.units;
    let is_committing = matches!(job.phase, JobPhase::Committing(_));
    let question = "Cancel this job? It will make no backup.";
    html! {
        (ui::progress(done, planned))
        p { (format::count(done)) " of " (format::plural(planned, "work unit", "work units")) " done" }
        @if page.may("Jobs/Cancel") && !is_committing {
            (page.button(&format!("/jobs/{}/cancel", job.id), "Cancel job", Some(question)))
        }
    }
}

/// Lists the current nodes, and removed ones that took part.
fn workers(job: &Job, nodes: &[v1::NodeStatus], seconds: f64) -> Markup {
    let nodes = nodes.iter().filter_map(|status| Some((status.node.as_ref()?, status.reachable)));
    let nodes: BTreeMap<_, _> = nodes.map(|(node, reachable)| (NodeId(node.id), (node, reachable))).collect();
    let mut read: BTreeMap<NodeId, u64> = nodes.keys().map(|id| (*id, 0)).collect();
    read.extend(job.totals.bytes_by_node.iter().copied());
    let rows = html! {
        @for (id, bytes) in &read {
            @let node = nodes.get(id);
            tr {
                td {
                    (node.map_or_else(|| format!("removed node {id}"), |(node, _)| node.name.clone()))
                    @if *id == job.coordinator { " " (ui::badge(Tone::Neutral, "coordinator")) }
                    @if !job.is_finished() && matches!(node, Some((_, false))) { " " (ui::state("unreachable")) }
                }
                td.share { (ui::progress(*bytes, job.totals.bytes_plain)) }
                td.num { (format::bytes(*bytes)) }
                td.num { (throughput(*bytes, seconds)) }
            }
        }
    };
    ui::table(&["Node", "Share of the data", "#Read", "#Average rate"], rows)
}

fn details(page: &Page, inventory: &Inventory, job: &Job) -> Markup {
    let kind = job.base.map_or_else(|| "full".to_owned(), |base| format!("incremental to backup {base}"));
    let backup = html! {
        @if matches!(job.phase, JobPhase::Succeeded(_)) {
            "number " (job.epoch.0) ", " (kind)
            @if page.may("Catalog/Browse") {
                " (" a href={ "/files?site=" (job.site.0) "&backup=" (job.epoch.0) } { "browse" } ")"
            }
        } @else {
            (kind)
        }
    };
    let mut facts = vec![
        ("Policy", inventory.policy_link(job.policy)),
        ("Site", html! { (inventory.site_name(job.site)) }),
        ("Backup", backup),
        ("Paths", html! { @for path in &job.definition.paths { div.mono { (ui::name(path.as_bytes())) } } }),
        ("Started", ui::time(job.started.seconds)),
    ];
    facts.extend(job.finished.map(|finished| ("Finished", ui::time(finished.seconds))));
    facts.extend((job.takeovers > 0).then(|| ("Coordinator changes", html! { (job.takeovers) })));
    ui::facts(&facts)
}

fn throughput(bytes: u64, seconds: f64) -> String {
    format!("{}/s", format::bytes(rate(bytes, seconds) as u64))
}
