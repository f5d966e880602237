use bytes::Bytes;
use types::{Append, Change, CloneRange, Create, Lin, NewInode, Recall, Rename, Rewrite};

use super::field::Field as _;
use crate::invalid::required;
use crate::v1::change::Change as Kind;
use crate::{InvalidMessage, v1};

message!(Create: parent, name, inode, replace, open, lin);
message!(NewInode: kind, mode, uid, gid, atime, mtime, target, xattrs, content, size);
message!(CloneRange: from, snapshot, from_offset, to, to_offset, length, mtime);
message!(Append: lin, content, mtime);
message!(Rewrite: lin, offset, length, as_of, extents);
message!(Rename: from_parent, from_name, to_parent, to_name, mode);

/// Converts both ways between [`Change`] and its message.
macro_rules! changes {
    (
        with_struct: $($wrapper:ident),+;
        with_fields: $($variant:ident($message:ident) { $($field:ident),+ }),+;
        not_sent: $($internal:ident),+;
    ) => {
        impl TryFrom<Change> for v1::Change {
            type Error = InvalidMessage;

            fn try_from(change: Change) -> Result<Self, InvalidMessage> {
                let kind = match change {
                    $(Change::$wrapper(inner) => Kind::$wrapper(inner.into()),)+
                    $(Change::$variant { $($field),+ } => Kind::$variant(v1::$message { $($field: $field.encode()),+ }),)+
                    $(Change::$internal { .. } => {
                        return Err(InvalidMessage::Unrepresentable { what: stringify!($internal) });
                    })+
                };
                Ok(Self { change: Some(kind) })
            }
        }

        impl TryFrom<v1::Change> for Change {
            type Error = InvalidMessage;

            fn try_from(change: v1::Change) -> Result<Self, InvalidMessage> {
                Ok(match required("change", change.change)? {
                    $(Kind::$wrapper(inner) => Self::$wrapper(inner.try_into()?),)+
                    $(Kind::$variant(v1::$message { $($field),+ }) => {
                        Self::$variant { $($field: decode!($message.$field)?),+ }
                    })+
                })
            }
        }
    };
}

changes! {
    with_struct: Create, Rename, Clone, Append, Rewrite;
    with_fields:
        Link(Link) { lin, parent, name },
        Remove(Remove) { parent, name, expect },
        SetAttributes(SetAttributes) { lin, changes },
        SetXattr(SetXattr) { lin, name, value, mode },
        RemoveXattr(RemoveXattr) { lin, name },
        Write(Write) { lin, content, mtime },
        ClearRange(ClearRange) { lin, offset, length, clearing, mtime },
        WriteInline(WriteInline) { lin, bytes, mtime },
        Patch(Patch) { lin, pieces, mtime },
        MarkRead(MarkRead) { lin },
        OpenHandle(OpenHandle) { lin },
        CloseHandle(CloseHandle) { lin },
        Lock(AcquireLock) { lin, lock },
        Unlock(Unlock) { lin, kind, owner, range },
        PinSnapshot(PinSnapshot) { snapshot, label },
        UnpinSnapshot(UnpinSnapshot) { snapshot },
        ReserveLins(ReserveLins) { count },
        AcquireLeases(AcquireLeases) { directories, mode },
        ReleaseLeases(ReleaseLeases) { recalls };
    // Snapshots have their own service, and maintenance operations are internal to the nodes.
    not_sent: CreateSnapshot, DeleteSnapshot, DropStep, AcknowledgeFreed;
}

impl From<Recall> for v1::Recall {
    fn from(recall: Recall) -> Self {
        Self { directory: recall.directory.map(Lin::get), keep_shared: recall.keep_shared }
    }
}

impl From<v1::Recall> for Recall {
    fn from(recall: v1::Recall) -> Self {
        Self { directory: recall.directory.map(Lin), keep_shared: recall.keep_shared }
    }
}

impl From<(Bytes, Bytes)> for v1::Xattr {
    fn from((name, value): (Bytes, Bytes)) -> Self {
        Self { name, value }
    }
}

impl From<v1::Xattr> for (Bytes, Bytes) {
    fn from(xattr: v1::Xattr) -> Self {
        (xattr.name, xattr.value)
    }
}
