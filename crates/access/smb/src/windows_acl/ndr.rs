//! The value of `security.NTACL`: a security descriptor (MS-DTYP, section 2.4.6) after a header of Samba's. Its offsets count from the
//! start of the value.

use super::sid::Sid;

pub const DACL_PRESENT: u16 = 0x0004;
pub const DACL_PROTECTED: u16 = 0x1000;
pub const SELF_RELATIVE: u16 = 0x8000;
/// The version, the same again as the selector of a union, and a pointer.
const VERSION_1_HEADER: [u8; 8] = [1, 0, 1, 0, 0, 0, 2, 0];
const DESCRIPTOR_HEADER_BYTES: usize = 20;
const SID_PARTS_MAX: u8 = 15;
/// Samba's limit.
const ACES_MAX: u16 = 2000;

/// A security descriptor without its owner and group, which always come from the inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Descriptor {
    pub control: u16,
    /// `None` allows everything to everyone.
    pub dacl: Option<Dacl>,
    /// The audit entries, which are only stored.
    pub sacl: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dacl {
    pub revision: u16,
    pub aces: Vec<Ace>,
}

/// An entry that allows or denies access.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ace {
    pub is_deny: bool,
    pub flags: u8,
    pub mask: u32,
    pub sid: Sid,
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    fn short(&mut self) -> Option<u16> {
        self.take().map(u16::from_le_bytes)
    }

    fn long(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    fn sid(&mut self) -> Option<Sid> {
        let [revision, count, a, b, c, d, e, f] = self.take::<8>()?;
        if revision != 1 || count > SID_PARTS_MAX {
            return None;
        }
        let parts = (0..count).map(|_| self.long()).collect::<Option<_>>()?;
        Some(Sid { authority: u64::from_be_bytes([0, 0, a, b, c, d, e, f]), parts })
    }

    /// Fails for the other types of entries, such as conditional ones.
    fn ace(&mut self) -> Option<Ace> {
        let [kind, flags] = self.take::<2>()?;
        let length = usize::from(self.short()?).checked_sub(4)?;
        let (body, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        let mut body = Reader(body);
        let ace = Ace { is_deny: kind == 1, flags, mask: body.long()?, sid: body.sid()? };
        (kind <= 1).then_some(ace)
    }

    fn dacl(&mut self) -> Option<Dacl> {
        let [revision, _length, count, _] = [self.short()?, self.short()?, self.short()?, self.short()?];
        let aces = (0..count).map(|_| self.ace()).collect::<Option<_>>()?;
        (count <= ACES_MAX).then_some(Dacl { revision, aces })
    }
}

/// Returns the version of Samba's header.
pub fn version(value: &[u8]) -> Option<u16> {
    Reader(value).short()
}

/// The later versions add hashes, which only Samba's own mapping needs.
fn header_length(value: &[u8]) -> Option<usize> {
    const AFTER_HASH: usize = 78;
    const TIME_AND_HASH_BYTES: usize = 72;
    match version(value)? {
        1 => Some(VERSION_1_HEADER.len()),
        2 => Some(28),
        3 => Some(AFTER_HASH.next_multiple_of(4)),
        4 => {
            let description = value.get(AFTER_HASH..)?.iter().position(|byte| *byte == 0)?;
            Some((AFTER_HASH + description + 1).next_multiple_of(4) + TIME_AND_HASH_BYTES)
        }
        _ => None,
    }
}

/// Returns the bytes of the ACL at an offset.
fn acl_at(value: &[u8], offset: u32) -> Option<&[u8]> {
    let rest = value.get(offset as usize..)?;
    rest.get(..usize::from(Reader(rest.get(2..)?).short()?)).filter(|acl| acl.len() >= 8)
}

impl Descriptor {
    /// Returns `None` if the value is malformed, or has an entry that neither allows nor denies.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut header = Reader(value.get(header_length(value)?..)?);
        let [_revision, control] = [header.short()?, header.short()?];
        let [_owner, _group, sacl, dacl] = [header.long()?, header.long()?, header.long()?, header.long()?];
        Some(Self {
            control,
            dacl: if dacl == 0 { None } else { Some(Reader(acl_at(value, dacl)?).dacl()?) },
            sacl: if sacl == 0 { None } else { Some(acl_at(value, sacl)?.to_vec()) },
        })
    }

    /// Returns a value of version 1, or `None` if there are too many entries.
    pub fn encode(&self, owner: &Sid, group: &Sid) -> Option<Vec<u8>> {
        let dacl = if let Some(dacl) = &self.dacl { Some(encode_dacl(dacl)?) } else { None };
        let mut header = [&VERSION_1_HEADER[..], &[1, 0], &self.control.to_le_bytes()].concat();
        let mut body: Vec<u8> = Vec::new();
        for part in [Some(encode_sid(owner)), Some(encode_sid(group)), self.sacl.clone(), dacl] {
            let offset = part.as_ref().map_or(0, |_| VERSION_1_HEADER.len() + DESCRIPTOR_HEADER_BYTES + body.len());
            header.extend((offset as u32).to_le_bytes());
            body.extend(part.unwrap_or_default());
            body.resize(body.len().next_multiple_of(4), 0);
        }
        Some([header, body].concat())
    }
}

fn encode_sid(sid: &Sid) -> Vec<u8> {
    let [_, _, authority @ ..] = sid.authority.to_be_bytes();
    let parts = sid.parts.iter().flat_map(|part| part.to_le_bytes());
    [1, sid.parts.len() as u8].into_iter().chain(authority).chain(parts).collect()
}

fn encode_dacl(Dacl { revision, aces }: &Dacl) -> Option<Vec<u8>> {
    let mut body: Vec<u8> = Vec::new();
    for ace in aces {
        let sid = encode_sid(&ace.sid);
        body.extend([u8::from(ace.is_deny), ace.flags]);
        body.extend((sid.len() as u16 + 8).to_le_bytes());
        body.extend(ace.mask.to_le_bytes());
        body.extend(sid);
    }
    let length = u16::try_from(8 + body.len()).ok()?;
    let count = u16::try_from(aces.len()).ok().filter(|count| *count <= ACES_MAX)?;
    Some([*revision, length, count, 0].into_iter().flat_map(u16::to_le_bytes).chain(body).collect())
}
