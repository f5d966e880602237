//! The runbooks and the guides that other pages link to. They are built in, so they can be read during an outage.

use axum::extract::Path;
use maud::{Markup, html};
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};
use wire::{AlertCode, v1};

use crate::{Page, PageError, PageResult};

const RUNBOOKS: &str = include_str!("../../../../../docs/runbooks.md");
/// The name and the text of each guide.
const GUIDES: [(&str, &str); 3] = [
    ("runbooks", RUNBOOKS),
    ("alerts", include_str!("../../../../../docs/alerts.md")),
    ("disaster-recovery", include_str!("../../../../../docs/disaster-recovery.md")),
];
/// The anchor of each runbook, and the alerts that it answers.
const ANSWERS: [(&str, &[AlertCode]); 10] = [
    ("lost-quorum", &[AlertCode::NoQuorum]),
    ("an-older-data-directory", &[AlertCode::MetadataReverted]),
    ("diverged-metadata", &[AlertCode::NodeDiverged]),
    ("held-blocks", &[AlertCode::BlocksHeld]),
    ("damaged-metadata", &[AlertCode::MetadataDamaged]),
    ("lost-blocks", &[AlertCode::BlocksLost]),
    (
        "a-full-cluster",
        &[AlertCode::VolumeFull, AlertCode::VolumeNearlyFull, AlertCode::DataDirFull, AlertCode::DataDirNearlyFull],
    ),
    ("a-full-site", &[AlertCode::SiteFull, AlertCode::SiteNearlyFull]),
    ("a-wrong-clock", &[AlertCode::ClockJumped, AlertCode::ClusterTimeAhead, AlertCode::ClockSkewed]),
    ("ransomware", &[AlertCode::RansomwareSuspected]),
];

/// Returns the URL of the runbook that answers an alert, if one does.
pub fn runbook(alert: &v1::Alert) -> Option<String> {
    let (anchor, _) = ANSWERS.into_iter().find(|(_, codes)| codes.iter().any(|code| alert.is(*code)))?;
    Some(format!("/help/runbooks#{anchor}"))
}

pub async fn show(page: Page, Path(name): Path<String>) -> PageResult {
    let found = GUIDES.into_iter().find(|(other, _)| *other == name);
    let (_, text) = found.ok_or_else(|| PageError::not_found("There is no such guide."))?;
    let (title, body) = text.split_once('\n').unwrap_or_default();
    Ok(page.render(title.trim_start_matches("# "), html! { article.card.guide { (markdown(body)) } }))
}

fn markdown(text: &str) -> Markup {
    content(&mut Parser::new_ext(text, Options::ENABLE_TABLES))
}

/// Renders events up to the end of the current element.
fn content(events: &mut Parser<'_>) -> Markup {
    let mut parts = Vec::<Markup>::new();
    loop {
        parts.push(match events.next() {
            Some(Event::Start(tag)) => element(&tag, &content(events)),
            Some(Event::End(_)) | None => return html! { @for part in &parts { (part) } },
            Some(Event::Text(text)) => html! { (text.into_string()) },
            Some(Event::Code(text)) => html! { code { (text.into_string()) } },
            Some(Event::SoftBreak | Event::HardBreak) => html! { " " },
            Some(_) => Markup::default(),
        });
    }
}

fn element(tag: &Tag<'_>, inner: &Markup) -> Markup {
    let anchor = || inner.0.to_lowercase().replace(' ', "-");
    match tag {
        Tag::Paragraph => html! { p { (inner) } },
        Tag::Heading { level: HeadingLevel::H2, .. } => html! { h2 id=(anchor()) { (inner) } },
        Tag::Heading { .. } => html! { h3 id=(anchor()) { (inner) } },
        Tag::CodeBlock(_) => html! { pre { (inner) } },
        Tag::List(Some(start)) => html! { ol start=(start) { (inner) } },
        Tag::List(None) => html! { ul { (inner) } },
        Tag::Item => html! { li { (inner) } },
        Tag::Table(_) => html! { div.table { table { (inner) } } },
        Tag::TableHead => html! { thead { tr { (inner) } } },
        Tag::TableRow => html! { tr { (inner) } },
        Tag::TableCell => html! { td { (inner) } },
        Tag::Strong => html! { strong { (inner) } },
        Tag::Emphasis => html! { em { (inner) } },
        Tag::Link { dest_url, .. } => {
            html! { @if let Some(url) = local_url(dest_url) { a href=(url) { (inner) } } @else { (inner) } }
        }
        _ => inner.clone(),
    }
}

/// Returns where the console serves the target of a link, if it does.
fn local_url(target: &str) -> Option<String> {
    if target.starts_with('#') {
        return Some(target.to_owned());
    }
    let (name, anchor) = target.split_once(".md")?;
    GUIDES.iter().any(|(other, _)| *other == name).then(|| format!("/help/{name}{anchor}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_link_of_an_alert_leads_to_a_runbook() {
        let page = markdown(RUNBOOKS).into_string();
        for (anchor, _) in ANSWERS {
            assert!(page.contains(&format!("<h2 id=\"{anchor}\">")), "{anchor}");
        }
        assert!(page.contains("href=\"/help/disaster-recovery\"") && !page.contains(".md\""));
        assert_eq!(runbook(&AlertCode::NoQuorum.alert("", "")).unwrap(), "/help/runbooks#lost-quorum");
    }
}
