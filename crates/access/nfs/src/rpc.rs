//! The envelope of ONC RPC calls and replies (RFC 5531).

use bytes::{Buf as _, Bytes};
use nfs3_types::rpc::{
    RPC_VERSION_2, accept_stat_data, accepted_reply, auth_flavor, auth_stat, msg_body, msg_type, opaque_auth,
    rejected_reply, reply_body, rpc_msg,
};
use nfs3_types::xdr_codec::{Pack, Unpack};
use runtime::buffers::Buffer;
use types::Credentials;

use crate::call::Call;
use crate::v4::Encoder;

/// The limits of `opaque_auth` and `authsys_parms`.
pub const AUTH_BYTES_MAX: usize = 400;
const GROUPS_MAX: u32 = 16;
/// An encoded `opaque_auth` of the flavor `AUTH_NONE`.
pub const NO_AUTHENTICATION: [u8; 8] = [0; 8];

/// A decoded call.
#[derive(Debug)]
pub struct Request {
    pub xid: u32,
    pub credentials: Credentials,
    pub call: Call,
    /// The program, procedure, credentials and arguments as they were received.
    pub encoded_call: Bytes,
}

/// Why a call is not executed. `low` and `high` are the supported versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    RpcVersion,
    Credentials,
    Program,
    ProgramVersion { low: u32, high: u32 },
    Procedure,
    Garbage,
}

/// Decodes a record, or returns the reply that rejects it. `None` means that the record is not even a call.
pub fn decode(record: Bytes) -> Option<Result<Request, Bytes>> {
    let mut input = Decoder::new(record);
    let xid = input.fixed().ok()?;
    input.fixed::<msg_type>().ok().filter(|kind| *kind == msg_type::CALL)?;
    Some(decode_call(xid, input).map_err(|rejection| rejection.reply(xid)))
}

fn decode_call(xid: u32, mut input: Decoder) -> Result<Request, Rejection> {
    if input.fixed::<u32>()? != RPC_VERSION_2 {
        return Err(Rejection::RpcVersion);
    }
    let encoded_call = input.rest.clone();
    let program = input.fixed()?;
    let version = input.fixed()?;
    let procedure = input.fixed()?;
    let credentials = decode_authentication(&mut input).map_err(|_| Rejection::Credentials)?;
    Ok(Request { xid, credentials, call: Call::decode(program, version, procedure, &mut input)?, encoded_call })
}

/// Decodes the credentials and skips the verifier. A call without credentials is anonymous.
fn decode_authentication(input: &mut Decoder) -> Result<Credentials, Rejection> {
    let flavor = input.fixed::<auth_flavor>()?;
    let mut body = Decoder::new(input.opaque()?);
    let _ = input.fixed::<u32>()?;
    let verifier = input.opaque()?;
    match flavor {
        _ if body.rest.len().max(verifier.len()) > AUTH_BYTES_MAX => Err(Rejection::Credentials),
        auth_flavor::AUTH_NULL => Ok(Credentials::NOBODY),
        auth_flavor::AUTH_UNIX => decode_auth_sys(&mut body),
        auth_flavor::AUTH_SHORT | auth_flavor::AUTH_DES => Err(Rejection::Credentials),
    }
}

/// Decodes `authsys_parms`.
pub fn decode_auth_sys(body: &mut Decoder) -> Result<Credentials, Rejection> {
    let _stamp = body.fixed::<u32>()?;
    let _machine_name = body.opaque()?;
    let uid = body.fixed()?;
    let gid = body.fixed()?;
    let count = body.fixed::<u32>()?;
    if count > GROUPS_MAX {
        return Err(Rejection::Credentials);
    }
    Ok(Credentials { uid, gid, groups: (0..count).map(|_| body.fixed()).collect::<Result<_, _>>()? })
}

impl Rejection {
    fn reply(self, xid: u32) -> Bytes {
        let denied = |reason| encode(&rpc_msg { xid, body: msg_body::REPLY(reply_body::MSG_DENIED(reason)) });
        match self {
            Self::RpcVersion => denied(rejected_reply::rpc_mismatch(RPC_VERSION_2, RPC_VERSION_2)),
            Self::Credentials => denied(rejected_reply::auth_error(auth_stat::AUTH_BADCRED)),
            Self::Program => accepted(xid, accept_stat_data::PROG_UNAVAIL),
            Self::ProgramVersion { low, high } => accepted(xid, accept_stat_data::PROG_MISMATCH { low, high }),
            Self::Procedure => accepted(xid, accept_stat_data::PROC_UNAVAIL),
            Self::Garbage => accepted(xid, accept_stat_data::GARBAGE_ARGS),
        }
    }
}

