use std::collections::BTreeSet;

use super::*;
use crate::{Timestamp, encoding, text};

fn note() -> Problem {
    let text =
        text!("{} on {} is unreadable: {}", Span::path("/hr/pay"), Span::node("nas1"), "open /hr/pay".to_owned());
    Problem { code: "unreadable".to_owned(), text, remedies: vec![Remedy::run_backup("daily")] }
}

#[test]
fn viewer_sees_names_of_nodes_but_no_path_and_no_string_of_unknown_content() {
    let mut note = note();
    note.remedies.push(Remedy { action: "of_a_later_release".to_owned(), arguments: vec![Span::path("/hr/pay")] });
    let seen = format!("{:?}", note.for_viewer());
    assert!(!seen.contains("pay") && seen.contains("nas1") && seen.contains("daily"), "{seen}");
}

#[test]
fn subjects_are_the_names_in_a_text() {
    let subjects: Vec<_> = note().text.subjects().cloned().collect();
    assert_eq!(subjects, [Span::path("/hr/pay"), Span::node("nas1")]);
}

#[test]
fn problem_is_stored_in_both_encodings_and_a_plain_sentence_is_opaque() {
    assert_eq!(encoding::decode::<Problem>(&encoding::encode(&note())).unwrap(), note());
    assert_eq!(serde_json::from_value::<Problem>(serde_json::to_value(note()).unwrap()).unwrap(), note());
    let old: Problem = serde_json::from_str(r#""cannot read /hr/pay""#).unwrap();
    assert_eq!(old.text.spans(), [Span::detail("cannot read /hr/pay")]);
}

#[test]
fn instant_is_shown_in_the_zone_of_the_reader() {
    let text = text!("since {}", Span::time(Timestamp { seconds: 86_400, nanoseconds: 7 }));
    assert_eq!(text.to_string(), "since 1970-01-02T00:00:00Z");
    assert_eq!(text.in_zone(&jiff::tz::TimeZone::posix("CET-1").unwrap()), "since 1970-01-02 01:00 CET");
}

#[test]
fn arguments_are_quoted_for_the_shell_and_never_expanded_again() {
    let remedy = Remedy::run_backup("it's {policy}; rm");
    assert_eq!(remedy.command().unwrap(), r"holdfast backup run 'it'\''s {policy}; rm'");
}

#[test]
fn templates_use_exactly_the_parameters_of_their_action() {
    for definition in Action::ALL.iter().map(|action| action.definition()) {
        let shell = match definition.means {
            Means::Command(template) | Means::Option { option: template, .. } => template,
            Means::Manual => "",
        };
        let names = |template: &'static str| template.split(['{', '}']).skip(1).step_by(2);
        let used: BTreeSet<_> = names(definition.description).chain(names(shell)).collect();
        let declared = definition.parameters.iter().map(|parameter| parameter.name).collect();
        assert_eq!(used, declared, "{}", definition.name);
    }
}

#[test]
fn actions_that_replace_or_give_up_files_are_destructive() {
    const SIGNS: [&str; 6] =
        ["snapshot rollback", "snapshot delete", "backup delete", "fs rm", "--overwrite", "--accept-loss"];
    for definition in Action::ALL.iter().map(|action| action.definition()) {
        let (Means::Command(shell) | Means::Option { option: shell, .. }) = definition.means else { continue };
        let loses_files = SIGNS.iter().any(|sign| shell.contains(sign)) && !shell.contains("--dry-run");
        assert!(definition.is_destructive || !loses_files, "{}", definition.name);
    }
}

#[test]
fn descriptions_suit_the_console() {
    for definition in Action::ALL.iter().map(|action| action.definition()) {
        let is_for_shell = ["`", "--", "docs/"].iter().any(|sign| definition.description.contains(sign));
        assert!(!is_for_shell && definition.description.ends_with('.'), "{}", definition.name);
    }
}

#[test]
fn row_that_held_a_string_decodes_as_a_problem_and_keeps_its_bytes() {
    for sentence in ["", "cannot read /hr/pay"] {
        let row = encoding::encode(&(sentence, 7_u8));
        let decoded: (Problem, u8) = encoding::decode(&row).unwrap();
        assert_eq!(decoded, (Problem::opaque(sentence), 7));
        assert_eq!(encoding::encode(&decoded), row);
    }
}

#[test]
fn truncated_text_keeps_the_kinds_of_what_is_left() {
    let text = text!("{} is {}", Span::node("nas1"), Span::path("/äö")).truncated(12);
    assert_eq!(text, text!("{} is {}", Span::node("nas1"), Span::path("/ä")));
}

#[test]
fn joined_problems_keep_each_remedy_once_and_the_destructive_ones_last() {
    let first = Text::from("a").remedy(Remedy::accept_loss()).remedy(Remedy::list_jobs());
    let second = Text::from("b").remedy(Remedy::list_jobs()).remedy(Remedy::add_disk()).or_code("full");
    let joined = Problem::join([first, second], "; ");
    assert_eq!(joined.code, "full");
    assert_eq!(joined.remedies, [Remedy::list_jobs(), Remedy::add_disk(), Remedy::accept_loss()]);
}

#[test]
fn shell_shows_a_setting_as_an_option_and_a_remedy_as_a_command() {
    let worded = text!("{} is too large", Span::setting("keep-daily")).remedy(Remedy::list_jobs()).for_shell();
    assert!(
        worded.starts_with("--keep-daily is too large\n  ") && worded.ends_with("`holdfast job list`."),
        "{worded}"
    );
}

#[test]
fn destructive_remedy_comes_after_its_safe_alternative() {
    let destructive = [
        Remedy::accept_older_copy(),
        Remedy::delete_backup(1, "cloud"),
        Remedy::delete_snapshot("test"),
        Remedy::demote_anyway(),
        Remedy::overwrite_files(),
        Remedy::remove_directory(),
        Remedy::replace_domain(),
        Remedy::restore_over_path(),
        Remedy::roll_back_path(),
    ];
    for remedy in destructive {
        let remedies = Text::from("refused").remedy(remedy.clone()).remedy(remedy).remedies;
        assert_eq!(Vec::from_iter(remedies.iter().map(Remedy::is_destructive)), [false, true], "{remedies:?}");
    }
}

#[test]
fn alert_is_dismissed_after_its_repair_even_if_that_is_destructive() {
    let mut remedies = [Remedy::dismiss_alert("changes_lost"), Remedy::accept_loss(), Remedy::list_damaged_files()];
    Remedy::sort(&mut remedies);
    assert_eq!(remedies, [Remedy::list_damaged_files(), Remedy::accept_loss(), Remedy::dismiss_alert("changes_lost")]);
}
