//! The throughput, IOPS and latency of all clients, and the clients that are connected.

use maud::{Markup, html};
use web::format;
use wire::v1::{self, ClientProtocol, IoTotals};

use crate::chart::{self, Series, Unit};
use crate::ui::{self, Tone};
use crate::{Page, PageResult};

/// Computes a figure from the totals of an interval and its length in seconds. Returns `None` if there is none.
type Measure = fn(&IoTotals, f64) -> Option<f64>;

pub async fn show(page: Page) -> PageResult {
    let report = page.api().activity().get(v1::GetActivityRequest {}).await?.into_inner();
    let unreachable = report.unreachable_nodes.join(", ");
    let body = html! {
        @if !unreachable.is_empty() {
            (ui::alert(Tone::Warn, format!("These figures leave out nodes that did not answer: {unreachable}.")))
        }
        (figures(&report))
        (charts(&page, &report))
        (ui::card("Connected clients", clients(&report, page.now())))
    };
    Ok(page.render("Activity", ui::live("activity", body)))
}

fn interval_seconds(report: &v1::ActivityReport) -> i64 {
    report.interval.map_or(1, |interval| interval.seconds.max(1))
}

fn throughput(totals: &IoTotals, seconds: f64) -> Option<f64> {
    (seconds > 0.0).then(|| totals.bytes as f64 / seconds)
}

fn request_rate(totals: &IoTotals, seconds: f64) -> Option<f64> {
    (seconds > 0.0).then(|| totals.requests as f64 / seconds)
}

/// Returns the mean time of a request, in seconds.
fn latency(totals: &IoTotals, _: f64) -> Option<f64> {
    (totals.requests > 0).then(|| totals.microseconds as f64 / totals.requests as f64 / 1e6)
}

/// Shows the newest interval.
fn figures(report: &v1::ActivityReport) -> Markup {
    let seconds = interval_seconds(report).unsigned_abs();
    let period = format::duration(seconds.saturating_mul(report.reads.len() as u64));
    let transfer = |label: &str, series: &[IoTotals]| {
        let rate = series.last().map_or(0, |totals| totals.bytes / seconds);
        let total: u64 = series.iter().map(|totals| totals.bytes).sum();
        ui::stat(label, format!("{}/s", format::bytes(rate)), format!("{} in the last {period}", format::bytes(total)))
    };
    let mut newest = IoTotals::default();
    for totals in [report.reads.last(), report.writes.last(), report.commits.last()].into_iter().flatten() {
        newest.requests += totals.requests;
        newest.microseconds += totals.microseconds;
    }
    let mean = latency(&newest, 0.0).map_or_else(|| "Idle".to_owned(), |mean| format!("{:.1} ms", mean * 1e3));
    html! {
        div.stats {
            (transfer("Read", &report.reads))
            (transfer("Written", &report.writes))
            (ui::stat("IOPS", format::count(newest.requests.div_ceil(seconds)), "reads, writes and commits"))
            (ui::stat("Latency", mean, "mean, within the cluster"))
        }
    }
}

fn charts(page: &Page, report: &v1::ActivityReport) -> Markup {
    let kinds = [("Reads", &report.reads), ("Writes", &report.writes), ("Commits", &report.commits)];
    // Commits transfer no blocks, so the first chart has no line for them.
    let charts: [(&str, Unit, Measure, usize); 3] = [
        ("Throughput", Unit::BytesPerSecond, throughput, 2),
        ("IOPS", Unit::PerSecond, request_rate, 3),
        ("Latency", Unit::Seconds, latency, 3),
    ];
    let figures = charts.map(|(title, unit, measure, lines)| {
        let series: Vec<Series> =
            kinds.into_iter().take(lines).map(|(name, totals)| line(report, name, totals, measure)).collect();
        chart::render(title, unit, &series, &page.zone)
    });
    html! { div.charts { @for figure in &figures { (figure) } } }
}

/// Returns a point at the end of each interval for which `measure` has a figure.
fn line(report: &v1::ActivityReport, name: &str, intervals: &[IoTotals], measure: Measure) -> Series {
    let seconds = interval_seconds(report);
    let mut time = report.end_time.unwrap_or_default().seconds - seconds * intervals.len() as i64;
    let mut points = Vec::new();
    for totals in intervals {
        time += seconds;
        points.extend(measure(totals, seconds as f64).map(|value| (time, value)));
    }
    Series { name: name.to_owned(), points }
}

fn clients(report: &v1::ActivityReport, now: i64) -> Markup {
    if report.clients.is_empty() {
        return ui::empty("No clients", "Mounts, NFS clients and SMB clients appear here while they are connected.");
    }
    let table = ui::Table::of(&report.clients)
        .column("Protocol", |client| protocol_name(client.protocol()))
        .column("Client", |client| ui::name(client.name.as_bytes()))
        .column("User", |client| &client.user)
        .column("Server", |client| &client.server)
        .column("Connected", |client| ui::ago_or(now, client.start_time, ""));
    html! {
        (table)
        @if report.omitted_clients > 0 { p.muted { "And " (format::count(report.omitted_clients)) " more." } }
    }
}

const fn protocol_name(protocol: ClientProtocol) -> &'static str {
    match protocol {
        ClientProtocol::Native => "Holdfast",
        ClientProtocol::Nfs => "NFS",
        ClientProtocol::Smb => "SMB",
        ClientProtocol::Unspecified => "unknown",
    }
}
