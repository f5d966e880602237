//! A protobuf codec with buffers sized for small messages, which checks the decoded size of a request before it decodes it.

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The initial buffer size in bytes. tonic's default is 8 KiB per message, but most messages are a few hundred bytes,
/// and allocations under 1 KiB take the allocator's fast path.
const BUFFER_LENGTH: usize = 1000;
/// The number of buffered bytes at which a stream is flushed (tonic's default).
const WRITE_LENGTH: usize = 32 << 10;

/// A message of any type that is about to be sent.
pub struct Outgoing(Box<dyn Encode>);

impl Outgoing {
    pub fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(message))
    }
}

/// The encoding half of [`Message`], in a form that a trait object can have.
trait Encode: Send + Sync {
    fn append_to(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn append_to(&self, buffer: &mut EncodeBuf<'_>) {
        buffer.reserve(self.encoded_len());
        self.encode_raw(buffer);
    }
}

/// Decodes a received message, unless it would take too much memory.
pub fn decode<M: Message + Default + 'static>(message: Bytes) -> Result<M, Status> {
    crate::expansion::admit::<M>(&message)?;
    M::decode(message).map_err(unparsable)
}

/// Returns the status that gRPC specifies for a message that cannot be parsed.
fn unparsable(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Encodes [`Outgoing`] messages, and passes the bytes of each received one through a function: [`decode`], or `Ok` to keep them.
pub struct Protobuf<T>(pub fn(Bytes) -> Result<T, Status>);

impl<T: Send + 'static> Codec for Protobuf<T> {
    type Encode = Outgoing;
    type Decode = T;
    type Encoder = OutgoingEncoder;
    type Decoder = Self;

    fn encoder(&mut self) -> OutgoingEncoder {
        OutgoingEncoder
    }

    fn decoder(&mut self) -> Self {
        Self(self.0)
    }
}

impl<T> Decoder for Protobuf<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        self.0(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_LENGTH, WRITE_LENGTH)
    }
}

pub struct OutgoingEncoder;

impl Encoder for OutgoingEncoder {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.append_to(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_LENGTH, WRITE_LENGTH)
    }
}
