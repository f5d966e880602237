//! The components that pages are built from. All text is HTML-escaped.

use maud::{Markup, Render, html};
use web::format;

/// What a color says about a state. It is displayed as its CSS class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Tone {
    /// It is as it should be.
    Good,
    /// It may need attention.
    Warn,
    /// It has failed.
    Bad,
    /// It is in progress, or worth knowing.
    Info,
    /// None of these.
    Neutral,
}

/// A state in a word or two.
pub fn badge(tone: Tone, text: impl Render) -> Markup {
    html! { span class={ "badge " (tone) } { (text) } }
}

/// A message that spans the page.
pub fn alert(tone: Tone, text: impl Render) -> Markup {
    let role = if tone == Tone::Bad { "alert" } else { "status" };
    html! { div class={ "alert " (tone) } role=(role) { (text) } }
}

/// A hint or an opaque message from the API, in which text between backticks is shown as code.
pub fn message(text: &str) -> Markup {
    html! {
        @for (index, part) in web::name::display(text.as_bytes()).split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A section with a heading.
pub fn card(title: impl Render, body: impl Render) -> Markup {
    html! { section.card { h2 { (title) } (body) } }
}

/// A key figure, for a `div.stats`.
pub fn stat(label: impl Render, value: impl Render, detail: impl Render) -> Markup {
    html! { div.card.stat { div.label { (label) } div.value { (value) } div.detail { (detail) } } }
}

/// Says so if the figures of retained space are not current. `now` is in Unix seconds.
pub fn measurement(space: &wire::v1::RetainedSpace, now: i64) -> Markup {
    html! {
        @if let Some(time) = space.measure_time {
            span.muted { "(sizes measured " (ago(now, time.seconds)) ")" }
        } @else if space.truncated {
            span.muted { "(sizes are lower bounds, and still being measured)" }
        }
    }
}

/// A table of `tr` elements. A heading that starts with `#` is right-aligned, as are cells with the class `num`.
pub fn table(headings: &[&str], rows: impl Render) -> Markup {
    html! {
        div.table {
            table {
                thead { tr {
                    @for heading in headings {
                        th.num[heading.starts_with('#')] scope="col" { (heading.trim_start_matches('#')) }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// Like [`table`], but shows `empty` if there are no rows.
pub fn table_or(headings: &[&str], rows: Markup, empty: Markup) -> Markup {
    if rows.0.is_empty() { empty } else { table(headings, rows) }
}

/// Builds a [`table`] with a row for each item, one column at a time, so that each heading stands beside its cells.
pub struct Table<T> {
    headings: Vec<String>,
    rows: Vec<(T, Markup)>,
}

impl<T: Copy> Table<T> {
    pub fn of(items: impl IntoIterator<Item = T>) -> Self {
        Self { headings: Vec::new(), rows: items.into_iter().map(|item| (item, Markup::default())).collect() }
    }

    pub fn column<R: Render>(self, heading: &str, cell: impl Fn(T) -> R) -> Self {
        self.styled(heading, "", cell)
    }

    /// Adds a right-aligned column.
    pub fn number<R: Render>(self, heading: &str, cell: impl Fn(T) -> R) -> Self {
        self.styled(&format!("#{heading}"), "num", cell)
    }

    /// Adds a column whose cells have a CSS class.
    pub fn styled<R: Render>(mut self, heading: &str, class: &str, cell: impl Fn(T) -> R) -> Self {
        self.headings.push(heading.to_owned());
        for (item, row) in &mut self.rows {
            row.0 += &html! { td class=[(!class.is_empty()).then_some(class)] { (cell(*item)) } }.0;
        }
        self
    }

    /// Lets `add` add columns, if they are needed.
    pub fn only_if(self, is_needed: bool, add: impl FnOnce(Self) -> Self) -> Self {
        if is_needed { add(self) } else { self }
    }

    /// Renders the table, or `empty` if it has no rows.
    pub fn or(self, empty: Markup) -> Markup {
        if self.rows.is_empty() { empty } else { self.render() }
    }
}

impl<T> Render for Table<T> {
    fn render(&self) -> Markup {
        let headings: Vec<_> = self.headings.iter().map(String::as_str).collect();
        table(&headings, html! { @for (_, cells) in &self.rows { tr { (cells) } } })
    }
}

/// Stands in for an empty list, and says how to fill it.
pub fn empty(title: impl Render, hint: impl Render) -> Markup {
    html! { div.empty { strong { (title) } (hint) } }
}

/// A list of names and values.
pub fn facts(facts: &[(&str, Markup)]) -> Markup {
    html! { dl.facts { @for (name, value) in facts { dt { (name) } dd { (value) } } } }
}

/// A form control with its label, and a hint unless that is empty.
pub fn field(label: impl Render, hint: &str, control: impl Render) -> Markup {
    html! { label.field { span { (label) } (control) @if !hint.is_empty() { small { (message(hint)) } } } }
}

/// A fold for what is meant for a shell. Commands and their options appear nowhere else.
pub fn shell(body: Markup) -> Markup {
    shell_fold(&body, false)
}

/// Like [`shell`], but unfolded, for a page on which the shell is the only way on.
pub fn open_shell(body: Markup) -> Markup {
    shell_fold(&body, true)
}

fn shell_fold(body: &Markup, is_open: bool) -> Markup {
    // A live region keeps a fold open by its ID.
    let id = hex::encode(&blake3::hash(body.0.as_bytes()).as_bytes()[..4]);
    html! { details.shell id={ "shell-" (id) } open[is_open] { summary { "In a shell" } (body) } }
}

/// A [`shell`] fold with one command, and a sentence that says what it is for.
pub fn shell_command(purpose: &str, text: &str) -> Markup {
    shell(html! { p { (purpose) } (command(text)) })
}

/// A command or another text to copy, which one click selects.
pub fn command(text: &str) -> Markup {
    html! { pre.command { (web::name::display(text.as_bytes())) } }
}

/// A button that saves `text` as a file. The text is part of the page, so the node need not keep it.
pub fn download(file_name: &str, text: &str, label: &str) -> Markup {
    let url = format!("data:application/octet-stream,{}", web::name::encode(text.as_bytes()));
    html! { a.button.primary href=(url) download=(file_name) { (label) } }
}

/// A bar that is filled to `done` of `total`.
pub fn progress(done: u64, total: u64) -> Markup {
    html! { progress value=(done.min(total)) max=(total.max(1)) {} }
}

/// A time, given in seconds since the Unix epoch. `console.js` converts it from UTC to the browser's time zone.
pub fn time(seconds: i64) -> Markup {
    html! { time data-seconds=(seconds) { (format::time(seconds)) } }
}

/// A time relative to `now`, with the exact time as its tooltip. Both are seconds since the Unix epoch.
pub fn ago(now: i64, seconds: i64) -> Markup {
    let distance = now.abs_diff(seconds);
    let rounded = format::duration(if distance < 60 { distance } else { distance / 60 * 60 });
    let text = if seconds > now { format!("in {rounded}") } else { format!("{rounded} ago") };
    html! { time data-seconds=(seconds) title=(format::time(seconds)) { (text) } }
}

/// A [`time`], followed by its distance from `now`.
pub fn time_and_age(now: i64, seconds: i64) -> Markup {
    html! { (time(seconds)) " " span.muted { (ago(now, seconds)) } }
}

/// Like [`ago`], for a time in a response. Shows `absent` if there is none.
pub fn ago_or(now: i64, time: Option<wire::v1::Timestamp>, absent: &str) -> Markup {
    time.map_or_else(|| html! { span.muted { (absent) } }, |time| ago(now, time.seconds))
}

/// When a schedule runs, in words, with its expression as the tooltip.
pub fn schedule(spec: &types::ScheduleSpec) -> Markup {
    let words = policy::schedule::Calendar::of(spec).ok().flatten().map(|calendar| calendar.describe());
    html! { span title=[&spec.expression] { (words.as_ref().or(spec.expression.as_ref()).map_or("On demand", String::as_str)) } }
}

/// A file name or path, which cannot affect the text around it.
pub fn name(bytes: &[u8]) -> Markup {
    html! { bdi.name { (web::name::display(bytes)) } }
}

/// A region that is refreshed from the page's URL every few seconds. `id` must be unique in the page.
pub fn live(id: &str, body: impl Render) -> Markup {
    html! { div id=(id) data-live { (body) } }
}

/// A line icon, given as SVG path data on a grid of 24 by 24.
pub fn icon(outline: &str) -> Markup {
    html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { path d=(outline) {} } }
}

/// The badge for a state of a schedule, job or site, as the API names it.
pub fn state(name: &str) -> Markup {
    let tone = match name {
        "ok" | "succeeded" => Tone::Good,
        "running" | "packing" | "coalescing" | "committing" => Tone::Info,
        "new" | "queued" | "cancelled" => Tone::Neutral,
        "paused" | "partial" | "read-only" => Tone::Warn,
        _ => Tone::Bad,
    };
    badge(tone, name)
}

/// The badges for all states of a policy or snapshot schedule.
pub fn states(status: &wire::v1::ScheduleStatus) -> Markup {
    html! { @for name in status.states() { (state(name)) " " } }
}
