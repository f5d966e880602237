use types::{Actor, Directory, FileEvent, FileKind, Origin};

use crate::v1;

/// Returns the message for an actor, with the name that its UID has now.
pub fn actor_message(actor: &Actor, directory: &Directory) -> v1::Actor {
    let Origin { protocol, uid, address, is_verified } = actor.origin;
    v1::Actor {
        user: uid.and_then(|uid| directory.user_name(uid)).unwrap_or_default(),
        uid,
        principal: actor.principal.clone().map(Into::into),
        address: address.map(|address| address.to_string()).unwrap_or_default(),
        protocol: protocol.name().to_owned(),
        verified: is_verified,
        description: actor.describe(directory),
    }
}

/// Returns the message for an event of the file audit.
pub fn event_message(event: FileEvent, directory: &Directory) -> v1::FileEvent {
    v1::FileEvent {
        revision: event.revision.0,
        at: Some(event.at.into()),
        actor: Some(actor_message(&event.actor, directory)),
        action: event.action.name().to_owned(),
        path: event.place.path,
        new_path: event.to.map(|to| to.path).unwrap_or_default(),
        lin: event.lin.0,
        count: event.count,
        directory: event.kind == FileKind::Directory,
        other_paths: event.links.places.into_iter().map(|link| link.path).collect(),
        has_more_paths: event.links.has_more,
    }
}
