//! The wording of problems: their text, and their remedies as buttons, links to guides, or commands in a fold.

use maud::{Markup, html};
use types::problem::{Kind, Means, Problem, Remedy, Span, Text};

use crate::pages::{help, remedy};
use crate::{Page, ui};

/// Renders a text. Words between backticks are shown as code, and instants in the browser's time zone.
pub fn text(text: &Text) -> Markup {
    let mut parts = vec![Markup::default()];
    for span in text.spans() {
        // A backtick in a name is part of that name.
        let is_prose = matches!(span.kind, Kind::Words | Kind::Detail);
        let mut pieces = span.text.split(|letter: char| is_prose && letter == '`').map(|piece| render(span, piece));
        if let (Some(last), Some(first)) = (parts.last_mut(), pieces.next()) {
            last.0 += &first.0;
        }
        parts.extend(pieces);
    }
    html! { @for (index, part) in parts.iter().enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } } }
}

/// Renders a piece of a span's text.
fn render(span: &Span, piece: &str) -> Markup {
    match (span.instant(), span.kind) {
        (Some(time), _) => ui::time(time.as_second()),
        (None, Kind::Path) => ui::name(piece.as_bytes()),
        (None, Kind::Setting) => html! { (web::name::display(piece.replace('-', " ").as_bytes())) },
        (None, _) => html! { (web::name::display(piece.as_bytes())) },
    }
}

/// Renders a note of a job or another stored problem, with its remedies.
pub fn note(page: &Page, problem: impl Into<Problem>) -> Markup {
    let problem: Problem = problem.into();
    html! { (text(&problem.text)) (remedies(Some(page), &problem.remedies)) }
}

/// Lists remedies. Each has a button if the user can perform it in the console. The commands of those that the console cannot
/// perform at all follow in a fold. `page` is `None` for a browser that is not signed in.
pub fn remedies(page: Option<&Page>, remedies: &[Remedy]) -> Markup {
    let known: Vec<_> = remedies.iter().filter(|remedy| remedy.definition().is_some()).collect();
    let commands: Vec<_> = known
        .iter()
        .filter(|remedy| page.is_none() || !remedy::is_supported(remedy))
        .filter_map(|remedy| Some((remedy.description(), command(remedy)?)))
        .collect();
    let fold = html! { @for (description, command) in &commands { p { (text(description)) } (ui::command(command)) } };
    html! {
        @if !known.is_empty() {
            ul.remedies {
                @for remedy in &known {
                    li { span { (text(&remedy.description())) } @if let Some(page) = page { (links(page, remedy)) } }
                }
            }
        }
        @if !commands.is_empty() { (ui::shell(fold)) }
    }
}

fn links(page: &Page, remedy: &Remedy) -> Markup {
    let guide = remedy.definition().and_then(|definition| help::url(definition.guide?));
    html! { (remedy::button(page, remedy)) @if let Some(url) = guide { a href=(url) { "Read more" } } }
}

/// Returns the command line of a remedy, or the outline of a command that has the remedy's option.
fn command(remedy: &Remedy) -> Option<String> {
    match remedy.definition()?.means {
        Means::Option { subcommand, .. } => Some(format!("holdfast {subcommand} … {}", remedy.option()?)),
        Means::Command(_) | Means::Manual => remedy.command(),
    }
}

/// Words a warning for a notice, which is plain text: after `label`, its text and what to do.
pub fn sentences(label: &str, warning: &Problem) -> String {
    let remedies = warning.remedies.iter().map(|remedy| [" ".to_owned(), remedy.description().to_string()].concat());
    format!("{label}{}.{}", warning.to_string().trim_end_matches('.'), String::from_iter(remedies))
}

#[cfg(test)]
mod tests {
    use types::{Timestamp, text};

    use super::*;

    #[test]
    fn names_are_escaped_and_cannot_start_code() {
        let when = Span::time(Timestamp { seconds: 60, nanoseconds: 0 });
        let shown = text(&text!("{} of `{}` at {}", Span::path("/<a>`b"), Span::node("n1"), when)).into_string();
        let start = "<bdi class=\"name\">/&lt;a&gt;`b</bdi> of <code>n1</code> at <time data-seconds=\"60\">";
        assert!(shown.starts_with(start), "{shown}");
    }

    #[test]
    fn commands_and_options_appear_only_in_the_fold() {
        let shown = remedies(None, &[Remedy::remove_node("nas 1"), Remedy::allow_http()]).into_string();
        let (list, fold) = shown.split_once("<details class=\"shell\"").unwrap();
        assert!(list.contains("If nas 1 is lost") && !list.contains("holdfast") && !list.contains("--"), "{list}");
        assert!(fold.contains("holdfast node remove 'nas 1'") && fold.contains("--allow-http"), "{fold}");
    }
}
