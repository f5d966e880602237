use types::{AttributeChanges, Attributes, Device};

use crate::v1;

same_fields!(Device: major, minor);
message!(Attributes: lin, kind, mode, uid, gid, nlink, size, allocated, atime, mtime, ctime, revision, xattrs);
message!(AttributeChanges: mode, uid, gid, size, atime, mtime);