/// Encodes the header of a reply. After `SUCCESS`, the results follow.
pub fn accepted(xid: u32, reply_data: accept_stat_data) -> Bytes {
    let reply = accepted_reply { verf: opaque_auth::default(), reply_data };
    encode(&rpc_msg { xid, body: msg_body::REPLY(reply_body::MSG_ACCEPTED(reply)) })
}

/// Encodes the header of a call, which the arguments must follow. `credentials` is an encoded `opaque_auth`.
pub fn start_call(xid: u32, [program, version, procedure]: [u32; 3], credentials: &[u8]) -> Encoder {
    let mut call = Encoder::default();
    call.u32(xid).u32(msg_type::CALL as u32).u32(RPC_VERSION_2).u32(program).u32(version).u32(procedure);
    call.raw(credentials).raw(&NO_AUTHENTICATION);
    call
}

/// Returns the XID of a record that is a reply.
pub fn reply_xid(mut record: &[u8]) -> Option<u32> {
    let xid = record.try_get_u32().ok()?;
    (record.try_get_u32().ok()? == msg_type::REPLY as u32).then_some(xid)
}

/// Returns the results in a reply, or `None` if the call was not executed.
pub fn decode_results(reply: Bytes) -> Option<Decoder> {
    const MSG_ACCEPTED: u32 = 0;
    const SUCCESS: u32 = 0;
    let mut input = Decoder::new(reply);
    let _xid_and_type = input.fixed::<u64>().ok()?;
    input.fixed::<u32>().ok().filter(|status| *status == MSG_ACCEPTED)?;
    let _flavor = input.fixed::<u32>().ok()?;
    let _verifier = input.opaque().ok()?;
    (input.fixed::<u32>().ok()? == SUCCESS).then_some(input)
}

pub fn encode(value: &impl Pack) -> Bytes {
    let mut bytes = Vec::with_capacity(value.packed_size());
    value.pack(&mut bytes).expect("a Vec accepts all writes, and no reply approaches 4 GiB");
    bytes.into()
}

/// Appends variable-length data that is given in parts.
pub fn append_opaque(output: &mut Buffer, parts: &[Bytes]) {
    let length: usize = parts.iter().map(Bytes::len).sum();
    output.reserve(size_of::<u32>() + length.next_multiple_of(4));
    output.extend_from_slice(&(length as u32).to_be_bytes());
    parts.iter().for_each(|part| output.extend_from_slice(part));
    output.resize(output.len().next_multiple_of(4));
}

/// Reads XDR (RFC 4506). `nfs3_types` allocates whatever length the input claims, so it decodes only types without one.
pub struct Decoder {
    /// The input that has not been read.
    pub rest: Bytes,
    /// The length of the whole input, in bytes.
    length: usize,
}

impl Decoder {
    pub fn new(input: Bytes) -> Self {
        Self { length: input.len(), rest: input }
    }

    /// Reads a value that contains no variable-length data.
    pub fn fixed<T: Unpack>(&mut self) -> Result<T, Rejection> {
        T::unpack(&mut (&mut self.rest).reader()).map(|(value, _)| value).map_err(|_| Rejection::Garbage)
    }

    /// Reads variable-length data or a string. Only a value that makes up most of the input shares its buffer: a name or an
    /// owner may be kept long after the call, and must not keep a padded record alive.
    pub fn opaque(&mut self) -> Result<Bytes, Rejection> {
        let length = self.fixed::<u32>()? as usize;
        let padded = length.checked_next_multiple_of(4).filter(|padded| *padded <= self.rest.len());
        let value = self.rest.split_to(padded.ok_or(Rejection::Garbage)?).slice(..length);
        Ok(if length > self.length / 2 { value } else { Bytes::copy_from_slice(&value) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_value_does_not_keep_its_record_alive() {
        let record = Bytes::from([&4_u32.to_be_bytes()[..], &[1; 4], &1000_u32.to_be_bytes(), &[2; 1000]].concat());
        let mut input = Decoder::new(record.clone());
        let owner = input.opaque().unwrap();
        let data = input.opaque().unwrap();
        assert_eq!(data.as_ptr(), record[12..].as_ptr(), "the data of a write is not copied");
        drop((input, data));
        assert!(record.is_unique());
        assert_eq!(owner[..], [1_u8; 4]);
    }

    #[test]
    fn operations_of_a_compound_count_as_memory() {
        let call = [7, 0, RPC_VERSION_2, 100_003, 4, 1, 0, 0, 0, 0];
        let words = [&call[..], &[0, 1, 64], &[crate::v4::opcode::GETFH; 64]].concat();
        let record: Vec<u8> = words.into_iter().flat_map(u32::to_be_bytes).collect();
        let request = decode(record.into()).unwrap().unwrap();
        assert!(request.call.memory_bytes() > 32 << 10);
    }
}
