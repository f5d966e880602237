//! File names, which are arbitrary bytes, in pages, URLs and headers.

use axum::http::HeaderValue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use types::is_deceptive;

/// All but the unreserved characters of RFC 3986, section 2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');

/// Returns a name as text. Invalid UTF-8, and characters that are invisible or reorder the text around them, are shown
/// as escape sequences. The result still needs HTML escaping.
pub fn display(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_deceptive(letter) {
                text.extend(letter.escape_default());
            } else {
                text.push(letter);
            }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    text
}

/// Percent-encodes a name or path for the path or query of a URL. Slashes are kept.
pub fn encode(name: &[u8]) -> String {
    percent_encode(name, RESERVED_IN_PATH).to_string()
}

/// Reverses [`encode`].
pub fn decode(encoded: &str) -> Vec<u8> {
    percent_decode_str(encoded).collect()
}

/// Returns the first value of `key` in a query string or an `application/x-www-form-urlencoded` body.
pub fn query(query: &str, key: &str) -> Option<Vec<u8>> {
    let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(name, _)| *name == key).map(|(_, value)| decode(&value.replace('+', " ")))
}

/// Returns the `Content-Disposition` that makes a browser save a response under `name` (RFC 6266).
pub fn attachment(name: &[u8]) -> HeaderValue {
    let is_unsafe = |letter: char| is_deceptive(letter) || matches!(letter, '/' | '\\' | char::REPLACEMENT_CHARACTER);
    let name = String::from_utf8_lossy(name).replace(is_unsafe, "_");
    let ascii = name.replace(|letter: char| !letter.is_ascii() || matches!(letter, '"' | '%' | ';'), "_");
    let encoded = percent_encode(name.as_bytes(), RESERVED);
    let value = format!("attachment; filename=\"{ascii}\"; filename*=UTF-8''{encoded}");
    HeaderValue::try_from(value).unwrap_or_else(|_| HeaderValue::from_static("attachment"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_escapes_only_what_would_deceive() {
        assert_eq!(display("café 写真.txt".as_bytes()), "café 写真.txt");
        assert_eq!(display("a\nb\u{202e}gpj.exe".as_bytes()), r"a\nb\u{202e}gpj.exe");
        assert_eq!(display(b"\xffa\xc3"), r"\xffa\xc3");
    }

    #[test]
    fn every_byte_survives_a_url() {
        let name: Vec<u8> = (0..=255).collect();
        assert_eq!(query(&format!("other=1&path={}&path=2", encode(&name)), "path"), Some(name));
        assert_eq!(query("path=a+b", "path"), Some(b"a b".to_vec()));
        assert_eq!(query("path=a", "pat"), None);
    }

    #[test]
    fn attachment_cannot_inject_parameters_or_headers() {
        let value = attachment("é\";\r\n.txt".as_bytes());
        assert_eq!(value, "attachment; filename=\"_____.txt\"; filename*=UTF-8''%C3%A9%22%3B__.txt");
    }
}
