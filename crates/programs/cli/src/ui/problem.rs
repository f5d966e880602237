//! Words errors, warnings and the notes of jobs: as text with commands, or as JSON.

use client::printable;
use serde_json::{Value, json};
use types::problem::{Problem, Remedy, Span, Text};
use wire::v1;

/// Returns a note's text, and an indented line for each remedy. Control characters are escaped, because the names are untrusted.
pub fn worded(note: impl Into<Problem>) -> String {
    let note = note.into();
    std::iter::once(line(note.clone())).chain(note.remedies.iter().map(remedy_line)).collect()
}

/// Like [`worded`], for the error that ends a command. Only its names are escaped, because its text may have several lines.
pub fn worded_error(error: &Problem) -> String {
    let escape = |span: &Span| {
        if span.is_subject() { Span::new(span.kind, printable(span.text.as_bytes())) } else { span.clone() }
    };
    let text: Text = error.text.spans().iter().map(escape).collect();
    std::iter::once(text.for_shell()).chain(error.remedies.iter().map(remedy_line)).collect()
}

fn remedy_line(remedy: &Remedy) -> String {
    format!("\n  {}", remedy.for_shell().replace(char::is_control, "?"))
}

/// Returns a note's text without its remedies, for a table.
pub fn line(note: impl Into<Problem>) -> String {
    printable(note.into().text.for_shell().as_bytes())
}

/// Returns the JSON object of an error or a note.
pub fn value(note: impl Into<Problem>) -> Value {
    let note = note.into();
    json!({
        "code": note.code,
        "message": note.text.for_shell(),
        "subjects": Vec::from_iter(note.subjects().into_iter().map(v1::Span::from)),
        "remedies": Vec::from_iter(note.remedies.iter().map(v1::Remedy::from)),
    })
}

/// Returns the JSON array of notes.
pub fn values(notes: &[v1::Problem]) -> Value {
    notes.iter().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note() -> Problem {
        let text = types::text!("{} exceeds {}", Span::path("/a\x1b[2J"), Span::setting("keep-daily"));
        text.remedy(Remedy::run_backup("daily")).or_code("over_quota")
    }

    #[test]
    fn text_is_followed_by_commands_and_has_no_control_characters_of_names() {
        let worded = worded(note());
        assert!(
            worded.contains("exceeds --keep-daily\n  ") && worded.ends_with("`holdfast backup run daily`."),
            "{worded}"
        );
        assert!(!worded.contains('\x1b'), "{worded:?}");
    }

    #[test]
    fn error_keeps_its_own_lines_but_no_control_characters_of_names() {
        const NAME: &str = "/a\x1b[2J\nforged";
        let text = types::text!("{}: {}", Span::path(NAME), Span::detail("first\nsecond"));
        let worded = worded_error(&text.remedy(Remedy::protect_parent(NAME)));
        assert!(
            worded.contains("first\nsecond") && !worded.contains('\x1b') && !worded.contains("\nforged"),
            "{worded:?}"
        );
    }

    #[test]
    fn json_has_the_code_the_subjects_and_the_remedies() {
        let value = value(note());
        assert_eq!(
            (&value["code"], &value["subjects"][2]),
            (&json!("over_quota"), &json!({ "kind": "policy", "text": "daily" }))
        );
        assert_eq!(value["remedies"][0]["command"], "holdfast backup run daily");
    }
}
