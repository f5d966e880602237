//! Creating, listing and revoking links.

use std::cmp::Reverse;
use std::time::Duration;

use cluster::ClusterError;
use namespace::View;
use types::problem::{Remedy, Span, Text};
use types::{
    Action, Attributes, Condition, Credentials, ErrorKind, Export, Lin, Name, OperationError, RecordUpdate,
    RelativePath, Revision, Stored, Subject, Timestamp, text,
};
use web::name::display;
use wire::{ErrorCode, Page, v1};

use super::{Actor, Links, Present, Result, failure, figures, invalid, slots};
use crate::figures::Figures;
use crate::link::{Confinement, Link, authority, readers_of, unless_rejected};
use crate::reader::Reader;
use crate::slot::SECONDS_PER_DAY;
use crate::token::Token;

const PATH_LENGTH_MAX: usize = 4096;
const LIFETIME_DAYS_MAX: u64 = 36_500;
/// For each creator, the links that are neither revoked nor expired.
const LINKS_MAX: usize = 1000;
/// For each creator, the revoked and expired links that are kept for their figures.
const ENDED_LINKS_MAX: usize = 100;

impl Links {
    /// Creates a link. `admission` is the export that confines the caller, if any.
    ///
    /// A retry creates another link. The token of the first was never disclosed, so nobody can use it.
    pub async fn create(
        &self,
        actor: Actor,
        admission: Option<(Export, Subject)>,
        request: v1::CreateShareRequest,
    ) -> Result<v1::CreateShareResponse> {
        let names = parse_path(&request.path)?;
        let lifetime = request.lifetime.map(wire::whole_seconds).map(lifetime).transpose()?;
        let base = self.public_url().await?;
        let token = Token::generate(&self.seed);
        let principal = actor.principal.clone();
        let prepare = move |present: Present<'_>| {
            let Present { view, accounts, now } = present;
            let mut confinement = admission.map(|(export, subject)| Confinement {
                export: export.name,
                export_id: export.id,
                credentials: subject.credentials,
                readers: None,
            });
            let reader = |confinement: Option<&Confinement>| -> Result<_> {
                Ok(Reader::new(view, authority(view, accounts, actor.account.as_ref(), confinement, now)?, confinement))
            };
            let own = reader(confinement.as_ref())?.ok_or_else(|| {
                let message = Text::from("a blocked or deleted user cannot create links").remedy(Remedy::list_users());
                failure(ErrorKind::Denied, ErrorCode::Denied, message)
            })?;
            let root = resolve(&own, &names)?;
            let owner = confinement.as_ref().map_or(root.uid, |confinement| confinement.credentials.uid);
            if request.with_export_rights && confinement.is_none() {
                let common = confinement.insert(common_rights(view, accounts, &names)?);
                check_common(reader(Some(common))?, &root, &names)?;
            }
            let link = Link {
                hash: token.hash(),
                root: root.lin,
                path: RelativePath::from_iter(&names).absolute(),
                creator: actor.principal.to_string(),
                account: actor.account.clone(),
                owner,
                confinement,
                created: now,
                expires: lifetime.map(|lifetime| now.plus(lifetime)),
                revoked: None,
                slot: None,
            };
            let id = token.id();
            let update = make_room(view, &link.creator, now)?
                .put(&id, &link, Condition::Absent)
                .put(&id, &Figures::default(), Condition::Absent)
                .audited(Action::CreateShare, resource(&id, &link));
            Ok((update, message(present, &actor, &id, &link)?))
        };
        let (update, share) = self.state.recalling(|| self.read(prepare.clone())).await?;
        self.state.propose_for(principal, update.into()).await?;
        Ok(v1::CreateShareResponse { share: Some(share), url: base + &token.path() })
    }

    /// Lists the links that the caller may manage, newest first.
    pub async fn list(&self, actor: Actor, page: Page<Revision>) -> Result<v1::ListSharesResponse> {
        self.read(move |present| {
            let mut links = present.view.records::<Link>()?;
            links.retain(|link| actor.may_manage(&link.value) && page.after.is_none_or(|after| link.created < after));
            links.sort_by_key(|link| Reverse(link.created));
            let next_page_token = page.truncate(&mut links, |link| link.created);
            let mut shares = Vec::new();
            for link in &links {
                let share = message(present, &actor, &link.name, &link.value)?;
                shares.push(v1::Share { contents: Default::default(), regions: Default::default(), ..share });
            }
            Ok(v1::ListSharesResponse { shares, next_page_token })
        })
        .await
    }

    /// Returns a link with all its figures.
    pub async fn get(&self, actor: Actor, request: v1::ShareRequest) -> Result<v1::Share> {
        self.read(move |present| {
            let link = actor.find(present.view, &request.link)?;
            message(present, &actor, &link.name, &link.value)
        })
        .await
    }

    /// Revokes a link and cancels its bookings. Idempotent.
    pub async fn revoke(&self, actor: Actor, request: v1::ShareRequest) -> Result<v1::Share> {
        self.change(actor.clone(), request.link, move |present, Stored { name: id, value: link, .. }| {
            link.revoked.get_or_insert(present.now);
            let mut update = RecordUpdate::default().audited(Action::RevokeShare, resource(id, link));
            if let Some(slot) = &mut link.slot {
                slot.offered = false;
                for booking in &mut slot.bookings {
                    update = booking.cancel(update, id, link.owner, present.now);
                }
            }
            Ok((update, message(present, &actor, id, link)?))
        })
        .await
    }

    /// Returns the URL of this node's listener, or else of another's.
    ///
    /// # Errors
    /// `Conflict` if no running node has a listener.
    pub async fn public_url(&self) -> Result<String> {
        if let Some(url) = &self.url {
            return Ok(url.clone());
        }
        let mut urls = self.survey.nodes().await?.into_iter().map(|node| node.share_url);
        urls.find(|url| !url.is_empty()).ok_or_else(|| {
            let message = Text::from("no running node serves links").remedy(Remedy::enable_links());
            failure(ErrorKind::Conflict, ErrorCode::SharingDisabled, message)
        })
    }
}

