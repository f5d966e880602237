//! Fuzz targets for the untrusted input that this crate decodes.

use bytes::Bytes;
use nfs3_types::{mount, nfs3, portmap};

use crate::call::{Call, Procedure};
use crate::cookie::Cookies;
use crate::handle::Handles;
use crate::rpc::{self, Decoder};
use crate::v4;

/// Decodes an RPC record as a reply and as a call, and the handle and cookie in it.
pub fn call(bytes: &[u8]) {
    let _ = v4::sequence_status(Bytes::copy_from_slice(bytes));
    let Some(Ok(request)) = rpc::decode(Bytes::copy_from_slice(bytes)) else { return };
    assert!(request.call.reply_bytes() <= crate::TRANSFER_BYTES_MAX as usize, "replies must be bounded");
    let Call::Nfs { handle, procedure } = request.call else { return };
    let _ = Handles::new(b"").decode(&handle);
    if let Procedure::ReadDir { cookie, .. } = procedure {
        let _ = Cookies::new(b"").cached(cookie);
    }
}

/// Returns a valid input for [`call()`] for every procedure. Zeros are valid arguments of each.
///
/// # Panics
/// The decoder rejects one of them.
pub fn call_examples() -> Vec<Vec<u8>> {
    const AUTH_SYS: [u32; 10] = [1, 24, 0, 0, 1000, 1000, 1, 27, 0, 0];
    let nfs =
        (0..=nfs3::NFS_PROGRAM::NFSPROC3_COMMIT as u32).map(|procedure| [nfs3::PROGRAM, nfs3::VERSION, procedure]);
    let mount = (0..=mount::MOUNT_PROGRAM::MOUNTPROC3_EXPORT as u32)
        .map(|procedure| [mount::PROGRAM, mount::VERSION, procedure]);
    let example = |target: [u32; 3]| {
        let words = [[7, 0, 2].as_slice(), &target, &AUTH_SYS, &[32], &[0; 20]].concat();
        let record: Vec<u8> = words.into_iter().flat_map(u32::to_be_bytes).collect();
        assert!(matches!(rpc::decode(record.clone().into()), Some(Ok(_))), "{target:?} must decode");
        record
    };
    nfs.chain(mount)
        .chain([[portmap::PROGRAM, portmap::VERSION, portmap::PMAP_PROG::PMAPPROC_GETPORT as u32]])
        .map(example)
        .collect()
}

/// Decodes the arguments of an NFSv4 `COMPOUND`.
pub fn compound(bytes: &[u8]) {
    let Ok(request) = v4::Request::decode(&mut Decoder::new(Bytes::copy_from_slice(bytes))) else { return };
    assert!(request.reply_bytes() <= crate::TRANSFER_BYTES_MAX as usize, "replies must be bounded");
    assert!(request.operations.len() <= v4::OPERATIONS_MAX as usize, "operations must be bounded");
}

/// Returns two inputs for [`compound()`] for every operation: with zeros as its arguments, and with ones.
pub fn compound_examples() -> Vec<Vec<u8>> {
    const MINOR_VERSION: u32 = 2;
    let example = |code: u32, word: u32| {
        [0, MINOR_VERSION, 1, code].into_iter().chain([word; 40]).flat_map(u32::to_be_bytes).collect::<Vec<u8>>()
    };
    v4::opcode::defined(MINOR_VERSION).flat_map(|code| [example(code, 0), example(code, 1)]).collect()
}
