//! File attributes: `fattr4` (RFC 8881, section 5). Owners and groups are decimal numbers, as is usual with `AUTH_SYS`.

use types::{AttributeChanges, Attributes, CLONE_ALIGNMENT, Device, FileKind, NAME_LENGTH_MAX, Timestamp};
use vfs::{NewFile, Stat, StatFs};

use super::LEASE;
use super::status::{Result, Status};
use super::xdr::{Bitmap, Encoder};
use crate::TRANSFER_BYTES_MAX;
use crate::convert::file_type;
use crate::procedures::{Context, FREE_INODES, LINKS_MAX};
use crate::rpc::Decoder;

const SUPPORTED_ATTRS: u32 = 0;
pub const TYPE: u32 = 1;
const FH_EXPIRE_TYPE: u32 = 2;
const CHANGE: u32 = 3;
pub const SIZE: u32 = 4;
const LINK_SUPPORT: u32 = 5;
const SYMLINK_SUPPORT: u32 = 6;
const NAMED_ATTR: u32 = 7;
const FSID: u32 = 8;
const UNIQUE_HANDLES: u32 = 9;
const LEASE_TIME: u32 = 10;
pub const RDATTR_ERROR: u32 = 11;
const CANSETTIME: u32 = 15;
const CASE_INSENSITIVE: u32 = 16;
const CASE_PRESERVING: u32 = 17;
const CHOWN_RESTRICTED: u32 = 18;
const FILEHANDLE: u32 = 19;
pub const FILEID: u32 = 20;
const FILES_AVAIL: u32 = 21;
const FILES_FREE: u32 = 22;
const FILES_TOTAL: u32 = 23;
const HOMOGENEOUS: u32 = 26;
const MAXFILESIZE: u32 = 27;
const MAXLINK: u32 = 28;
const MAXNAME: u32 = 29;
const MAXREAD: u32 = 30;
const MAXWRITE: u32 = 31;
const MODE: u32 = 33;
const NO_TRUNC: u32 = 34;
const NUMLINKS: u32 = 35;
const OWNER: u32 = 36;
const OWNER_GROUP: u32 = 37;
const RAWDEV: u32 = 41;
const SPACE_AVAIL: u32 = 42;
const SPACE_FREE: u32 = 43;
const SPACE_TOTAL: u32 = 44;
const SPACE_USED: u32 = 45;
pub const TIME_ACCESS: u32 = 47;
const TIME_ACCESS_SET: u32 = 48;
const TIME_DELTA: u32 = 51;
const TIME_METADATA: u32 = 52;
pub const TIME_MODIFY: u32 = 53;
const TIME_MODIFY_SET: u32 = 54;
pub const MOUNTED_ON_FILEID: u32 = 55;
const SUPPATTR_EXCLCREAT: u32 = 75;
const CLONE_BLKSIZE: u32 = 77;
/// RFC 8275.
pub const MODE_UMASK: u32 = 81;
const XATTR_SUPPORT: u32 = 82;

#[rustfmt::skip]
const READABLE: &[u32] = &[
    SUPPORTED_ATTRS, TYPE, FH_EXPIRE_TYPE, CHANGE, SIZE, LINK_SUPPORT, SYMLINK_SUPPORT, NAMED_ATTR, FSID, UNIQUE_HANDLES,
    LEASE_TIME, RDATTR_ERROR, CANSETTIME, CASE_INSENSITIVE, CASE_PRESERVING, CHOWN_RESTRICTED, FILEHANDLE, FILEID,
    FILES_AVAIL, FILES_FREE, FILES_TOTAL, HOMOGENEOUS, MAXFILESIZE, MAXLINK, MAXNAME, MAXREAD, MAXWRITE, MODE, NO_TRUNC,
    NUMLINKS, OWNER, OWNER_GROUP, RAWDEV, SPACE_AVAIL, SPACE_FREE, SPACE_TOTAL, SPACE_USED, TIME_ACCESS, TIME_DELTA,
    TIME_METADATA, TIME_MODIFY, MOUNTED_ON_FILEID, SUPPATTR_EXCLCREAT,
];
const SINCE_4_2: &[u32] = &[CLONE_BLKSIZE, MODE_UMASK, XATTR_SUPPORT];
pub const WRITE_ONLY: &[u32] = &[TIME_ACCESS_SET, TIME_MODIFY_SET, MODE_UMASK];
/// The times are missing because they store the verifier.
pub const OF_EXCLUSIVE_CREATE: &[u32] = &[SIZE, MODE, OWNER, OWNER_GROUP, MODE_UMASK];
/// Those that need [`Description::usage`].
pub const OF_USAGE: &[u32] = &[FILES_TOTAL, SPACE_AVAIL, SPACE_FREE, SPACE_TOTAL];

