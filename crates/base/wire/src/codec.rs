//! A protobuf codec with buffers sized for small messages, which checks the decoded size of a request before it decodes it.

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstCodec;

/// The initial buffer size in bytes. tonic's default is 8 KiB per message, but most messages are a few hundred bytes,
/// and allocations under 1 KiB take the allocator's fast path.
const BUFFER_LENGTH: usize = 1000;
/// The number of buffered bytes at which a stream is flushed (tonic's default).
const WRITE_LENGTH: usize = 32 << 10;

/// Encodes messages of type `T` and decodes messages of type `U`.
pub(crate) struct Protobuf<T, U> {
    messages: PhantomData<(T, U)>,
}

impl<T, U> Default for Protobuf<T, U> {
    fn default() -> Self {
        Self { messages: PhantomData }
    }
}

impl<T, U> Codec for Protobuf<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = <ProstCodec<T, U> as Codec>::Encoder;
    type Decoder = Protobuf<(), U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(BUFFER_LENGTH, WRITE_LENGTH))
    }

    fn decoder(&mut self) -> Self::Decoder {
        Protobuf::default()
    }
}

impl<U: Message + Default + 'static> Decoder for Protobuf<(), U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let message = buffer.copy_to_bytes(buffer.remaining());
        crate::expansion::admit::<U>(&message)?;
        // The code that gRPC specifies for a message that cannot be parsed.
        U::decode(message).map(Some).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_LENGTH, WRITE_LENGTH)
    }
}
