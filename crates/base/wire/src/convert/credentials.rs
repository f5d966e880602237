//! The credentials of sites.

use types::{SiteCredentials, SiteIdentity};

use crate::v1;
use crate::v1::site_credentials::{AwsKey, AzureClient, Identity};

impl From<SiteCredentials> for v1::SiteCredentials {
    fn from(SiteCredentials { identity, proxy_login }: SiteCredentials) -> Self {
        let identity = identity.map(|identity| match identity {
            SiteIdentity::Ambient => Identity::Ambient(v1::Empty {}),
            SiteIdentity::AwsKey { id, secret, token } => Identity::AwsKey(AwsKey { id, secret, token }),
            SiteIdentity::AzureKey(key) => Identity::AzureKey(key),
            SiteIdentity::AzureSas(signature) => Identity::AzureSas(signature),
            SiteIdentity::AzureClient { tenant, id, secret } => {
                Identity::AzureClient(AzureClient { tenant, id, secret })
            }
            SiteIdentity::GoogleKey(key) => Identity::GoogleKey(key),
        });
        Self { identity, proxy_login }
    }
}

impl From<v1::SiteCredentials> for SiteCredentials {
    fn from(v1::SiteCredentials { identity, proxy_login }: v1::SiteCredentials) -> Self {
        let identity = identity.map(|identity| match identity {
            Identity::Ambient(_) => SiteIdentity::Ambient,
            Identity::AwsKey(AwsKey { id, secret, token }) => SiteIdentity::AwsKey { id, secret, token },
            Identity::AzureKey(key) => SiteIdentity::AzureKey(key),
            Identity::AzureSas(signature) => SiteIdentity::AzureSas(signature),
            Identity::AzureClient(AzureClient { tenant, id, secret }) => {
                SiteIdentity::AzureClient { tenant, id, secret }
            }
            Identity::GoogleKey(key) => SiteIdentity::GoogleKey(key),
        });
        Self { identity, proxy_login }
    }
}