pub fn supported(minor_version: u32) -> Bitmap {
    let all = Bitmap::of(READABLE).union(Bitmap::of(WRITE_ONLY));
    if minor_version >= 2 { all.union(Bitmap::of(SINCE_4_2)) } else { all.without(Bitmap::of(SINCE_4_2)) }
}

/// Everything that attributes tell about an object.
pub struct Description {
    /// `None` in the pseudo file system.
    pub export_id: Option<u64>,
    pub handle: Vec<u8>,
    pub file_id: u64,
    pub attributes: Attributes,
    pub device: Device,
    pub usage: Option<StatFs>,
}

impl Description {
    /// Describes an inode as part of an export, which for a directory entry may be nested in that of `context`.
    pub fn new(context: &Context<'_>, export_id: u64, stat: &Stat) -> Self {
        let (mtime, ctime) = context.times(stat);
        Self {
            export_id: Some(export_id),
            handle: context.server.handles.encode(export_id, stat.node),
            file_id: context.server.handles.file_id(stat.node),
            attributes: Attributes { mtime, ctime, ..stat.attributes.clone() },
            device: stat.device.unwrap_or_default(),
            usage: None,
        }
    }

    /// Returns the supported attributes among `wanted`, and their encoded values.
    pub fn encode(&self, wanted: Bitmap, minor_version: u32) -> (Bitmap, Vec<u8>) {
        let supported = supported(minor_version);
        let mask = wanted.intersection(supported).without(Bitmap::of(WRITE_ONLY));
        let file = &self.attributes;
        let usage = |figure: fn(StatFs) -> u64| self.usage.map_or(0, figure);
        let mut output = Encoder::default();
        for number in mask.numbers() {
            match number {
                SUPPORTED_ATTRS => output.bitmap(supported),
                SUPPATTR_EXCLCREAT => output.bitmap(Bitmap::of(OF_EXCLUSIVE_CREATE).intersection(supported)),
                // The numbers are those of version 3.
                TYPE => output.u32(file_type(file.kind) as u32),
                // Handles are persistent.
                FH_EXPIRE_TYPE | RDATTR_ERROR => output.u32(0),
                CHANGE => output.u64(change(file)),
                SIZE => output.u64(file.size),
                LINK_SUPPORT | SYMLINK_SUPPORT | CANSETTIME | CASE_PRESERVING | CHOWN_RESTRICTED | HOMOGENEOUS
                | NO_TRUNC => output.bool(true),
                // A file in nested exports has a handle in each.
                NAMED_ATTR | CASE_INSENSITIVE | UNIQUE_HANDLES => output.bool(false),
                XATTR_SUPPORT => output.bool(self.export_id.is_some()),
                FSID => output.u64(self.export_id.unwrap_or(0)).u64(self.export_id.is_some().into()),
                LEASE_TIME => output.u32(LEASE.as_secs() as u32),
                FILEHANDLE => output.opaque(&self.handle),
                FILEID | MOUNTED_ON_FILEID => output.u64(self.file_id),
                FILES_AVAIL | FILES_FREE => output.u64(FREE_INODES),
                FILES_TOTAL => output.u64(usage(|usage| usage.inodes).saturating_add(FREE_INODES)),
                MAXFILESIZE => output.u64(i64::MAX.unsigned_abs()),
                MAXLINK => output.u32(LINKS_MAX),
                MAXNAME => output.u32(NAME_LENGTH_MAX as u32),
                MAXREAD | MAXWRITE => output.u64(TRANSFER_BYTES_MAX.into()),
                MODE => output.u32(file.mode),
                NUMLINKS => output.u32(file.nlink),
                OWNER => output.opaque(file.uid.to_string().as_bytes()),
                OWNER_GROUP => output.opaque(file.gid.to_string().as_bytes()),
                RAWDEV => output.u32(self.device.major).u32(self.device.minor),
                SPACE_AVAIL | SPACE_FREE => output.u64(usage(|usage| usage.available_bytes)),
                SPACE_TOTAL => output.u64(usage(|usage| usage.capacity_bytes)),
                SPACE_USED => output.u64(file.allocated),
                TIME_ACCESS => output.time(file.atime),
                TIME_DELTA => output.time(Timestamp { seconds: 0, nanoseconds: 1 }),
                TIME_METADATA => output.time(file.ctime),
                TIME_MODIFY => output.time(file.mtime),
                CLONE_BLKSIZE => output.u32(CLONE_ALIGNMENT as u32),
                _ => unreachable!("attribute {number} is listed as readable"),
            };
        }
        (mask, output.0.freeze().into())
    }
}

