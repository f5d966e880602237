//! The file audit, guarded changes, and what else depends on the origin of a request.

mod events;
mod expiry;
mod reads;
mod retention;

use namespace::View;
use types::{
    Actor, AttributeChanges, Author, Change, FileAccess, FileAuditOperation, FileEvent, Lin, NodeId, Operation, Origin,
    Principal, Protocol, Request, Revision,
};

use crate::fixture::{Fixture, OperationResult, request};

const ALICE: u8 = 1;
const BOB: u8 = 2;

/// Returns a user with a UID, a certificate and an address of his own.
fn author(user: u8) -> Author {
    let address = Some([192, 0, 2, user].into());
    let origin = Some(Origin { protocol: Protocol::Native, uid: Some(user.into()), address, is_verified: true });
    Author { principal: Principal::Client(format!("user{user}")), node: NodeId(1), request_id: None, origin }
}

fn actor(user: u8) -> Actor {
    Actor::of(Some(&author(user)))
}

fn by(user: u8, change: Change) -> Request {
    Request { key: None, author: Some(author(user)), operation: Operation::Change(change) }
}

fn run(fixture: &mut Fixture, user: u8, change: Change) -> OperationResult {
    fixture.apply(vec![by(user, change)]).remove(0)
}

fn observed(user: u8, is_denied: bool, lin: Lin, below: &str) -> Request {
    let access = FileAccess { actor: actor(user), is_denied, lin, below: below.to_owned().into() };
    request(Operation::FileAudit(Box::new(FileAuditOperation::Observe { access, count: 3 })))
}

fn set_size(fixture: &mut Fixture, bytes: u64) {
    fixture.run(Operation::FileAudit(Box::new(FileAuditOperation::Resize { bytes }))).unwrap();
}

fn write(lin: Lin) -> Change {
    Change::WriteInline { lin, bytes: "data".into(), mtime: None }
}

fn chmod(lin: Lin) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { mode: Some(0o600), ..AttributeChanges::default() } }
}

fn all_events(view: &View) -> Vec<FileEvent> {
    view.file_events_after(Revision(0), usize::MAX).unwrap()
}
