//! The runbooks and the guides that other pages link to. They are built in, so they can be read during an outage.

use axum::extract::Path;
use maud::{Markup, html};
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};

use crate::{Page, PageError, PageResult};

macro_rules! guides {
    ($($name:literal),+) => { &[$(($name, include_str!(concat!("../../../../../docs/", $name, ".md")))),+] };
}

/// The name and the text of each guide.
const GUIDES: &[(&str, &str)] = guides![
    "addresses",
    "alerts",
    "disaster-recovery",
    "first-day",
    "nodes",
    "placement",
    "policies",
    "pools",
    "restore",
    "retention",
    "runbooks",
    "semantics",
    "sharing",
    "sites",
    "sizing",
    "smb",
    "standby",
    "upgrades",
    "week"
];

pub async fn show(page: Page, Path(name): Path<String>) -> PageResult {
    let found = GUIDES.iter().find(|(other, _)| *other == name);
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
    let anchor = || inner.0.to_lowercase().replace(' ', "-").replace([',', '\'', ':'], "");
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
            html! { @if let Some(local) = url(dest_url) { a href=(local) { (inner) } } @else { (inner) } }
        }
        _ => inner.clone(),
    }
}

/// Returns where the console serves the target of a link in a guide, such as `runbooks.md#ransomware`, if it does.
pub fn url(target: &str) -> Option<String> {
    if target.starts_with('#') {
        return Some(target.to_owned());
    }
    let (name, anchor) = target.split_once(".md")?;
    GUIDES.iter().any(|(other, _)| *other == name).then(|| format!("/help/{name}{anchor}"))
}

#[cfg(test)]
mod tests {
    use types::problem::Action;

    use super::*;

    #[test]
    fn every_guide_of_a_remedy_is_built_in_and_has_its_anchor() {
        for guide in Action::ALL.iter().filter_map(|action| action.definition().guide) {
            let (name, anchor) = guide.split_once(".md").unwrap();
            assert_eq!(url(guide), Some(format!("/help/{name}{anchor}")));
            let page = markdown(GUIDES.iter().find(|(other, _)| *other == name).unwrap().1).into_string();
            assert!(anchor.strip_prefix('#').is_none_or(|id| page.contains(&format!(" id=\"{id}\">"))), "{guide}");
            assert!(!page.contains(".md\""), "{name} links to a page that the console does not have");
        }
    }
}
