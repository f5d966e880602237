//! Text that people read.

/// Returns whether a character is invisible or reorders the text around it: a control, a line separator, a zero-width space,
/// or a bidirectional formatting character of Unicode annex 9.
pub fn is_deceptive(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

/// Formats a number with a noun whose plural ends in `s`: `1 file`, `2 files`.
pub fn plural(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Quotes a word for a POSIX shell, if it needs that.
pub fn shell_word(word: &str) -> String {
    let is_plain = word.chars().all(|letter| letter.is_alphanumeric() || "/:=._-".contains(letter));
    if is_plain && !word.is_empty() { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Formats a byte count with a binary unit: `1.50 GiB`.
pub fn rounded_bytes(count: u64) -> String {
    let units = [(50, "PiB"), (40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|&(shift, _): &(u32, &str)| count >> shift > 0) {
        Some((shift, unit)) => {
            let hundredths = (u128::from(count) * 100) >> shift;
            format!("{}.{:02} {unit}", hundredths / 100, hundredths % 100)
        }
        None => format!("{count} B"),
    }
}
