//! Builds the `object_store` client of each provider.

use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::{Attribute, ObjectStore, PutMode, PutOptions, RetryConfig};
use types::SiteSettings;
use types::problem::Span;

use super::azure::Azure;
use super::fault::{Class, Fault};
use super::s3::S3;
use super::transport::{Connector, Pool};
use crate::settings::{http_url, validate};
use crate::{Bucket, Config, Environment, Identity, Location, Provider, Result, SiteError};

const AWS_HELP: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or attach an instance role";
const AZURE_HELP: &str = "set AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, or assign a managed identity";
const GOOGLE_HELP: &str = "set GOOGLE_APPLICATION_CREDENTIALS, or attach a service account";

pub trait Store: ObjectStore + PaginatedListStore {}
impl<T: ObjectStore + PaginatedListStore> Store for T {}

/// A store, and what it was built from.
pub struct Client {
    pub store: Box<dyn Store>,
    pub azure: Option<Azure>,
    pub s3: Option<S3>,
    pub config: Config,
    pub identity: Identity,
    pub pool: Pool,
    /// Whether requests name the bucket in their host instead of their path.
    pub is_virtual_hosted: bool,
}

impl Client {
    /// Reads files, but sends no request.
    pub fn new(bucket: &Bucket, config: Config, is_virtual_hosted: bool) -> Result<Self> {
        let Config { settings, credentials } = &config;
        validate(&Location::Bucket(bucket.clone()), settings)?;
        let environment = Environment::new(None, None);
        let identity = match &credentials.identity {
            None | Some(Identity::Ambient) => environment.identity(bucket.provider)?,
            Some(identity) => identity.clone(),
        };
        // `object_store` panics on what cannot go into a header.
        if identity.values().iter().any(|value| value.contains(char::is_control)) {
            return Err(SiteError::config("the credentials contain a control character"));
        }
        // The store would fall back to the machine's own role, and present that to the endpoint.
        if !is_for(bucket.provider, &identity) {
            return Err(SiteError::config("the credentials are for another cloud provider than the site's URL"));
        }
        let login = credentials.proxy_login.as_deref().unwrap_or_default();
        // Anything else would change the host of the proxy's URL.
        if !login.is_empty() && (!login.ends_with('@') || login.contains(['/', '\\', '?', '#'])) {
            return Err(SiteError::config(
                "the proxy's user name or password has a character that must be percent-encoded",
            ));
        }
        let region = settings.region.as_deref().unwrap_or("us-east-1");
        let account = settings.account.as_deref().unwrap_or_default();
        let (public, credentials_help) = match bucket.provider {
            Provider::S3 => (format!("https://s3.{region}.amazonaws.com"), AWS_HELP),
            Provider::Azure => (format!("https://{account}.blob.core.windows.net"), AZURE_HELP),
            Provider::Google => ("https://storage.googleapis.com".to_owned(), GOOGLE_HELP),
        };
        let login = format!("://{login}");
        let pool = Pool::default();
        let hosted = virtual_endpoint(bucket, settings).filter(|_| is_virtual_hosted);
        let token = environment.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN");
        let connector = Connector {
            endpoint: http_url(
                Span::setting("endpoint"),
                hosted.as_ref().or(settings.endpoint.as_ref()).unwrap_or(&public),
            )?,
            ca_certificates: settings.ca_certificates.clone(),
            proxy: settings.proxy.as_ref().map(|proxy| proxy.replacen("://", &login, 1)),
            container_token: token.and_then(|token| token.parse().ok()),
            credentials_help,
            pool: pool.clone(),
        };
        let endpoint = connector.endpoint.as_str().trim_end_matches('/').to_owned();
        // Callers retry, with one policy for all backends.
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let mut azure_client = None;
        let mut s3_client = None;
        let malformed = |error| SiteError::config(format!("the credentials are malformed: {error}"));
        let store: Box<dyn Store> = match bucket.provider {
            Provider::S3 => {
                let url = if hosted.is_some() { endpoint.clone() } else { format!("{endpoint}/{}", bucket.name) };
                let builder =
                    s3(bucket, settings, &identity, &environment)?.with_region(region).with_endpoint(endpoint);
                let builder = builder.with_virtual_hosted_style_request(hosted.is_some());
                let builder = builder.with_bucket_name(&bucket.name).with_http_connector(connector.clone());
                let store = builder.with_retry(retry).build().map_err(malformed)?;
                let credentials = store.credentials().clone();
                s3_client = Some(S3 { http: connector.http(), url, region: region.to_owned(), credentials });
                Box::new(store)
            }
            Provider::Azure => {
                let builder = azure(&identity, &environment).with_account(account).with_endpoint(endpoint);
                let builder = builder.with_container_name(&bucket.name).with_http_connector(connector.clone());
                let store = builder.with_retry(retry).build().map_err(malformed)?;
                let credentials = store.credentials().clone();
                let http = connector.http();
                azure_client = Some(Azure { http, endpoint: connector.endpoint, account: account.into(), credentials });
                Box::new(store)
            }
            Provider::Google => {
                let builder = google(&identity).with_base_url(&endpoint).with_bucket_name(&bucket.name);
                Box::new(builder.with_http_connector(connector).with_retry(retry).build().map_err(malformed)?)
            }
        };
        Ok(Self { store, azure: azure_client, s3: s3_client, config, identity, pool, is_virtual_hosted })
    }

