//! The S3 requests that `object_store` lacks: Object Lock, listings of versions, thawing, and uploads with `Content-MD5`.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::Method;
use http::request::Builder;
use md5::{Digest as _, Md5};
use object_store::PutMode;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpResponse};
use runtime::blocking;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::fault::{Class, Fault};
use crate::lock::{format_time, parse_time};
use crate::{DefaultLock, Lock, LockMode, ThawTier};

/// How long S3 keeps, and charges for, the readable copy of a thawed object.
const THAW_DAYS: u32 = 7;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LockConfiguration {
    rule: Option<LockRule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LockRule {
    default_retention: Option<Retention>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Retention {
    mode: String,
    days: Option<u16>,
    years: Option<u16>,
}

/// A client for one bucket.
pub struct S3 {
    pub http: HttpClient,
    /// The bucket's URL, without a trailing slash.
    pub url: String,
    pub region: String,
    pub credentials: AwsCredentialProvider,
}

impl S3 {
    /// `GetObjectLockConfiguration`.
    pub async fn default_lock(&self) -> Result<Option<DefaultLock>, Fault> {
        let Some(xml) = unless_refused(self.get("?object-lock=").await)? else { return Ok(None) };
        // Some stores without Object Lock answer with an empty body.
        if xml.is_empty() { Ok(None) } else { parse_default_lock(&xml) }
    }

    /// `HeadObject`, whose response includes the retention if the caller has `s3:GetObjectRetention`.
    pub async fn lock_of(&self, key: &str) -> Result<Option<Lock>, Fault> {
        let mut response = self.send(self.request(Method::HEAD, &path(key)), Bytes::new()).await;
        // A HEAD response has no body to say whether the object is missing. A GET has the same headers.
        if matches!(response, Err(Fault { class: Class::BareNotFound, .. })) {
            response =
                self.send(self.request(Method::GET, &path(key)).header("range", "bytes=0-0"), Bytes::new()).await;
        }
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
        self.upload(self.request(Method::PUT, &format!("{}?retention=", path(key))), body.into()).await
    }

    /// `PutObject`, with `Content-MD5` as its only checksum.
    pub async fn put(&self, key: &str, bytes: Bytes, mode: &PutMode, class: Option<&str>) -> Result<(), Fault> {
        let mut request = self.request(Method::PUT, &path(key));
        if *mode == PutMode::Create {
            request = request.header("if-none-match", "*");
        }
        if let Some(class) = class {
            request = request.header("x-amz-storage-class", class);
        }
        self.upload(request, bytes).await
    }

    /// `RestoreObject`.
    pub async fn thaw(&self, key: &str, version: Option<&str>, tier: ThawTier) -> Result<(), Fault> {
        let version = version.map(|id| format!("&versionId={}", escape(id))).unwrap_or_default();
        let send = |days: &str| {
            let body = format!(
                "<RestoreRequest xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{days}\
                 <GlacierJobParameters><Tier>{tier}</Tier></GlacierJobParameters></RestoreRequest>"
            );
            self.upload(self.request(Method::POST, &format!("{}?restore={version}", path(key))), body.into())
        };
        match send(&format!("<Days>{THAW_DAYS}</Days>")).await {
            // Intelligent-Tiering moves the object back instead of copying it, and rejects a period.
            Err(Fault { class: Class::Misconfigured, .. }) => send("").await,
            result => result,
        }
    }

    /// Returns one page of `ListObjectVersions`: up to `limit` entries after the given key and version.
    pub async fn versions(&self, prefix: &str, [key, version]: &[String; 2], limit: usize) -> Result<String, Fault> {
        let parameters = [("prefix", prefix), ("key-marker", key), ("version-id-marker", version)];
        let given = parameters.into_iter().filter(|(_, value)| !value.is_empty());
        let query: String = given.map(|(name, value)| format!("&{name}={}", escape(value))).collect();
        self.get(&format!("?versions=&max-keys={limit}{query}")).await
    }

    async fn get(&self, target: &str) -> Result<String, Fault> {
        let response = self.send(self.request(Method::GET, target), Bytes::new()).await?;
        Ok(String::from_utf8_lossy(&response.into_body().bytes().await.map_err(fault)?).into_owned())
    }

    /// Sends a body with its `Content-MD5`, which the signature must cover.
    async fn upload(&self, request: Builder, body: Bytes) -> Result<(), Fault> {
        let hashed = body.clone();
        let md5 = blocking(move || BASE64_STANDARD.encode(Md5::digest(&hashed))).await;
        self.send(request.header("content-md5", md5).header("content-length", body.len()), body).await.map(drop)
    }

    fn request(&self, method: Method, target: &str) -> Builder {
        http::Request::builder().method(method).uri(format!("{}{target}", self.url))
    }

    async fn send(&self, request: Builder, body: Bytes) -> Result<HttpResponse, Fault> {
        let mut request = request.body(body.into()).map_err(fault)?;
        let credential = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        self.http.execute(request).await.map_err(fault)
    }
}

/// Returns whether objects of a storage class must be thawed before they are read.
pub fn is_offline(class: &str) -> bool {
    matches!(class, "GLACIER" | "DEEP_ARCHIVE")
}

fn fault(error: impl std::error::Error + Send + Sync + 'static) -> Fault {
    object_store::Error::Generic { store: "S3", source: Box::new(error) }.into()
}

/// Stores without Object Lock and credentials without its permissions each refuse in their own way.
fn unless_refused<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if !matches!(fault.class, Class::Transient | Class::NoToken | Class::BareNotFound) => Ok(None),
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

/// Parses a response.
pub fn parse<T: DeserializeOwned>(xml: &str) -> Result<T, Fault> {
    quick_xml::de::from_str(xml).map_err(malformed)
}

pub fn malformed(reason: impl std::fmt::Display) -> Fault {
    Fault::new(Class::Misconfigured, format!("the store's response is malformed: {reason}"))
}

fn parse_default_lock(xml: &str) -> Result<Option<DefaultLock>, Fault> {
    let retention = parse::<LockConfiguration>(xml)?.rule.and_then(|rule| rule.default_retention);
    let Some(Retention { mode, days, years }) = retention else { return Ok(None) };
    let mode = parse_mode(&mode).ok_or_else(|| malformed(format!("unknown lock mode {mode:?}")))?;
    let days = u64::from(days.unwrap_or_default()).max(365 * u64::from(years.unwrap_or_default()));
    Ok((days > 0).then(|| DefaultLock { mode, period: Duration::from_hours(24 * days) }))
}

fn path(key: &str) -> String {
    key.split('/').map(|part| format!("/{}", escape(part))).collect()
}

/// Percent-encodes all but the unreserved characters of RFC 3986, as Signature Version 4 requires.
fn escape(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let encode = |byte: u8| if is_unreserved(byte) { char::from(byte).into() } else { format!("%{byte:02X}") };
    text.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_default_retention_is_an_error() {
        let period = |retention: &str| {
            let rule = format!("<Rule><DefaultRetention>{retention}</DefaultRetention></Rule>");
            let lock = parse_default_lock(&format!("<ObjectLockConfiguration>{rule}</ObjectLockConfiguration>"));
            lock.ok().map(|lock| lock.unwrap().period)
        };
        assert_eq!(period("<Mode>COMPLIANCE</Mode><Years>1</Years>"), Some(Duration::from_hours(365 * 24)));
        assert_eq!(period("<Mode>COMPLIANCE</Mode><Days>soon</Days>"), None);
        assert_eq!(period("<Mode>OTHER</Mode><Days>1</Days>"), None);
        assert!(matches!(parse_default_lock("<ObjectLockConfiguration/>"), Ok(None)));
    }
}
