//! The S3 requests that `object_store` lacks: Object Lock and listings of versions.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::Method;
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector as _, HttpResponse};

use super::fault::{Class, Fault};
use super::transport::Connector;
use crate::lock::{format_time, parse_time};
use crate::{DefaultLock, Lock, LockMode};

/// A client for one bucket.
pub struct S3 {
    http: HttpClient,
    /// The bucket's URL, without a trailing slash.
    url: String,
    region: String,
    credentials: AwsCredentialProvider,
}

impl S3 {
    pub fn new(
        connector: &Connector,
        bucket: &str,
        region: &str,
        credentials: AwsCredentialProvider,
    ) -> object_store::Result<Self> {
        let url = format!("{}/{bucket}", connector.endpoint.as_str().trim_end_matches('/'));
        Ok(Self { http: connector.connect(&ClientOptions::new())?, url, region: region.to_owned(), credentials })
    }

    /// `GetObjectLockConfiguration`.
    pub async fn default_lock(&self) -> Result<Option<DefaultLock>, Fault> {
        let Some(xml) = unless_refused(self.get("?object-lock=").await)? else { return Ok(None) };
        let number = |name| element(&xml, name)?.parse::<u16>().ok().map(u64::from).filter(|number| *number > 0);
        let days = number("Days").or(number("Years").map(|years| years * 365));
        let mode = element(&xml, "Mode").and_then(|mode| parse_mode(&mode));
        Ok(mode.zip(days).map(|(mode, days)| DefaultLock { mode, period: Duration::from_hours(24 * days) }))
    }

    /// `HeadObject`, whose response includes the retention if the caller has `s3:GetObjectRetention`.
    pub async fn lock_of(&self, key: &str) -> Result<Option<Lock>, Fault> {
        let response = self.send(Method::HEAD, &path(key), String::new()).await;
        let Some(response) = unless_refused(response)? else { return Ok(None) };
        let header = |name| response.headers().get(name)?.to_str().ok();
        let mode = header("x-amz-object-lock-mode").and_then(parse_mode);
        let until = header("x-amz-object-lock-retain-until-date").and_then(parse_time);
        Ok(mode.zip(until).map(|(mode, until)| Lock { mode, until }))
    }

    /// `PutObjectRetention`.
    pub async fn set_lock(&self, key: &str, Lock { mode, until }: Lock) -> Result<(), Fault> {
        let mode = if mode == LockMode::Compliance { "COMPLIANCE" } else { "GOVERNANCE" };
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
             <RetainUntilDate>{}</RetainUntilDate></Retention>",
            format_time(until)
        );
        self.send(Method::PUT, &format!("{}?retention=", path(key)), body).await.map(drop)
    }

    /// Returns one page of `ListObjectVersions`: up to `limit` entries after the given key and version.
    pub async fn versions(&self, prefix: &str, [key, version]: &[String; 2], limit: usize) -> Result<String, Fault> {
        let parameters = [("prefix", prefix), ("key-marker", key), ("version-id-marker", version)];
        let given = parameters.into_iter().filter(|(_, value)| !value.is_empty());
        let query: String = given.map(|(name, value)| format!("&{name}={}", escape(value))).collect();
        self.get(&format!("?versions=&max-keys={limit}{query}")).await
    }

    async fn get(&self, target: &str) -> Result<String, Fault> {
        let body = self.send(Method::GET, target, String::new()).await?.into_body().bytes().await.map_err(fault)?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    async fn send(&self, method: Method, target: &str, body: String) -> Result<HttpResponse, Fault> {
        let mut request = http::Request::builder().method(method).uri(format!("{}{target}", self.url));
        if !body.is_empty() {
            request = request.header("content-md5", BASE64_STANDARD.encode(Md5::digest(&body)));
        }
        let mut request = request.body(body.into()).map_err(fault)?;
        let credential = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        self.http.execute(request).await.map_err(fault)
    }
}

fn fault(error: impl std::error::Error + Send + Sync + 'static) -> Fault {
    object_store::Error::Generic { store: "S3", source: Box::new(error) }.into()
}

/// Stores without Object Lock and credentials without its permissions each refuse in their own way.
fn unless_refused<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if !matches!(fault.class, Class::Transient | Class::NoToken) => Ok(None),
        result => result.map(Some),
    }
}

fn parse_mode(text: &str) -> Option<LockMode> {
    match text {
        "GOVERNANCE" => Some(LockMode::Governance),
        "COMPLIANCE" => Some(LockMode::Compliance),
        _ => None,
    }
}

/// Returns the text of the first element with a name.
pub fn element(xml: &str, name: &str) -> Option<String> {
    let text = xml.split_once(&format!("<{name}>"))?.1.split('<').next()?;
    Some(quick_xml::escape::unescape(text).ok()?.into_owned())
}

fn path(key: &str) -> String {
    key.split('/').map(|part| format!("/{}", escape(part))).collect()
}

/// Percent-encodes all but the unreserved characters of RFC 3986, as Signature Version 4 requires.
fn escape(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if is_unreserved(byte) { char::from(byte).into() } else { format!("%{byte:02X}") })
        .collect()
}
