//! The unit that a data connection carries in either direction.
//!
//! A frame is the length of its [`Head`] as a 32-bit big-endian integer, the head in Protocol Buffers encoding, the message,
//! and the message's blocks.

use std::io::{self, IoSlice};

use bytes::{BufMut as _, Bytes};
use prost::Message;
use runtime::buffers::{Buffer, capacity_for};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};

use super::Payload;
use crate::BULK_LENGTH_MAX;

/// The most bytes of message and blocks in a request. Any authenticated peer may send as much over gRPC.
pub const BODY_LENGTH_MAX: usize = BULK_LENGTH_MAX;
/// Room for the metadata, and for the lengths of more blocks than any method accepts.
const HEAD_LENGTH_MAX: usize = 64 << 10;
const METADATA_ENTRIES_MAX: usize = 32;

/// A request or a response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// The method's gRPC path; empty in a response.
    pub path: String,
    /// gRPC metadata. In the response to a failed call it holds the status, as gRPC's trailers do.
    pub metadata: HeaderMap,
    /// The message.
    pub body: Body,
}

/// An encoded message, and the blocks that were taken out of it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Body {
    message: Bytes,
    blocks: Vec<Bytes>,
}

#[derive(Message)]
struct Head {
    #[prost(string, tag = 1)]
    path: String,
    /// Names and values, alternating.
    #[prost(bytes = "bytes", repeated, tag = 2)]
    metadata: Vec<Bytes>,
    #[prost(uint64, tag = 3)]
    message_length: u64,
    #[prost(uint64, repeated, tag = 4)]
    block_lengths: Vec<u64>,
}

impl Body {
    /// Returns the bytes of memory that the message and the buffers of its blocks take.
    pub fn memory_bytes(&self) -> usize {
        self.message.len() + self.blocks.iter().map(|block| capacity_for(block.len())).sum::<usize>()
    }

    /// Encodes a message.
    pub fn encode(mut message: impl Payload) -> Self {
        let blocks = message.blocks().map(std::mem::take).collect();
        Self { message: message.encode_to_vec().into(), blocks }
    }

    /// Decodes a message.
    pub fn decode<M: Payload>(self) -> Result<M, Status> {
        crate::expansion::admit::<M>(&self.message)?;
        let mut message = M::decode(self.message).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if message.blocks().count() != self.blocks.len() {
            return Err(Status::invalid_argument("the message and its frame differ in their number of blocks"));
        }
        message.blocks().zip(self.blocks).for_each(|(place, block)| *place = block);
        Ok(message)
    }
}

impl Frame {
    /// Reads a frame whose message and blocks have at most `length_max` bytes together.
    ///
    /// # Errors
    /// `InvalidData` for a malformed or oversized frame. After any error, the stream is unusable.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin), length_max: usize) -> io::Result<Self> {
        FrameHead::read(stream, length_max).await?.read_body(stream).await
    }

    /// Writes and flushes the frame.
    pub async fn write(self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let Self { path, metadata, body: Body { message, blocks } } = self;
        let metadata = metadata.iter().flat_map(|(name, value)| [name.as_ref(), value.as_bytes()]);
        let head = Head {
            path,
            metadata: metadata.map(Bytes::copy_from_slice).collect(),
            message_length: message.len() as u64,
            block_lengths: blocks.iter().map(|block| block.len() as u64).collect(),
        };
        let head = head.encode_to_vec();
        let head_length = u32::try_from(head.len()).map_err(invalid)?.to_be_bytes();
        let parts = [&head_length[..], &head, &message].into_iter().chain(blocks.iter().map(AsRef::as_ref));
        let mut parts: Vec<_> = parts.filter(|part| !part.is_empty()).map(IoSlice::new).collect();
        let mut unwritten = parts.as_mut_slice();
        while !unwritten.is_empty() {
            match stream.write_vectored(unwritten).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut unwritten, written),
            }
        }
        stream.flush().await
    }
}

/// A frame whose body has not been read yet.
#[derive(Debug)]
pub struct FrameHead {
    head: Head,
    /// The length of the message and blocks together, in bytes.
    body_length: usize,
}

impl FrameHead {
    /// Reads the start of a frame; see [`Frame::read`].
    pub async fn read(stream: &mut (impl AsyncRead + Unpin), length_max: usize) -> io::Result<Self> {
        let head_length = stream.read_u32().await? as usize;
        if head_length > HEAD_LENGTH_MAX {
            return Err(invalid("the head of the frame is too long"));
        }
        let head = Head::decode(read_bytes(stream, head_length).await?).map_err(invalid)?;
        let length = head.block_lengths.iter().fold(head.message_length, |sum, length| sum.saturating_add(*length));
        if length > length_max as u64 || head.metadata.len() > 2 * METADATA_ENTRIES_MAX {
            return Err(invalid("the frame is too long"));
        }
        Ok(Self { head, body_length: length as usize })
    }