fn parse_path(path: &[u8]) -> Result<Vec<Name>> {
    if path.is_empty() || path.len() > PATH_LENGTH_MAX {
        return Err(invalid(format!("the path to share must be 1 to {PATH_LENGTH_MAX} bytes long")));
    }
    let unusable = |error| invalid(format!("cannot share {}: {error}", display(path)));
    Ok(RelativePath::parse(path).map_err(unusable)?.names())
}

fn lifetime(seconds: u64) -> Result<Duration> {
    if (1..=LIFETIME_DAYS_MAX * SECONDS_PER_DAY).contains(&seconds) {
        return Ok(Duration::from_secs(seconds));
    }
    Err(invalid(format!("a link must expire after 1 second to {LIFETIME_DAYS_MAX} days, or never")))
}

/// Finds what is to be shared.
fn resolve(reader: &Reader<'_>, path: &[Name]) -> Result<Attributes> {
    let error = match reader.resolve(reader.root, path) {
        Ok(file) => return Ok(file.attributes),
        Err(namespace::Failure::Store(error)) => return Err(error.into()),
        Err(namespace::Failure::Rejected(leased @ OperationError::Leased(_))) => return Err(leased.into()),
        Err(namespace::Failure::Rejected(error)) => error,
    };
    let reason = match &error {
        OperationError::NoEntry { .. } | OperationError::NoInode { .. } => "no such file or directory".to_owned(),
        OperationError::AccessDenied { .. } => "you may not read it".to_owned(),
        OperationError::NotDirectory { .. } | OperationError::WrongKind { .. } => {
            "only files and directories can be shared, by a path without symbolic links".to_owned()
        }
        error => error.to_string(),
    };
    let message = format!("{}: {reason}", display(&RelativePath::from_iter(path).absolute()));
    Err(wire::Failure { message: message.into(), ..error.into() }.into())
}

