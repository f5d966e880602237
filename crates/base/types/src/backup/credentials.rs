//! The secrets of a site. None of these types implements `Debug`, so they cannot reach a log by accident.

use serde::{Deserialize, Serialize};

/// What a keystore holds for a site. In an update, `None` keeps the current value.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCredentials {
    /// Who signs requests; by default [`SiteIdentity::Ambient`].
    pub identity: Option<SiteIdentity>,
    /// The `user:password@` of the proxy's URL, or empty.
    pub proxy_login: Option<String>,
}

/// Who signs requests.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteIdentity {
    /// Each process discovers its own: environment and files first, then its workload or instance role.
    Ambient,
    /// An AWS access key.
    AwsKey {
        /// The access key ID.
        id: String,
        /// The secret access key.
        secret: String,
        /// The session token of temporary credentials.
        token: Option<String>,
    },
    /// An Azure storage account key, in base64.
    AzureKey(String),
    /// An Azure shared access signature, as a query string.
    AzureSas(String),
    /// A Microsoft Entra service principal.
    AzureClient {
        /// The tenant ID.
        tenant: String,
        /// The client ID.
        id: String,
        /// The client secret.
        secret: String,
    },
    /// The JSON key of a Google service account.
    GoogleKey(String),
}

impl SiteCredentials {
    /// Encodes the credentials as JSON, for keystores.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings serialize to JSON")
    }

    /// Decodes the output of [`Self::encode`]. Empty input yields the default.
    /// Returns `None` for malformed input, without the parser's message, which may quote a secret.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() { Some(Self::default()) } else { serde_json::from_slice(bytes).ok() }
    }

    /// Fills what this update leaves unset from `current`.
    #[must_use]
    pub fn or(self, current: Self) -> Self {
        Self { identity: self.identity.or(current.identity), proxy_login: self.proxy_login.or(current.proxy_login) }
    }
}

impl SiteIdentity {
    /// The values that go into requests or their signatures, and that a server might echo.
    pub fn values(&self) -> Vec<&String> {
        match self {
            Self::Ambient | Self::GoogleKey(_) => Vec::new(),
            Self::AwsKey { id, secret, token } => token.iter().chain([secret, id]).collect(),
            Self::AzureKey(secret) | Self::AzureSas(secret) => vec![secret],
            Self::AzureClient { tenant, id, secret } => vec![secret, tenant, id],
        }
    }
}
