//! Converts paths in a share between the clients' spelling and the stored one, as `catia:mappings` do.

/// Each character that Windows forbids, with its substitute.
const MAPPINGS: [(char, char); 6] =
    [('"', '\u{f020}'), (':', '\u{f022}'), ('<', '\u{f023}'), ('>', '\u{f024}'), ('\\', '\u{f026}'), ('|', '\u{f027}')];

pub fn stored_path(path: &str) -> String {
    let stored = |letter| MAPPINGS.iter().find(|(_, shown)| *shown == letter).map_or(letter, |(stored, _)| *stored);
    let names: Vec<_> = path.split('/').filter(|name| !matches!(*name, "" | "." | "..")).collect();
    names.join("/").chars().map(stored).collect()
}

pub fn client_path(path: &str) -> String {
    let shown = |letter| MAPPINGS.iter().find(|(stored, _)| *stored == letter).map_or(letter, |(_, shown)| *shown);
    path.chars().map(shown).collect()
}