/// Confines a link to the innermost export around a path.
fn common_rights(view: &View, accounts: &types::Directory, path: &[Name]) -> Result<Confinement> {
    let mut directories = vec![Lin::ROOT];
    for name in path {
        directories.push(view.lookup(directories.last().copied().unwrap_or(Lin::ROOT), name)?.lin);
    }
    let exports = view.records::<Export>()?;
    let innermost = directories.iter().rev().find_map(|lin| exports.iter().find(|export| export.value.root == *lin));
    let export = &innermost.ok_or_else(|| not_common(path, "is in no share"))?.value;
    let readers = Some(readers_of(view, accounts, export)?);
    Ok(Confinement { export: export.name.clone(), export_id: export.id, credentials: Credentials::NOBODY, readers })
}

fn check_common(reader: Option<Reader<'_>>, root: &Attributes, path: &[Name]) -> Result<()> {
    let checked = reader.map(|reader| unless_rejected(reader.check_root(root))).transpose()?;
    checked.flatten().ok_or_else(|| not_common(path, "is not open to everyone who uses its share"))
}

fn not_common(path: &[Name], reason: &str) -> ClusterError {
    let path = Span::path(display(&RelativePath::from_iter(path).absolute()));
    invalid(text!("{} {}, so only a link with an admin's rights can publish it", path, Span::value(reason)))
}

/// Enforces a creator's limit, and returns the deletes of its oldest ended links.
fn make_room(view: &View, creator: &str, now: Timestamp) -> Result<RecordUpdate> {
    let links = view.records::<Link>()?.into_iter().filter(|link| link.value.creator == creator);
    let (mut ended, others): (Vec<_>, Vec<_>) = links.partition(|link| link.value.ended(now).is_some());
    if others.len() >= LINKS_MAX {
        let message = format!("{creator} already has {LINKS_MAX} links: revoke some");
        return Err(failure(ErrorKind::OverQuota, ErrorCode::TooManyShares, message));
    }
    ended.sort_by_key(|link| Reverse(link.value.ended(now)));
    Ok(ended.iter().skip(ENDED_LINKS_MAX).fold(RecordUpdate::default(), |update, link| {
        update.delete::<Link>(&link.name, Condition::Any).delete::<Figures>(&link.name, Condition::Any)
    }))
}

/// Names a link in the audit log.
fn resource(id: &str, link: &Link) -> String {
    let export = link.confinement.as_ref().map(|confinement| format!(" in export {}", confinement.export));
    format!("{id}: {}{}", display(&link.path), export.unwrap_or_default())
}

fn message(Present { view, accounts, now }: Present<'_>, actor: &Actor, id: &str, link: &Link) -> Result<v1::Share> {
    let (state, path) = match link.open(view, accounts, now)? {
        Ok(reader) => {
            let base = if actor.is_client() { reader.root } else { Lin::ROOT };
            (v1::ShareState::Active, current_path(view, base, link.root)?)
        }
        Err(inactive) => (inactive, None),
    };
    let figures = figures(view, id)?;
    Ok(v1::Share {
        id: id.to_owned(),
        path: path.unwrap_or_else(|| link.path.clone()).into(),
        creator: link.creator.clone(),
        owner: link.owner,
        state: state.into(),
        created: Some(link.created.into()),
        expires: link.expires.map(Into::into),
        total: Some(figures.total().into()),
        contents: figures.contents.message(),
        regions: figures.regions.message(),
        slot: link.slot.as_ref().map(|slot| slots::message(id, link, slot, &figures, now)),
    })
}

/// Returns a path of an inode from the directory `base`, if its first link is beneath it.
fn current_path(view: &View, base: Lin, lin: Lin) -> Result<Option<Vec<u8>>> {
    let names = |directory| -> Result<Option<Vec<Name>>> {
        Ok(view.directory_path(directory)?.and_then(|path| RelativePath::parse(&path).ok()).map(|path| path.names()))
    };
    let Some((parent, name)) = view.links(lin)?.into_iter().next() else { return Ok(None) };
    let (Some(base), Some(mut path)) = (names(base)?, names(parent)?) else { return Ok(None) };
    path.push(name);
    Ok(path.strip_prefix(base.as_slice()).map(|names| RelativePath::from_iter(names).absolute()))
}
