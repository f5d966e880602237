//! The execution of a `COMPOUND` (RFC 8881, section 16.2). Each operation appends its results to the reply.

mod attributes;
mod data;
mod directory;
mod locks;
mod names;
mod open;
mod pseudo;
mod sessions;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use types::{Credentials, FileKind};
use vfs::{Node, Stat};

use self::pseudo::Path;
use super::client::Client;
use super::opcode;
use super::request::{Operation, Request, Sequence};
use super::session::Session;
use super::status::{Result, Status};
use super::xdr::{Bitmap, Encoder, StateId};
use crate::connection::Connection;
use crate::duplicates::RemovalCall;
use crate::procedures::Context;
use crate::{OUTAGE_MIN, Server};

/// The size of an accepted reply's header, which counts towards the limits of a session.
const RPC_HEADER_BYTES: usize = 24;

type Inode<'a> = (Arc<Context<'a>>, Node);

/// What a file handle refers to.
#[derive(Clone)]
enum Object<'a> {
    Pseudo(Path),
    /// An inode in an export that admits the client.
    Inode(Arc<Context<'a>>, Node),
}

/// The current or saved file handle, with its state ID.
#[derive(Clone)]
struct Cursor<'a> {
    object: Object<'a>,
    state: Option<StateId>,
}

/// The slot that a request occupies.
struct Occupied {
    client: Arc<Client>,
    session: Arc<Session>,
    sequence: Sequence,
}

struct Compound<'a> {
    server: &'a Server,
    connection: &'a Arc<Connection>,
    peer: SocketAddr,
    credentials: Credentials,
    /// Without its operations.
    request: Request,
    slot: Option<Occupied>,
    /// The reply to send instead of executing the rest.
    replay: Option<Bytes>,
    current: Option<Cursor<'a>>,
    saved: Option<Cursor<'a>>,
    /// The attributes of the current inode, if the latest operations have read them anyway.
    stat: Option<Stat>,
    output: Encoder,
}

/// Executes a request that has arrived on `connection`, and returns the encoded results.
pub async fn execute(connection: &Arc<Connection>, credentials: Credentials, mut request: Request) -> Bytes {
    let server = &*connection.server;
    let operations = std::mem::take(&mut request.operations);
    let mut output = Encoder::default();
    output.u32(0).opaque(&request.tag).u32(0);
    let count_position = output.len() - 4;
    if !matches!(request.minor_version, 1 | 2) {
        output.set_u32(0, Status::MINOR_VERS_MISMATCH.0);
        return output.0.freeze();
    }
    let removal = transmission_of_removal(&operations).map(|transmission| {
        server.removals.begin(connection.client.ip(), credentials.uid, &request.fingerprint, &transmission)
    });
    let mut compound = Compound {
        server,
        connection,
        peer: connection.client,
        credentials,
        request,
        slot: None,
        replay: None,
        current: None,
        saved: None,
        stat: None,
        output,
    };
    let mut status = Status::OK;
    for (index, (code, operation)) in (0..).zip(operations) {
        status = RemovalCall::scope(removal.as_ref(), index, compound.step(index, code, operation)).await;
        if let Some(reply) = compound.replay {
            server.v4.replays.inc();
            return reply;
        }
        compound.output.set_u32(0, status.0);
        compound.output.set_u32(count_position, index + 1);
        if status != Status::OK {
            break;
        }
    }
    if let Some(Occupied { session, sequence, .. }) = &compound.slot {
        session.finish(sequence.slot, &compound.output.0);
    }
    server.removals.finish(removal, matches!(status, Status::BADSESSION | Status::DELAY));
    compound.output.0.freeze()
}

/// Returns the session, slot and sequence number of a request that removes or renames something.
fn transmission_of_removal(operations: &[(u32, Operation)]) -> Option<Vec<u8>> {
    let (_, Operation::Sequence(sequence)) = operations.first()? else { return None };
    operations.iter().any(|(code, _)| matches!(*code, opcode::REMOVE | opcode::RENAME)).then(|| {
        let mut transmission = Encoder::default();
        sequence.session.encode(&mut transmission).u32(sequence.slot).u32(sequence.number);
        transmission.0.to_vec()
    })
}

impl<'a> Compound<'a> {
    /// Executes one operation, and appends its code, status and results.
    async fn step(&mut self, index: u32, code: u32, operation: Operation) -> Status {
        let start = self.output.u32(code).u32(0).len();
        let started = self.server.clock.now();
        let result = match self.check_position(index, code, &operation) {
            Ok(()) => self.dispatch(operation).await.and_then(|()| self.check_reply_size()),
            refused => refused,
        };
        let status = match result {
            Ok(()) => return Status::OK,
            Err(Status::IO) if self.server.clock.now() > started + OUTAGE_MIN => Status::DELAY,
            Err(status) => status,
        };
        // Only a denied lock and `SETATTR` have results when they fail.
        if status != Status::DENIED {
            self.output.0.truncate(start);
        }
        if code == opcode::SETATTR {
            self.output.bitmap(Bitmap::default());
        }
        self.output.set_u32(start - 4, status.0);
        status
    }