    /// Returns the bytes of memory that reading the body takes. One byte of the head can announce a block, and a block's buffer
    /// may be longer than the block.
    pub fn memory_bytes(&self) -> usize {
        let block = |length: &u64| capacity_for(*length as usize) + size_of::<u64>() + size_of::<Bytes>();
        self.head.message_length as usize + self.head.block_lengths.iter().map(block).sum::<usize>()
    }

    /// Discards the body without buffering it.
    pub async fn skip_body(self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let Self { head, body_length } = self;
        // Free the head first: no budget accounts for it, and the sender may stall.
        drop(head);
        tokio::io::copy(&mut stream.take(body_length as u64), &mut tokio::io::sink()).await.map(drop)
    }

    /// Reads the rest of the frame.
    pub async fn read_body(self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
        let head = self.head;
        let mut metadata = HeaderMap::with_capacity(head.metadata.len() / 2);
        for [name, value] in head.metadata.as_chunks().0 {
            let value = HeaderValue::from_maybe_shared(value.clone()).map_err(invalid)?;
            metadata.append(HeaderName::from_bytes(name).map_err(invalid)?, value);
        }
        let message = read_bytes(stream, head.message_length as usize).await?;
        let mut blocks = Vec::with_capacity(head.block_lengths.len());
        for length in head.block_lengths {
            let mut block = Buffer::with_capacity(length as usize);
            block.append_from(stream, length as usize).await?;
            blocks.push(block.freeze());
        }
        Ok(Frame { path: head.path, metadata, body: Body { message, blocks } })
    }
}

/// Reads a head or a message. They stay out of the pool, because their decoded fields are slices that may live long.
async fn read_bytes(stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(length).limit(length);
    while bytes.has_remaining_mut() {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.into_inner().into())
}

fn invalid(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    fn request() -> v1::ReplicateRequest {
        let block = |length| v1::StoredBlock { stored: vec![7; length].into(), ..Default::default() };
        v1::ReplicateRequest { pg: 1, pg_version: 2, blocks: vec![block(300), block(0), block(5)] }
    }

    fn frame() -> Frame {
        let metadata = HeaderMap::from_iter([(HeaderName::from_static("name"), HeaderValue::from_static("value"))]);
        Frame { path: "/Service/Method".to_owned(), metadata, body: Body::encode(request()) }
    }

    async fn encoded() -> Vec<u8> {
        let mut bytes = Vec::new();
        frame().write(&mut bytes).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn frames_survive_short_reads_and_writes() {
        let (mut sender, mut receiver) = tokio::io::duplex(7);
        for _ in 0..2 {
            let (written, read) = tokio::join!(frame().write(&mut sender), Frame::read(&mut receiver, 1000));
            written.unwrap();
            let read = read.unwrap();
            assert_eq!(read, frame());
            assert_eq!(read.body.decode::<v1::ReplicateRequest>().unwrap(), request());
        }
    }

    #[tokio::test]
    async fn oversized_frame_is_rejected_before_its_body_is_read() {
        let bytes = encoded().await;
        let mut unread = bytes.as_slice();
        assert_eq!(Frame::read(&mut unread, 300).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(unread.len() > 305);
        assert_eq!(Frame::read(&mut &[0xff; 4][..], 300).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn truncated_frames_fail_and_damaged_ones_do_not_panic() {
        let bytes = encoded().await;
        for length in 0..bytes.len() {
            assert!(Frame::read(&mut &bytes[..length], 1000).await.is_err());
        }
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            if let Ok(frame) = Frame::read(&mut damaged.as_slice(), 1000).await {
                let _ = frame.body.decode::<v1::ReplicateRequest>();
            }
        }
    }

    #[tokio::test]
    async fn empty_blocks_count_as_memory() {
        let body = Body { message: Bytes::new(), blocks: vec![Bytes::new(); 50_000] };
        let mut bytes = Vec::new();
        Frame { body, ..Frame::default() }.write(&mut bytes).await.unwrap();
        let head = FrameHead::read(&mut bytes.as_slice(), 1000).await.unwrap();
        assert!(head.memory_bytes() >= 50_000 * size_of::<Bytes>());
    }

    #[tokio::test]
    async fn announced_block_counts_with_its_whole_buffer() {
        let length = (1 << 20) + 1;
        let body = || Body { message: Bytes::new(), blocks: vec![vec![7; length].into()] };
        let mut bytes = Vec::new();
        Frame { body: body(), ..Frame::default() }.write(&mut bytes).await.unwrap();
        let mut unread = bytes.as_slice();
        let head = FrameHead::read(&mut unread, length).await.unwrap();
        assert!(head.memory_bytes() >= Buffer::with_capacity(length).capacity());
        assert!(head.read_body(&mut unread).await.unwrap().body == body());
        // The buffer of the first block is free again, and still holds the byte that is missing here.
        assert!(Frame::read(&mut &bytes[..bytes.len() - 1], length).await.is_err());
    }

    #[test]
    fn missing_block_is_an_error() {
        let mut body = Body::encode(request());
        body.blocks.pop();
        assert!(body.decode::<v1::ReplicateRequest>().is_err());
    }
}
