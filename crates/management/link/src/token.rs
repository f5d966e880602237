//! The secret part of a link.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use runtime::Seed;

/// What precedes the token in the path of a URL.
pub const PREFIX: &str = "/s/";
const TOKEN_BYTES: usize = 24;
/// The hexadecimal digits of a token's hash that name its link.
const ID_LENGTH: usize = 12;

/// 192 random bits. It implements neither `Debug` nor `Display`, so that it cannot be logged by accident.
#[derive(Clone, Copy)]
pub struct Token([u8; TOKEN_BYTES]);

impl Token {
    pub fn generate(seed: &Seed) -> Self {
        Self(seed.bytes())
    }

    /// Splits the path of a URL into its token and the rest.
    pub fn split(path: &str) -> Option<(Self, &str)> {
        let path = path.strip_prefix(PREFIX)?;
        let (token, rest) = path.split_once('/').unwrap_or((path, ""));
        Some((Self(URL_SAFE_NO_PAD.decode(token).ok()?.try_into().ok()?), rest))
    }

    /// Returns the path of the link's URL.
    pub fn path(&self) -> String {
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(self.0))
    }

    /// Returns what is stored instead of the token. A fast hash suffices, since the token is random.
    pub fn hash(&self) -> String {
        blake3::hash(&self.0).to_hex().to_string()
    }

    /// Returns the ID of the link.
    pub fn id(&self) -> String {
        self.hash().chars().take(ID_LENGTH).collect()
    }
}

/// Returns the ID of a link that is given by its ID or its URL.
pub fn parse_id(text: &str) -> Option<String> {
    if text.len() == ID_LENGTH && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Some(text.to_ascii_lowercase());
    }
    Token::split(url::Url::parse(text).ok()?.path()).map(|(token, _)| token.id())
}
