//! NFS sessions, whose slots make requests execute exactly once (RFC 8881, section 2.10.6). They are local to a node.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use super::back_channel::BackChannel;
use super::request::{OPERATIONS_MAX, Sequence, array};
use super::status::{Result, Status};
use super::xdr::Encoder;
use crate::connection::{CALLS_PER_CONNECTION, RECORD_BYTES_MAX};
use crate::rpc::Decoder;

/// Enough for the reply to any change.
const CACHED_BYTES_MAX: u32 = 2048;
/// An RPC header and a `SEQUENCE` operation need this much.
const MESSAGE_BYTES_MIN: u32 = 80;

/// `sessionid4`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionKey {
    pub client: u64,
    pub random: u64,
}

impl SessionKey {
    pub fn decode(input: &mut Decoder) -> Result<Self> {
        Ok(Self { client: input.fixed()?, random: input.fixed()? })
    }

    pub fn encode(self, output: &mut Encoder) -> &mut Encoder {
        output.u64(self.client).u64(self.random)
    }
}

/// `channel_attrs4`. The sizes include the RPC header.
#[derive(Clone, Copy, Debug)]
pub struct Channel {
    pub request_bytes: u32,
    pub reply_bytes: u32,
    pub cached_bytes: u32,
    pub operations: u32,
    pub slots: u32,
}

impl Channel {
    /// Reads what a client asks for, and reduces it to the server's limits.
    pub fn decode(input: &mut Decoder) -> Result<Self> {
        let _padding = input.fixed::<u32>()?;
        let channel = Self {
            request_bytes: (RECORD_BYTES_MAX as u32).min(input.fixed()?),
            reply_bytes: (RECORD_BYTES_MAX as u32).min(input.fixed()?),
            cached_bytes: CACHED_BYTES_MAX.min(input.fixed()?),
            operations: OPERATIONS_MAX.min(input.fixed()?),
            slots: (CALLS_PER_CONNECTION as u32).min(input.fixed()?),
        };
        array(input, 1, |rdma| Ok(rdma.fixed::<u32>()?))?;
        Ok(channel)
    }

    pub fn is_usable(&self) -> bool {
        self.request_bytes.min(self.reply_bytes) >= MESSAGE_BYTES_MIN && self.slots > 0
    }

    /// Checks the size of a reply, including its RPC header.
    pub const fn check_reply(&self, bytes: usize, must_cache: bool) -> Result<()> {
        if bytes > self.reply_bytes as usize {
            return Err(Status::REP_TOO_BIG);
        }
        if must_cache && bytes > self.cached_bytes as usize { Err(Status::REP_TOO_BIG_TO_CACHE) } else { Ok(()) }
    }

    pub fn encode(&self, output: &mut Encoder) {
        output.u32(0).u32(self.request_bytes).u32(self.reply_bytes).u32(self.cached_bytes);
        output.u32(self.operations).u32(self.slots).u32(0);
    }
}

pub struct Session {
    pub key: SessionKey,
    pub channel: Channel,
    /// Unset if the server cannot call the client in the way that it has asked for.
    pub back_channel: OnceLock<Arc<BackChannel>>,
    slots: Mutex<Vec<Slot>>,
}

#[derive(Clone, Default)]
struct Slot {
    number: u32,
    /// A hash of the caller and the request.
    fingerprint: u64,
    reply: Reply,
}

#[derive(Clone, Default)]
enum Reply {
    #[default]
    Unused,
    InProgress,
    Cached(Bytes),
    TooLarge,
}

/// What a request on a slot turns out to be.
pub enum Admission {
    /// Execute it, and call [`Session::finish`].
    New,
    /// Send this reply again.
    Replay(Bytes),
    /// It has been executed, but its reply was too large to keep.
    Uncached,
}

impl Session {
    pub fn new(key: SessionKey, channel: Channel) -> Self {
        let slots = Mutex::new(vec![Slot::default(); channel.slots as usize]);
        Self { key, channel, back_channel: OnceLock::new(), slots }
    }

    pub fn begin(&self, sequence: Sequence, fingerprint: u64) -> Result<Admission> {
        let mut slots = self.slots.lock();
        let slot = slots.get_mut(sequence.slot as usize).ok_or(Status::BADSLOT)?;
        let is_next = sequence.number == slot.number.wrapping_add(1);
        if !is_next && sequence.number != slot.number {
            return Err(Status::SEQ_MISORDERED);
        }
        match &slot.reply {
            Reply::InProgress => Err(Status::DELAY),
            _ if is_next => {
                *slot = Slot { number: sequence.number, fingerprint, reply: Reply::InProgress };
                Ok(Admission::New)
            }
            Reply::Unused => Err(Status::SEQ_MISORDERED),
            _ if slot.fingerprint != fingerprint => Err(Status::SEQ_FALSE_RETRY),
            Reply::Cached(reply) => Ok(Admission::Replay(reply.clone())),
            Reply::TooLarge => Ok(Admission::Uncached),
        }
    }

    /// Frees a slot. The reply is kept if it is small, even if the client has not asked for that.
    pub fn finish(&self, slot: u32, reply: &[u8]) {
        let fits = reply.len() <= CACHED_BYTES_MAX as usize;
        if let Some(slot) = self.slots.lock().get_mut(slot as usize) {
            slot.reply = if fits { Reply::Cached(Bytes::copy_from_slice(reply)) } else { Reply::TooLarge };
        }
    }
}