    /// Uploads an object with the site's checksum, in the storage class `class` or else the bucket's default.
    pub async fn put(&self, path: &Path, bytes: Bytes, mode: PutMode, class: Option<&str>) -> Result<(), Fault> {
        if self.config.settings.checksum.as_deref() == Some("md5") {
            return self.s3()?.put(path.as_ref(), bytes, &mode, class).await;
        }
        let mut options = PutOptions::from(mode);
        if let Some(class) = class {
            options.attributes.insert(Attribute::StorageClass, class.to_owned().into());
        }
        Ok(self.store.put_opts(path, bytes.into(), options).await.map(drop)?)
    }

    pub fn s3(&self) -> Result<&S3, Fault> {
        self.s3.as_ref().ok_or_else(|| Fault::new(Class::NotImplemented, "only S3 supports this"))
    }
}

/// Returns the endpoint for virtual-hosted requests, if the store is compatible with S3 and has a domain name.
pub fn virtual_endpoint(bucket: &Bucket, settings: &SiteSettings) -> Option<String> {
    let endpoint = settings.endpoint.as_ref().filter(|_| bucket.provider == Provider::S3)?;
    http_url(Span::setting("endpoint"), endpoint).ok()?.domain()?;
    Some(endpoint.replacen("://", &format!("://{}.", bucket.name), 1))
}

fn s3(
    bucket: &Bucket,
    settings: &SiteSettings,
    identity: &Identity,
    environment: &Environment,
) -> Result<AmazonS3Builder> {
    let builder = AmazonS3Builder::new().with_config(S3Key::DisableBulkDelete, "true");
    let mut builder = match settings.checksum.as_deref() {
        Some("none" | "md5") => builder,
        Some("sha256") => builder.with_checksum_algorithm(Checksum::SHA256),
        // The signature covers the CRC, which spares both sides a SHA-256 pass over the payload.
        _ => builder.with_checksum_algorithm(Checksum::CRC64NVME).with_unsigned_payload(true),
    };
    if let Identity::AwsKey { id, secret, token } = identity {
        let builder = builder.with_access_key_id(id).with_secret_access_key(secret);
        return Ok(token.iter().fold(builder, AmazonS3Builder::with_token));
    }
    // Without a token file `object_store` would ignore the container's full URI.
    builder = builder.with_config(S3Key::ContainerAuthorizationTokenFile, "/dev/null");
    for (name, key) in [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", S3Key::WebIdentityTokenFile),
        ("AWS_ROLE_ARN", S3Key::RoleArn),
        ("AWS_ROLE_SESSION_NAME", S3Key::RoleSessionName),
        ("AWS_ENDPOINT_URL_STS", S3Key::StsEndpoint),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", S3Key::ContainerCredentialsRelativeUri),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", S3Key::ContainerCredentialsFullUri),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", S3Key::ContainerAuthorizationTokenFile),
        ("AWS_METADATA_ENDPOINT", S3Key::MetadataEndpoint),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", S3Key::MetadataEndpoint),
    ] {
        let Some(mut value) = environment.variable(name) else { continue };
        if matches!(key, S3Key::StsEndpoint | S3Key::MetadataEndpoint) {
            value = http_url(Span::value(name), &value)?.as_str().trim_end_matches('/').to_owned();
        }
        builder = builder.with_config(key, value);
    }
    let has = |key| builder.get_config_value(&key).is_some();
    let has_workload_role = (has(S3Key::WebIdentityTokenFile) && has(S3Key::RoleArn))
        || has(S3Key::ContainerCredentialsRelativeUri)
        || has(S3Key::ContainerCredentialsFullUri);
    if !has_workload_role
        && environment.variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
    {
        return Err(SiteError::NoCredentials { site: bucket.to_string(), advice: AWS_HELP.to_owned() });
    }
    Ok(builder)
}

fn is_for(provider: Provider, identity: &Identity) -> bool {
    match identity {
        Identity::Ambient => true,
        Identity::AwsKey { .. } => provider == Provider::S3,
        Identity::AzureKey(_) | Identity::AzureSas(_) | Identity::AzureClient { .. } => provider == Provider::Azure,
        Identity::GoogleKey(_) => provider == Provider::Google,
    }
}

fn azure(identity: &Identity, environment: &Environment) -> MicrosoftAzureBuilder {
    let mut builder = MicrosoftAzureBuilder::new();
    match identity {
        Identity::AzureKey(key) => return builder.with_access_key(key),
        Identity::AzureSas(sas) => return builder.with_config(AzureConfigKey::SasKey, sas),
        Identity::AzureClient { tenant, id, secret } => {
            return builder.with_client_secret_authorization(id, secret, tenant);
        }
        _ => {}
    }
    for (name, key) in [
        ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
        ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
        ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
        ("AZURE_FEDERATED_TOKEN_FILE", AzureConfigKey::FederatedTokenFile),
        ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
    ] {
        let Some(value) = environment.variable(name) else { continue };
        builder = builder.with_config(key, value);
    }
    builder
}

fn google(identity: &Identity) -> GoogleCloudStorageBuilder {
    match identity {
        Identity::GoogleKey(key) => GoogleCloudStorageBuilder::new().with_service_account_key(key),
        _ => GoogleCloudStorageBuilder::new(),
    }
}
