//! Makes the text of an alert safe to show. It may quote paths and labels that any client can choose.

use types::is_deceptive;
use types::problem::Text;

/// Texts with more bytes are cut, which bounds records and messages.
pub(crate) const LENGTH_MAX: usize = 1000;
/// The starts of addresses that chat and mail programs turn into links, and their replacements.
const LINKS: [(&str, &str); 3] = [("http://", "http[:]//"), ("https://", "https[:]//"), ("www.", "www[.]")];

/// Returns text in which Slack, Markdown and mail programs find no mention, link, tag or line break.
///
/// Every change is visible, so that a command that is copied from the text has no hidden characters.
pub(crate) fn inert(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    let mut rest = text;
    loop {
        let starts_with =
            |prefix: &str| rest.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
        if let Some((prefix, replacement)) = LINKS.into_iter().find(|(prefix, _)| starts_with(prefix)) {
            result.push_str(replacement);
            rest = rest.split_at(prefix.len()).1;
            continue;
        }
        let mut letters = rest.chars();
        let Some(letter) = letters.next() else { return result };
        rest = letters.as_str();
        match letter {
            '<' => result.push('‹'),
            '>' => result.push('›'),
            '&' if is_entity(rest) => result.push_str("[&]"),
            '@' if rest.starts_with(char::is_alphanumeric) => result.push_str("[@]"),
            '(' if result.ends_with(']') => result.push_str(" ("),
            _ if is_deceptive(letter) => result.extend(letter.escape_default()),
            _ => result.push(letter),
        }
    }
}

/// Returns whether the text after an ampersand completes a character reference, such as `&#64;`.
fn is_entity(text: &str) -> bool {
    text.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric() || letter == '#').starts_with(';')
}

/// Shortens a long text, and marks the cut.
pub(crate) fn cut(text: Text) -> Text {
    let kept = text.clone().truncated(LENGTH_MAX);
    if kept == text { kept } else { types::text!("{}…", kept) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_becomes_plain_text() {
        for (hostile, shown) in [
            ("<!channel> <https:evil.example|Open>", "‹!channel› ‹https:evil.example|Open›"),
            ("[Open](evil.example)", "[Open] (evil.example)"),
            ("www.(evil.example)", "www[.] (evil.example)"),
            ("@here x@everyone", "[@]here x[@]everyone"),
            ("&#64;all &lt;", "[&]#64;all [&]lt;"),
            ("HTTPS://evil.example www.evil.example", "https[:]//evil.example www[.]evil.example"),
            ("a\nResolved: b\u{202e}\x1b", r"a\nResolved: b\u{202e}\u{1b}"),
        ] {
            assert_eq!(inert(hostile), shown);
        }
        let ordinary = "Run `holdfast snapshot rollback monday '/R&D/写真 [old]'` (file:///mnt, 5 @ 2).";
        assert_eq!(inert(ordinary), ordinary);
    }
}
