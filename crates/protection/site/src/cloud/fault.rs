//! Classifies failed requests, by the error codes of the S3, Azure Blob and Cloud Storage XML APIs.

use std::error::Error;

use http::{HeaderMap, StatusCode};
use quick_xml::escape::unescape;
use runtime::error_chain;
use thiserror::Error;
use types::problem::{Problem, Remedy, Span, Text};
use types::text;

use crate::location::is_word;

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
    /// The settings to check, and the remedies. It may be empty.
    pub advice: Box<Problem>,
}

impl Fault {
    pub fn new(class: Class, message: impl Into<String>) -> Self {
        Self { class, message: message.into(), advice: Box::default() }
    }

    /// Adds the settings to check, and the remedies.
    pub fn advising(self, advice: impl Into<Problem>) -> Self {
        Self { advice: Box::new(advice.into()), ..self }
    }

    pub fn from_response(status: StatusCode, headers: &HeaderMap, body: &str) -> Self {
        let header = |name| headers.get(name)?.to_str().ok();
        let element = |name| body.split_once(&format!("<{name}>"))?.1.split(['<', '\n']).next();
        let own_code = element("Code").or(header("x-ms-error-code"));
        let code = own_code.or(status.canonical_reason()).unwrap_or_default();
        let detail = element("Message").unwrap_or_default().trim_end_matches('.');
        let region = element("Region").or(header("x-amz-bucket-region"));
        let (class, advice) = classify(status.as_u16(), own_code.unwrap_or_default(), detail, region);
        let mut message = format!("HTTP {} {code}", status.as_u16());
        if let Some(detail) = unescape(detail).ok().filter(|detail| (1..1000).contains(&detail.len())) {
            message += &format!(" ({detail})");
        }
        Self::new(class, message.replace(char::is_control, " ")).advising(advice)
    }
}

/// Returns the class of an error response, and advice. `code` is the store's own error code, or empty without one. `region`
/// is where the store says that the bucket is.
fn classify(status: u16, code: &str, detail: &str, region: Option<&str>) -> (Class, Problem) {
    let mentions = |word| format!("{code} {detail}").to_lowercase().contains(word);
    match (status, code) {
        (_, "NoSuchBucket" | "ContainerNotFound") => (Class::NoBucket, "create the bucket, or correct its name".into()),
        (_, "InvalidObjectState" | "RestoreAlreadyInProgress" | "BlobArchived" | "BlobBeingRehydrated") => {
            (Class::Archived, "".into())
        }
        (304 | 412, _) | (_, "BlobAlreadyExists" | "UnauthorizedBlobOverwrite") => (Class::Exists, "".into()),
        (404, "") => (
            Class::BareNotFound,
            text!("no object store seems to have answered: check the {} and any proxy", Span::setting("endpoint"))
                .into(),
        ),
        (404, _) => (Class::NoObject, text!("check the bucket and the {}", Span::setting("endpoint")).into()),
        (416, _) => (Class::OutOfRange, "".into()),
        (_, "ExpiredToken" | "TokenRefreshRequired") => (Class::NoToken, "renew the credentials".into()),
        (_, "RequestTimeTooSkewed") => (Class::Denied, "correct this machine's clock".into()),
        (401, _)
        | (
            _,
            "SignatureDoesNotMatch" | "InvalidAccessKeyId" | "InvalidToken" | "InvalidTokenId" | "AuthenticationFailed",
        ) => (Class::Denied, "check the credentials: the access key, secret or token is wrong".into()),
        (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => (Class::OverQuota, "".into()),
        // Garage and Backblaze B2 have no code of their own for it.
        (403, _) if mentions("quota is reached") || mentions("storage cap exceeded") => (Class::OverQuota, "".into()),
        (403, _) => (Class::Denied, "access is denied: check the credentials and their permissions".into()),
        (407, _) => (Class::Denied, check_proxy()),
        (400 | 409, _) if mentions("immutable") || mentions("worm") => (Class::Denied, "the object is locked".into()),
        // The upload was truncated or corrupted in transit.
        (_, "RequestTimeout" | "IncompleteBody" | "BadDigest") => (Class::Transient, "".into()),
        (_, "XAmzContentChecksumMismatch" | "XAmzContentSHA256Mismatch") => (Class::Transient, "".into()),
        // It raced with another one.
        (_, "ConditionalRequestConflict" | "OperationAborted") => (Class::Transient, "".into()),
        (400 | 501, _) if mentions("content-md5") => (
            Class::Misconfigured,
            text!("the store needs another {}", Span::setting("checksum")).remedy(Remedy::use_checksum("md5")),
        ),
        (400 | 501, _) if ["checksum", "crc64", "sha256"].into_iter().any(mentions) => {
            (Class::Misconfigured, text!("choose another {}", Span::setting("checksum")).into())
        }
        (501, _) => (
            Class::NotImplemented,
            text!("the store may not support the {}", Span::setting("checksum")).remedy(Remedy::use_checksum("none")),
        ),
        (408 | 429 | 499.., _) => (Class::Transient, "".into()),
        (300..400, _) | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
            (Class::Misconfigured, check_region(region))
        }
        (_, "InvalidStorageClass") => {
            (Class::Misconfigured, text!("choose another {}", Span::setting("storage-class")).into())
        }
        _ => (
            Class::Misconfigured,
            text!(
                "check the {}, {} and {}",
                Span::setting("endpoint"),
                Span::setting("checksum"),
                Span::setting("storage-class")
            )
            .into(),
        ),
    }
}

fn check_region(region: Option<&str>) -> Problem {
    let remedy = region.filter(|region| is_word(region)).map(Remedy::use_region);
    Problem::from(text!("check the {} and {}", Span::setting("region"), Span::setting("endpoint")))
        .with_remedies(remedy)
}

fn check_proxy() -> Problem {
    text!("check the user name and password of the {}", Span::setting("proxy")).into()
}

impl From<reqwest::Error> for Fault {
    fn from(error: reqwest::Error) -> Self {
        let origin = error.url().map(|url| format!("{}: ", url.origin().ascii_serialization())).unwrap_or_default();
        let class = if error.is_builder() { Class::Misconfigured } else { Class::Transient };
        let is_restricted = runtime::net::RestrictedName::has_caused(&error);
        let text = origin + &error_chain(&error.without_url());
        if is_restricted {
            return Self::new(Class::Misconfigured, text).advising("or give the address instead of the name");
        }
        // By text, because these causes are private types or hidden inside nested `io::Error`s.
        let permanent = [
            ("invalid peer certificate", Text::from("check the host name").remedy(Remedy::trust_site_authority())),
            ("InvalidContentType", text!("the {} does not speak TLS", Span::setting("endpoint")).into()),
            ("proxy authorization required", check_proxy()),
        ];
        match permanent.into_iter().find(|(symptom, _)| text.contains(symptom)) {
            Some((_, advice)) => Self::new(Class::Misconfigured, text).advising(advice),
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