/// Returns the change attribute. The revision tells committed changes apart, and the time buffered writes.
pub const fn change(file: &Attributes) -> u64 {
    let seconds = file.ctime.seconds.cast_unsigned();
    seconds.wrapping_mul(1_000_000_000).wrapping_add(file.ctime.nanoseconds as u64).wrapping_add(file.revision.0)
}

/// The attributes that a client sets.
#[derive(Debug, Default)]
pub struct NewAttributes {
    pub mask: Bitmap,
    /// Lacks the times that the server is to choose.
    given: AttributeChanges,
    /// Set if the client has not applied it to the mode.
    umask: Option<u32>,
}

impl NewAttributes {
    pub fn decode(input: &mut Decoder) -> Result<Self> {
        let mask = Bitmap::decode(input)?;
        let mut values = Decoder::new(input.opaque()?);
        if !mask.without(supported(2)).is_empty() {
            return Err(Status::ATTRNOTSUPP);
        }
        let mut given = AttributeChanges::default();
        let mut umask = None;
        for number in mask.numbers() {
            match number {
                SIZE => given.size = Some(values.fixed()?),
                MODE => given.mode = Some(values.fixed::<u32>()? & 0o7777),
                OWNER => given.uid = decode_id(&mut values)?,
                OWNER_GROUP => given.gid = decode_id(&mut values)?,
                TIME_ACCESS_SET => given.atime = decode_client_time(&mut values)?,
                TIME_MODIFY_SET => given.mtime = decode_client_time(&mut values)?,
                MODE_UMASK if !mask.contains(MODE) => {
                    given.mode = Some(values.fixed::<u32>()? & 0o7777);
                    umask = Some(values.fixed::<u32>()?);
                }
                _ => return Err(Status::INVAL),
            }
        }
        if umask.is_some_and(|umask| umask > 0o777) {
            return Err(Status::INVAL);
        }
        if values.rest.is_empty() { Ok(Self { mask, given, umask }) } else { Err(Status::BADXDR) }
    }

    pub const fn has_client_time(&self) -> bool {
        self.given.atime.is_some() || self.given.mtime.is_some()
    }

    pub fn changes(&self, now: Timestamp) -> AttributeChanges {
        let time = |number, given: Option<Timestamp>| self.mask.contains(number).then(|| given.unwrap_or(now));
        let atime = time(TIME_ACCESS_SET, self.given.atime);
        let mtime = time(TIME_MODIFY_SET, self.given.mtime);
        AttributeChanges { atime, mtime, ..self.given.clone() }
    }

    /// Replaces the guess of [`Context::new_file_with`] by the mode and umask that the client has sent, if it has.
    pub fn with_umask(&self, file: NewFile) -> NewFile {
        match self.given.mode.zip(self.umask) {
            Some((mode, umask)) if file.kind != FileKind::Symlink => NewFile { mode, umask, ..file },
            _ => file,
        }
    }

    /// Returns those that [`Context::new_file_with`] applies.
    pub fn set_at_creation(&self, context: &Context<'_>) -> Bitmap {
        let ignored: &[u32] = if context.access.credentials().is_root() { &[] } else { &[OWNER, OWNER_GROUP] };
        self.mask.without(Bitmap::of(ignored))
    }
}

/// As in `chown(2)`, an ID of -1 means no change.
fn decode_id(input: &mut Decoder) -> Result<Option<u32>> {
    let text = input.opaque()?;
    let id = str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).ok_or(Status::BADOWNER)?;
    Ok(Some(id).filter(|id| *id != u32::MAX))
}

fn decode_client_time(input: &mut Decoder) -> Result<Option<Timestamp>> {
    if !input.fixed::<bool>()? {
        return Ok(None);
    }
    let time = Timestamp { seconds: input.fixed::<u64>()?.cast_signed(), nanoseconds: input.fixed()? };
    if time.nanoseconds < 1_000_000_000 { Ok(Some(time)) } else { Err(Status::INVAL) }
}
