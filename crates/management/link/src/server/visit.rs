//! What a URL asks for, and what it leads to.

use std::net::IpAddr;

use axum::http::Uri;
use namespace::{Accessor, Failure, File, View};
use types::{Actor, Attributes, Directory, FileKind, Name, OperationError, Origin, Protocol, RelativePath, Timestamp};

use crate::link::{Link, unless_rejected};
use crate::reader::{Listing, Reader};
use crate::token::Token;

/// A visitor's request.
pub struct Visit {
    pub token: Token,
    /// Beneath the shared directory, or the name of the shared file.
    pub path: Vec<Name>,
    /// The name after which a listing begins.
    pub after: Option<Name>,
    pub region: String,
    /// The visitor's address, in the form of [`IpAddr::to_canonical`].
    pub address: Option<IpAddr>,
}

/// An active link and the requested part of it.
pub struct Found {
    pub link: Link,
    pub content: Content,
    pub now: Timestamp,
}

pub enum Content {
    /// The page of a directory.
    Directory(Listing),
    /// The page of a shared file.
    File(Attributes),
    /// The data of a file.
    Download(File),
}

impl Visit {
    /// Returns `None` for a URL that no link can have. The path is decoded first, so that no encoding hides a `..`.
    pub fn parse(uri: &Uri, region: String) -> Option<Self> {
        let (token, path) = Token::split(uri.path())?;
        let path = RelativePath::parse(&web::name::decode(path)).ok()?.names();
        let after = uri.query().and_then(|query| web::name::query(query, "after"));
        Some(Self { token, path, after: after.map(Name::new).transpose().ok()?, region, address: None })
    }

    /// Returns the visitor as the file audit records them.
    pub const fn actor(&self) -> Actor {
        let origin = Origin { protocol: Protocol::Link, uid: None, address: self.address, is_verified: false };
        Actor { principal: None, origin }
    }

    /// Returns `None` if there is nothing that the visitor may see.
    pub fn find(&self, view: &View, accounts: &Directory, now: Timestamp) -> Result<Option<Found>, Failure> {
        // The time that this comparison takes can reveal only a hash, which does not help to find its token.
        let link = view.record::<Link>(&self.token.id())?.filter(|link| link.value.hash == self.token.hash());
        let Some(link) = link.map(|link| link.value) else { return Ok(None) };
        // Buffered changes may decide whether the link is active.
        view.check_leases(Accessor::default(), link.ended(now).is_none().then_some(link.root))?;
        let view = &view.clone().served()?;
        let Ok(reader) = link.open(view, accounts, now)? else { return Ok(None) };
        match self.content(&link, &reader) {
            Err(leased @ Failure::Rejected(OperationError::Leased(_))) => Err(leased),
            content => Ok(unless_rejected(content)?.map(|content| Found { link, content, now })),
        }
    }

    fn content(&self, link: &Link, reader: &Reader<'_>) -> Result<Content, Failure> {
        let root = reader.resolve(link.root, &[])?;
        let file = match (root.attributes.kind, self.path.as_slice()) {
            (FileKind::File, []) => return Ok(Content::File(root.attributes)),
            (FileKind::File, [name]) if name.as_bytes() == link.name() => root,
            (_, path) => reader.resolve(link.root, path)?,
        };
        if file.attributes.kind == FileKind::Directory {
            return reader.list(file.attributes.lin, self.after.as_ref()).map(Content::Directory);
        }
        Ok(Content::Download(file))
    }
}