    fn check_position(&self, index: u32, code: u32, operation: &Operation) -> Result<()> {
        let needs_no_session = matches!(code, opcode::EXCHANGE_ID | opcode::DESTROY_CLIENTID)
            || matches!(code, opcode::CREATE_SESSION | opcode::BIND_CONN_TO_SESSION | opcode::DESTROY_SESSION);
        match operation {
            Operation::Invalid(_) => Ok(()),
            Operation::Sequence(_) if index == 0 => Ok(()),
            Operation::Sequence(_) => Err(Status::SEQUENCE_POS),
            Operation::BindConnection { .. } if index > 0 => Err(Status::NOT_ONLY_OP),
            // The first operation was a retransmitted `SEQUENCE`.
            _ if index > 0 && self.slot.is_none() => Err(Status::RETRY_UNCACHED_REP),
            _ if index > 0 => Ok(()),
            _ if !needs_no_session => Err(Status::OP_NOT_IN_SESSION),
            _ if self.request.count > 1 => Err(Status::NOT_ONLY_OP),
            _ => Ok(()),
        }
    }

    fn check_reply_size(&self) -> Result<()> {
        let Some(Occupied { session, sequence, .. }) = &self.slot else { return Ok(()) };
        session.channel.check_reply(RPC_HEADER_BYTES + self.output.len(), sequence.must_cache)
    }

    /// Returns how many more bytes of data the reply can take.
    fn room(&self) -> u32 {
        const FRAMING_BYTES: usize = RPC_HEADER_BYTES + 32;
        let limit = self.slot.as_ref().map_or(0, |slot| slot.session.channel.reply_bytes);
        limit.saturating_sub((self.output.len() + FRAMING_BYTES) as u32)
    }

