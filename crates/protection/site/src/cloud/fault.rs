//! Classifies failed requests, by the error codes of the S3, Azure Blob and Cloud Storage XML APIs.

use std::error::Error;

use http::{HeaderMap, StatusCode};
use quick_xml::escape::unescape;
use runtime::error_chain;
use thiserror::Error;

/// What a failure means for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The same request may succeed later.
    Transient,
    /// The credentials are wrong or lack a permission.
    Denied,
    /// The credentials have expired, or none could be obtained.
    NoToken,
    NoBucket,
    /// The store says, with an error code of its own, that the object does not exist.
    NoObject,
    /// A 404 without an error code. It may come from a proxy, so it proves nothing about the object.
    BareNotFound,
    Exists,
    OutOfRange,
    /// The response has this many bytes, which exceeds the read limit.
    TooLong(u64),
    Archived,
    OverQuota,
    NotImplemented,
    /// The site's settings do not suit the store.
    Misconfigured,
}

/// A failed request. The message holds neither its URL nor the whole response: both can contain tokens.
#[derive(Clone, Debug, Error)]
#[error("{message}")]
pub struct Fault {
    pub class: Class,
    pub message: String,
}

impl Fault {
    pub fn new(class: Class, message: impl Into<String>) -> Self {
        Self { class, message: message.into() }
    }

    pub fn from_response(status: StatusCode, headers: &HeaderMap, body: &str) -> Self {
        let header = |name| headers.get(name)?.to_str().ok();
        let element = |name| body.split_once(&format!("<{name}>"))?.1.split(['<', '\n']).next();
        let own_code = element("Code").or(header("x-ms-error-code"));
        let code = own_code.or(status.canonical_reason()).unwrap_or_default();
        let detail = element("Message").unwrap_or_default().trim_end_matches('.');
        let (class, advice) = classify(status.as_u16(), own_code.unwrap_or_default(), detail);
        let mut message = format!("HTTP {} {code}", status.as_u16());
        if let Some(detail) = unescape(detail).ok().filter(|detail| (1..1000).contains(&detail.len())) {
            message += &format!(" ({detail})");
        }
        match element("Region").or(header("x-amz-bucket-region")) {
            Some(region) if advice == CHECK_REGION => message += &format!("; pass --region {region}"),
            _ if !advice.is_empty() => message += &format!("; {advice}"),
            _ => {}
        }
        Self::new(class, message.replace(char::is_control, " "))
    }
}

const CHECK_REGION: &str = "check --region and --endpoint";

/// Returns the class of an error response, and advice. `code` is the store's own error code, or empty without one.
fn classify(status: u16, code: &str, detail: &str) -> (Class, &'static str) {
    let mentions = |word| format!("{code} {detail}").to_lowercase().contains(word);
    match (status, code) {
        (_, "NoSuchBucket" | "ContainerNotFound") => (Class::NoBucket, "create the bucket, or correct its name"),
        (_, "InvalidObjectState" | "RestoreAlreadyInProgress" | "BlobArchived" | "BlobBeingRehydrated") => {
            (Class::Archived, "")
        }
        (304 | 412, _) | (_, "BlobAlreadyExists" | "UnauthorizedBlobOverwrite") => (Class::Exists, ""),
        (404, "") => (Class::BareNotFound, "no object store seems to have answered: check --endpoint and any proxy"),
        (404, _) => (Class::NoObject, "check the bucket and --endpoint"),
        (416, _) => (Class::OutOfRange, ""),
        (_, "ExpiredToken" | "TokenRefreshRequired") => (Class::NoToken, "renew the credentials"),
        (_, "RequestTimeTooSkewed") => (Class::Denied, "correct this machine's clock"),
        (401, _)
        | (
            _,
            "SignatureDoesNotMatch" | "InvalidAccessKeyId" | "InvalidToken" | "InvalidTokenId" | "AuthenticationFailed",
        ) => (Class::Denied, "check the credentials: the access key, secret or token is wrong"),
        (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => (Class::OverQuota, ""),
        // Garage and Backblaze B2 have no code of their own for it.
        (403, _) if mentions("quota is reached") || mentions("storage cap exceeded") => (Class::OverQuota, ""),
        (403, _) => (Class::Denied, "access is denied: check the credentials and their permissions"),
        (407, _) => (Class::Denied, "check the user name and password in --proxy"),
        (400 | 409, _) if mentions("immutable") || mentions("worm") => (Class::Denied, "the object is locked"),
        // The upload was truncated or corrupted in transit.
        (_, "RequestTimeout" | "IncompleteBody" | "BadDigest") => (Class::Transient, ""),
        (_, "XAmzContentChecksumMismatch" | "XAmzContentSHA256Mismatch") => (Class::Transient, ""),
        // It raced with another one.
        (_, "ConditionalRequestConflict" | "OperationAborted") => (Class::Transient, ""),
        (400 | 501, _) if mentions("content-md5") => (Class::Misconfigured, "try --checksum md5"),
        (400 | 501, _) if ["checksum", "crc64", "sha256"].into_iter().any(mentions) => {
            (Class::Misconfigured, "choose another --checksum")
        }
        (501, _) => (Class::NotImplemented, "try --checksum none"),
        (408 | 429 | 499.., _) => (Class::Transient, ""),
        (300..400, _) | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
            (Class::Misconfigured, CHECK_REGION)
        }
        (_, "InvalidStorageClass") => (Class::Misconfigured, "choose another --storage-class"),
        _ => (Class::Misconfigured, "check --endpoint, --checksum and --storage-class"),
    }
}

impl From<reqwest::Error> for Fault {
    fn from(error: reqwest::Error) -> Self {
        let origin = error.url().map(|url| format!("{}: ", url.origin().ascii_serialization())).unwrap_or_default();
        let class = if error.is_builder() { Class::Misconfigured } else { Class::Transient };
        let text = origin + &error_chain(&error.without_url());
        // By text, because these causes are private types or hidden inside nested `io::Error`s.
        let permanent = [
            ("invalid peer certificate", "check the host name, and pass a private CA with --ca-file"),
            ("confinement.networks", "or give the address instead of the name"),
            ("InvalidContentType", "the endpoint does not speak TLS"),
            ("proxy authorization required", "check the user name and password in --proxy"),
        ];
        match permanent.iter().find(|(symptom, _)| text.contains(symptom)) {
            Some((_, advice)) => Self::new(Class::Misconfigured, format!("{text}; {advice}")),
            None => Self::new(class, text),
        }
    }
}

impl From<object_store::Error> for Fault {
    fn from(error: object_store::Error) -> Self {
        let mut causes = std::iter::successors(Some(&error as &(dyn Error + 'static)), |&cause| cause.source());
        let fault = causes.find_map(|cause| cause.downcast_ref::<Self>()).cloned();
        fault.unwrap_or_else(|| Self::new(Class::Misconfigured, error.to_string()))
    }
}
