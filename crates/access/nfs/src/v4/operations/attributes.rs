//! Reading, comparing and setting attributes, also extended ones (RFC 8276), and `ACCESS`.

use bytes::Bytes;
use nfs3_types::nfs3::{ACCESS3_LOOKUP, ACCESS3_MODIFY, ACCESS3_READ};
use types::XattrMode;

use super::{Compound, Object, changes_since};
use crate::v4::attributes::{
    Description, MODE_UMASK, NewAttributes, OF_USAGE, RDATTR_ERROR, SIZE, WRITE_ONLY, supported,
};
use crate::v4::files::WRITE;
use crate::v4::status::{Result, Status};
use crate::v4::xdr::{Bitmap, Encoder, StateId};

/// The bytes of a listing of extended attributes besides their names: cookie, count and end-of-file flag.
const LISTING_BYTES: usize = 8 + 4 + 4;

const ACCESS_OF_4_1: u32 = 0x3f;
const ACCESS_XATTR_READ: u32 = 0x40;
const ACCESS_XATTR_WRITE: u32 = 0x80;
const ACCESS_XATTR_LIST: u32 = 0x100;
const ACCESS_OF_4_2: u32 = ACCESS_OF_4_1 | ACCESS_XATTR_READ | ACCESS_XATTR_WRITE | ACCESS_XATTR_LIST;

/// Rejects a request for attributes that can only be set.
pub fn check_readable(wanted: Bitmap) -> Result<()> {
    if wanted.intersection(Bitmap::of(WRITE_ONLY)).is_empty() { Ok(()) } else { Err(Status::INVAL) }
}

impl Compound<'_> {
    pub(super) async fn access(&mut self, requested: u32) -> Result<()> {
        let granted = match self.object()? {
            Object::Pseudo(_) => ACCESS3_READ | ACCESS3_LOOKUP,
            Object::Inode(context, node) => context.granted_access(&self.current_stat(&context, node).await?).await?,
        };
        let implied = |by, bits| if granted & by == 0 { 0 } else { bits };
        let of_xattrs =
            implied(ACCESS3_READ, ACCESS_XATTR_READ | ACCESS_XATTR_LIST) | implied(ACCESS3_MODIFY, ACCESS_XATTR_WRITE);
        let checked = requested & if self.request.minor_version == 1 { ACCESS_OF_4_1 } else { ACCESS_OF_4_2 };
        self.output.u32(checked).u32(checked & (granted | of_xattrs));
        Ok(())
    }

    pub(super) async fn get_attributes(&mut self, wanted: Bitmap) -> Result<()> {
        let (mask, values) = self.encode_attributes(wanted).await?;
        self.output.bitmap(mask).opaque(&values);
        Ok(())
    }

    /// `VERIFY` and `NVERIFY`.
    pub(super) async fn verify(&mut self, mask: Bitmap, values: Bytes, expects_same: bool) -> Result<()> {
        let (_, actual) = self.encode_attributes(mask).await?;
        match (actual == values, expects_same) {
            _ if mask.contains(RDATTR_ERROR) => Err(Status::INVAL),
            _ if !mask.without(supported(self.request.minor_version)).is_empty() => Err(Status::ATTRNOTSUPP),
            (true, false) => Err(Status::SAME),
            (false, true) => Err(Status::NOT_SAME),
            _ => Ok(()),
        }
    }

    async fn encode_attributes(&mut self, wanted: Bitmap) -> Result<(Bitmap, Vec<u8>)> {
        let object = self.object()?;
        check_readable(wanted)?;
        let description = match object {
            Object::Pseudo(path) => self.describe_pseudo(&path),
            Object::Inode(context, node) => {
                let stat = self.current_stat(&context, node).await?;
                let needs_usage = !wanted.intersection(Bitmap::of(OF_USAGE)).is_empty();
                let usage = if needs_usage { Some(context.usage(&stat).await?) } else { None };
                Description { usage, ..Description::new(&context, context.export_id, &stat) }
            }
        };
        Ok(description.encode(wanted, self.request.minor_version))
    }

    pub(super) async fn set_attributes(&mut self, state: StateId, new: NewAttributes) -> Result<()> {
        let (context, node) = self.inode(Status::ROFS)?;
        if new.mask.contains(MODE_UMASK) {
            return Err(Status::INVAL);
        }
        let before = context.access.stat(node).await?;
        if new.mask.contains(SIZE) {
            self.authorize_io(self.cursor()?, state, WRITE).await?;
        }
        if new.has_client_time() {
            context.check_client_time(&before)?;
        }
        self.stat = Some(context.change_attributes(&before, new.changes(context.access.vfs().now())).await?);
        self.output.bitmap(new.mask);
        Ok(())
    }

    pub(super) async fn get_xattr(&mut self, name: Bytes) -> Result<()> {
        let (context, node) = self.inode(Status::NOTSUPP)?;
        let xattrs = context.access.user_xattrs(node).await?;
        let (_, value) = xattrs.iter().find(|(key, _)| *key == name).ok_or(Status::NOXATTR)?;
        self.output.opaque(value);
        Ok(())
    }

    /// The cookie is the number of names that have been listed.
    pub(super) async fn list_xattrs(&mut self, cookie: u64, count: u32) -> Result<()> {
        let (context, node) = self.inode(Status::NOTSUPP)?;
        let xattrs = context.access.user_xattrs(node).await?;
        let rest = xattrs.get(cookie as usize..).ok_or(Status::BAD_COOKIE)?;
        let mut names = Encoder::default();
        let mut listed = 0;
        for (name, _) in rest {
            let start = names.len();
            if LISTING_BYTES + names.opaque(name.strip_prefix(b"user.").unwrap_or(name)).len() > count as usize {
                names.0.truncate(start);
                break;
            }
            listed += 1;
        }
        if listed == 0 && !rest.is_empty() {
            return Err(Status::TOOSMALL);
        }
        self.output.u64(cookie + listed as u64).u32(listed as u32).raw(&names.0).bool(listed == rest.len());
        Ok(())
    }

    /// Sets an extended attribute, or removes it if there is no new value.
    pub(super) async fn change_xattr(&mut self, name: Bytes, new: Option<(Bytes, XattrMode)>) -> Result<()> {
        let (context, node) = self.inode(Status::ROFS)?;
        let before = context.access.stat(node).await?;
        match new {
            Some((value, mode)) => context.access.set_xattr(node, name, value, mode).await?,
            None => context.access.remove_xattr(node, name).await?,
        }
        self.output.change_info(changes_since(&context, &before).await);
        Ok(())
    }
}