    /// The future is boxed, so that its size is not that of the largest operation.
    fn dispatch(&mut self, operation: Operation) -> Pin<Box<dyn Future<Output = Result<()>> + Send + '_>> {
        use Operation as O;
        if !matches!(operation, O::GetHandle | O::SaveHandle | O::GetAttributes { .. } | O::Access { .. }) {
            self.stat = None;
        }
        let registry = &self.server.v4.registry;
        let done = |result| Box::pin(std::future::ready(result));
        match operation {
            O::Invalid(status) => done(Err(status)),

            O::ExchangeId { verifier, owner, is_update } => Box::pin(self.exchange_id(verifier, owner, is_update)),
            O::CreateSession { client, sequence, fore, back, callback } => {
                Box::pin(self.create_session(client, sequence, fore, back, callback))
            }
            O::BindConnection { session, direction } => done(self.bind_connection(session, direction)),
            O::DestroySession { session } => done(registry.lock().destroy_session(self.route(), session)),
            O::DestroyClient { client } => done(registry.lock().destroy_client(self.route(), client)),
            O::Sequence(sequence) => done(self.sequence(sequence)),
            O::ReclaimComplete { is_one_file_system: true } => done(self.object().map(drop)),
            O::ReclaimComplete { .. } => Box::pin(self.reclaim_complete()),

            O::PutRootHandle => Box::pin(self.go_to(Path::new())),
            O::PutHandle { handle } => Box::pin(self.put_handle(handle)),
            O::GetHandle => done(self.get_handle()),
            O::SaveHandle => done(self.cursor().cloned().map(|cursor| self.saved = Some(cursor))),
            O::RestoreHandle => {
                done(self.saved.clone().map(|cursor| self.current = Some(cursor)).ok_or(Status::NOFILEHANDLE))
            }
            O::Lookup { name } => Box::pin(self.lookup(name)),
            O::LookupParent => Box::pin(self.lookup_parent()),
            O::SecurityInfo { name } => {
                Box::pin(async move { self.lookup(name).await.and_then(|()| self.security_info()) })
            }
            O::SecurityInfoNoName { of_parent: false } => done(self.security_info()),
            O::SecurityInfoNoName { .. } => {
                Box::pin(async move { self.lookup_parent().await.and_then(|()| self.security_info()) })
            }

            O::Access { requested } => Box::pin(self.access(requested)),
            O::GetAttributes { wanted } => Box::pin(self.get_attributes(wanted)),
            O::SetAttributes { state, new } => Box::pin(self.set_attributes(state, new)),
            O::Verify { mask, values, expects_same } => Box::pin(self.verify(mask, values, expects_same)),
            O::GetXattr { name } => Box::pin(self.get_xattr(name)),
            O::SetXattr { mode, name, value } => Box::pin(self.change_xattr(name, Some((value, mode)))),
            O::ListXattrs { cookie, count } => Box::pin(self.list_xattrs(cookie, count)),
            O::RemoveXattr { name } => Box::pin(self.change_xattr(name, None)),

            O::Create(create) => Box::pin(self.create(create)),
            O::Link { name } => Box::pin(self.link(name)),
            O::Remove { name } => Box::pin(self.remove(name)),
            O::Rename { from, to } => Box::pin(self.rename(from, to)),
            O::ReadDirectory { cookie, count, wanted } => Box::pin(self.read_directory(cookie, count, wanted)),
            O::ReadLink => Box::pin(self.read_link()),

            O::Open(open) => Box::pin(self.open(open)),
            O::Downgrade { state, share } => Box::pin(self.downgrade(state, share)),
            O::Close { state } => Box::pin(self.close(state)),
            O::Lock(lock) => Box::pin(self.lock(lock)),
            O::TestLock { mode, range, owner } => Box::pin(self.test_lock(mode, range, owner)),
            O::Unlock { state, range } => Box::pin(self.unlock(state, range)),
            O::TestStateIds { states } => done(self.test_state_ids(&states)),
            O::FreeStateId { state } => Box::pin(self.free_state_id(state)),

            O::Read { state, offset, count } => Box::pin(self.read(state, offset, count)),
            O::Write { state, offset, is_stable, data } => Box::pin(self.write(state, offset, is_stable, data)),
            O::Commit => Box::pin(self.commit()),
            O::Fallocate { state, offset, length, mode } => Box::pin(self.fallocate(state, offset, length, mode)),
            O::Seek { state, offset, what } => Box::pin(self.seek(state, offset, what)),
            O::Clone { states, offsets, length } => Box::pin(self.clone_range(states, offsets, length)),
        }
    }

    fn client(&self) -> Result<Arc<Client>> {
        self.slot.as_ref().map(|slot| Arc::clone(&slot.client)).ok_or(Status::OP_NOT_IN_SESSION)
    }

    fn cursor(&self) -> Result<&Cursor<'a>> {
        self.current.as_ref().ok_or(Status::NOFILEHANDLE)
    }

    fn object(&self) -> Result<Object<'a>> {
        Ok(self.cursor()?.object.clone())
    }

    /// Returns the current inode, or `in_pseudo` in the pseudo file system.
    fn inode(&self, in_pseudo: Status) -> Result<Inode<'a>> {
        self.cursor()?.inode(in_pseudo)
    }

    fn set_current(&mut self, object: Object<'a>, stat: Option<Stat>) {
        self.current = Some(Cursor { object, state: None });
        self.stat = stat;
    }

    /// Appends a state ID to the results, and makes it the current one.
    fn return_state(&mut self, id: StateId) {
        self.output.state_id(id);
        if let Some(cursor) = &mut self.current {
            cursor.state = Some(id);
        }
    }

    /// Returns the attributes of the current inode.
    async fn current_stat(&mut self, context: &Context<'_>, node: Node) -> Result<Stat> {
        let stat = if let Some(stat) = self.stat.take() { stat } else { context.access.stat(node).await? };
        Ok(self.stat.insert(stat).clone())
    }
}

impl<'a> Cursor<'a> {
    fn inode(&self, in_pseudo: Status) -> Result<Inode<'a>> {
        let Object::Inode(context, node) = &self.object else { return Err(in_pseudo) };
        Ok((Arc::clone(context), *node))
    }

    /// Replaces the special ID that stands for the current one.
    fn resolve(&self, id: StateId) -> Result<StateId> {
        if id == StateId::CURRENT { self.state.ok_or(Status::BAD_STATEID) } else { Ok(id) }
    }
}

/// Returns the attributes of an inode that must be a directory.
async fn directory_stat(context: &Context<'_>, node: Node) -> Result<Stat> {
    let stat = context.access.stat(node).await?;
    match stat.attributes.kind {
        FileKind::Directory => Ok(stat),
        FileKind::Symlink => Err(Status::SYMLINK),
        _ => Err(Status::NOTDIR),
    }
}

/// Returns the change attribute before and after a change that has succeeded, and so must not fail.
async fn changes_since(context: &Context<'_>, before: &Stat) -> (u64, u64) {
    let after = context.access.stat_unchecked(before.node).await;
    (change(before), after.map_or(change(before).wrapping_add(1), |after| change(&after)))
}

const fn change(stat: &Stat) -> u64 {
    super::attributes::change(&stat.attributes)
}
