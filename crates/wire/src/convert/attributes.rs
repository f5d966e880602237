use types::{AttributeChanges, Attributes, Device, FileKind, Lin, Revision};

use super::enumeration::Numbered;
use crate::invalid::{optional_time, time};
use crate::{InvalidMessage, v1};

impl From<Device> for v1::Device {
    fn from(device: Device) -> Self {
        Self { major: device.major, minor: device.minor }
    }
}

impl From<v1::Device> for Device {
    fn from(device: v1::Device) -> Self {
        Self { major: device.major, minor: device.minor }
    }
}

impl From<Attributes> for v1::Attributes {
    fn from(attributes: Attributes) -> Self {
        Self {
            lin: attributes.lin.0,
            kind: attributes.kind.number(),
            mode: attributes.mode,
            uid: attributes.uid,
            gid: attributes.gid,
            nlink: attributes.nlink,
            size: attributes.size,
            allocated: attributes.allocated,
            atime: Some(attributes.atime.into()),
            mtime: Some(attributes.mtime.into()),
            ctime: Some(attributes.ctime.into()),
            revision: attributes.revision.0,
            xattrs: attributes.xattrs,
        }
    }
}

impl TryFrom<v1::Attributes> for Attributes {
    type Error = InvalidMessage;

    fn try_from(attributes: v1::Attributes) -> Result<Self, InvalidMessage> {
        Ok(Self {
            lin: Lin(attributes.lin),
            kind: FileKind::from_number("kind", attributes.kind)?,
            mode: attributes.mode,
            uid: attributes.uid,
            gid: attributes.gid,
            nlink: attributes.nlink,
            size: attributes.size,
            allocated: attributes.allocated,
            atime: time("atime", attributes.atime)?,
            mtime: time("mtime", attributes.mtime)?,
            ctime: time("ctime", attributes.ctime)?,
            revision: Revision(attributes.revision),
            xattrs: attributes.xattrs,
        })
    }
}

impl From<AttributeChanges> for v1::AttributeChanges {
    fn from(changes: AttributeChanges) -> Self {
        Self {
            mode: changes.mode,
            uid: changes.uid,
            gid: changes.gid,
            size: changes.size,
            atime: changes.atime.map(Into::into),
            mtime: changes.mtime.map(Into::into),
        }
    }
}

impl TryFrom<v1::AttributeChanges> for AttributeChanges {
    type Error = InvalidMessage;

    fn try_from(changes: v1::AttributeChanges) -> Result<Self, InvalidMessage> {
        Ok(Self {
            mode: changes.mode,
            uid: changes.uid,
            gid: changes.gid,
            size: changes.size,
            atime: optional_time(changes.atime)?,
            mtime: optional_time(changes.mtime)?,
        })
    }
}
