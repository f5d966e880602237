//! Lists the events of the file audit, filtered by user, address, path, action and time.

use cluster::accounts::actor_filter;
use cluster::leases::Holders;
use namespace::{FileAuditStatus, FileEventPage, View};
use service::existing;
use types::{ActorFilter, Directory, FileAction, FileEventFilter, Revision, Timestamp, User};
use wire::{Failure, Page, event_message, invalid_setting, v1};

use super::normalized;
use crate::{Context, Result};

/// Returns one page of the matching events, newest first. For the first page, mounts are asked to commit their buffered
/// changes, so that it includes them.
pub async fn list(context: &Context, request: v1::ListFileEventsRequest) -> Result<v1::ListFileEventsResponse> {
    let page = Page::<Revision>::new(request.page_size, &request.page_token)?;
    let before = page.after.or(request.before.map(Revision));
    let state = context.state.clone();
    let filter = context.state.read(move |view| read_filter(&view, &*state.directory(&view)?, &request)).await?;
    if before.is_none() {
        let holders = filter.path.as_ref().map_or(Holders::ALL, |path| Holders::OnPaths(vec![path.to_vec()]));
        // The audit must stay readable when nothing can be committed, as on a full disk.
        if let Err(error) = Box::pin(context.state.flush_holders(holders)).await {
            wire::warning::add(format!("left out the changes that mounts have not sent yet: {error}"));
        }
    }
    let state = context.state.clone();
    let read = move |view: View| -> Result<_> {
        let directory = state.directory(&view)?;
        // `Page::limit` asks for one extra item, to detect a further page. The store reports that itself, so subtract
        // it.
        let FileEventPage { events, next } = view.file_events(&filter, before, page.limit() - 1)?;
        Ok(v1::ListFileEventsResponse {
            events: events.into_iter().map(|event| event_message(event, &directory)).collect(),
            next_page_token: next.map(|next| next.to_string()).unwrap_or_default(),
            status: Some(status_message(&status_at(&view, filter.path.as_deref().unwrap_or_default())?)),
        })
    };
    context.state.read(read).await
}

/// Returns the status of the file audit, without the gaps that do not concern a path.
fn status_at(view: &View, path: &[u8]) -> Result<FileAuditStatus> {
    let gap = view.file_audit_gaps(Revision::default())?.into_iter().find(|gap| gap.concerns(path));
    let complete_after = gap.as_ref().map(|gap| gap.until).unwrap_or_default();
    Ok(FileAuditStatus { complete_after, complete_since: gap.map(|gap| gap.time), ..view.file_audit()? })
}

pub fn status_message(status: &FileAuditStatus) -> v1::FileAuditStatus {
    v1::FileAuditStatus {
        bytes: status.bytes,
        bytes_max: status.bytes_max,
        complete_after: status.complete_after.0,
        complete_since: status.complete_since.map(Into::into),
    }
}

fn read_filter(view: &View, directory: &Directory, request: &v1::ListFileEventsRequest) -> Result<FileEventFilter> {
    Ok(FileEventFilter {
        actor: actor(view, directory, request)?,
        path: Some(normalized(&request.path)?).filter(|path| !path.is_empty()),
        action: action(&request.action)?,
        since: request.since.map(Timestamp::try_from).transpose()?,
    })
}

/// Resolves the user and address that a request names to a filter. The user may have been deleted since. An unknown
/// name is an error, because a mistyped one would otherwise look like a user who has done nothing.
fn actor(view: &View, directory: &Directory, request: &v1::ListFileEventsRequest) -> Result<ActorFilter> {
    let mut filter = actor_filter(directory, &request.user, &request.address)?;
    if let Some(name) = &filter.client
        && filter.uid.is_none()
    {
        filter.uid = directory.uid(&format!("{name} (deleted)"));
        if filter.uid.is_none() && existing::<User>(view, name).is_err() {
            directory.require_uid(name)?;
        }
    }
    Ok(filter)
}

fn action(name: &str) -> Result<Option<FileAction>, Failure> {
    let unknown = || {
        let names: Vec<_> = FileAction::ALL.iter().map(|action| action.name()).collect();
        invalid_setting(format!("unknown action: expected one of {}", names.join(", ")))
    };
    (!name.is_empty()).then(|| FileAction::from_name(name).ok_or_else(unknown)).transpose()
}
