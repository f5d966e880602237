//! Extended attributes (RFC 8276).

use bytes::Bytes;
use types::XattrMode;

use super::{Compound, change, change_after};
use crate::v4::status::{Result, Status};
use crate::v4::xdr::Encoder;

/// The bytes of a listing besides its names: cookie, count and end-of-file flag.
const OVERHEAD_BYTES: usize = 8 + 4 + 4;

impl Compound<'_> {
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
            if OVERHEAD_BYTES + names.opaque(name.strip_prefix(b"user.").unwrap_or(name)).len() > count as usize {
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

    /// Sets an attribute, or removes it if there is no new value.
    pub(super) async fn change_xattr(&mut self, name: Bytes, new: Option<(Bytes, XattrMode)>) -> Result<()> {
        let (context, node) = self.inode(Status::ROFS)?;
        let before = context.access.stat(node).await?;
        match new {
            Some((value, mode)) => context.access.set_xattr(node, name, value, mode).await?,
            None => context.access.remove_xattr(node, name).await?,
        }
        let after = change_after(&context, &before).await;
        self.output.change_info(change(&before), after);
        Ok(())
    }
}
