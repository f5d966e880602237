//! Site URLs.

use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::{Result, SiteError};

/// The magic numbers of NFS, CIFS, SMB2, CephFS and FUSE, from statfs(2).
const REMOTE_FILE_SYSTEMS: [u32; 5] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x6573_5546];

/// The parsed URL of a site. Paths are literal, without percent-decoding, as in the providers' own tools.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Location {
    /// `file:///absolute/path`: a local or mounted directory.
    #[display("file://{}", _0.display())]
    File(PathBuf),
    /// `s3://`, `az://` or `gs://`, followed by `bucket/prefix`.
    Bucket(Bucket),
}

/// A prefix in a bucket, which Azure calls a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    pub(crate) provider: Provider,
    pub(crate) name: String,
    /// Empty, or ends with `/`.
    pub(crate) prefix: String,
}

/// An object storage API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3 and compatible stores.
    S3,
    /// Azure Blob Storage.
    Azure,
    /// Google Cloud Storage.
    Google,
}

impl Location {
    /// The storage API, or `None` for a directory.
    pub const fn provider(&self) -> Option<Provider> {
        match self {
            Self::File(_) => None,
            Self::Bucket(bucket) => Some(bucket.provider),
        }
    }

    /// Returns the prefix of `other` within this bucket, or `None` unless both are buckets.
    pub fn with_prefix_of(&self, other: &Self) -> Option<Self> {
        let (Self::Bucket(own), Self::Bucket(other)) = (self, other) else { return None };
        Some(Self::Bucket(Bucket { prefix: other.prefix.clone(), ..own.clone() }))
    }

    /// Returns whether both are directories, and one is inside the other or both are on one network or FUSE mount.
    /// Follows symbolic links, and blocks.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the magic number has 32 bits")]
    pub fn shares_directory_storage(&self, other: &Self) -> bool {
        let (Self::File(own), Self::File(other)) = (self, other) else { return false };
        let (Ok(own), Ok(other)) = (own.canonicalize(), other.canonicalize()) else { return false };
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        let is_remote =
            rustix::fs::statfs(&own).is_ok_and(|found| REMOTE_FILE_SYSTEMS.contains(&(found.f_type as u32)));
        own.starts_with(&other) || other.starts_with(&own) || (is_remote && device(&own) == device(&other))
    }
}

impl FromStr for Location {
    type Err = SiteError;

    fn from_str(url: &str) -> Result<Self> {
        let parsed = match url.split_once("://") {
            Some(("file", path)) => directory(path),
            // Not echoed: it probably holds a password or a signature.
            Some((_, rest)) if rest.contains(['@', '?']) => {
                return Err(SiteError::config("a site URL takes no credentials or query: use the command's options"));
            }
            Some(("s3", rest)) => bucket(Provider::S3, rest),
            Some(("az", rest)) => bucket(Provider::Azure, rest),
            Some(("gs", rest)) => bucket(Provider::Google, rest),
            Some((scheme, _)) if is_word(scheme) => {
                return Err(SiteError::Unsupported { url: url.to_owned(), scheme: scheme.to_owned() });
            }
            _ => Err("it has no scheme"),
        };
        parsed.map_err(|reason| SiteError::InvalidUrl { url: url.to_owned(), reason })
    }
}

/// Whether `text` can go into a host name, a URL path or a header without escaping.
pub(crate) fn is_word(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn directory(path: &str) -> Result<Location, &'static str> {
    if !path.starts_with('/') {
        return Err("it names a host or a relative path");
    }
    if path.contains('\0') || path.split('/').any(|part| part == "..") {
        return Err("its path contains `..` or a zero byte");
    }
    let path: PathBuf = Path::new(path).components().collect();
    if path.parent().is_none() { Err("it is the root of the file system") } else { Ok(Location::File(path)) }
}

fn bucket(provider: Provider, rest: &str) -> Result<Location, &'static str> {
    let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_word(name) {
        return Err("it does not start with a bucket name (the host is a separate setting, the endpoint)");
    }
    let prefix: String = path.split('/').filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]).collect();
    // Keys are limited to 1,024 bytes, and a repository's own names need some of them.
    if prefix.len() > 768 || object_store::path::Path::parse(&prefix).is_err() {
        return Err("its prefix exceeds 768 bytes or contains `.`, `..` or a control character");
    }
    Ok(Location::Bucket(Bucket { provider, name: name.to_owned(), prefix }))
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.provider {
            Provider::S3 => "s3",
            Provider::Azure => "az",
            Provider::Google => "gs",
        };
        f.write_str(format!("{scheme}://{}/{}", self.name, self.prefix).trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use types::ErrorKind;

    use super::*;

    #[test]
    fn urls_are_normalized() {
        for (url, normal) in [("file:///a//b/", "file:///a/b"), ("s3://b/", "s3://b"), ("az://b//x y/", "az://b/x y")] {
            assert_eq!(url.parse::<Location>().unwrap().to_string(), normal);
        }
    }

    #[test]
    fn malformed_urls_are_named() {
        for url in
            ["", "/srv", "file://host/x", "file:///", "file:///a/../b", "://x", "s3://", "s3://h:9/b", "gs://b/.."]
        {
            let error = url.parse::<Location>().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidRequest, "{url}");
            assert!(error.to_string().contains(&format!("{url:?}")), "{error}");
        }
        assert_eq!("sftp://host/x".parse::<Location>().unwrap_err().kind(), ErrorKind::Unsupported);
    }

    #[test]
    fn credentials_in_a_url_are_not_echoed() {
        for url in ["s3://id:hunter2@bucket", "az://container?sig=hunter2"] {
            assert!(!url.parse::<Location>().unwrap_err().to_string().contains("hunter2"));
        }
    }
}
