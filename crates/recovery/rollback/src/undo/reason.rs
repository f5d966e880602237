//! Why an undo does not restore a file in full.

use std::fmt;

/// What the job's report says after the path of such a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Changed,
    AttributesShared,
    DataShared,
    Incomplete,
    Interleaved,
    NotMoved,
    NoVersion,
    OlderVersion,
    Private,
    Unreadable,
    SubstituteName,
    NameInUse,
    NoDirectory,
    NotEmpty,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Changed => "someone else has changed it since",
            Self::AttributesShared => "its attributes stay, because no snapshot has them as others had set them",
            Self::DataShared => "its data stays, because no snapshot has it as others had left it",
            Self::Incomplete => {
                "someone else has changed it, and the file audit no longer shows whether the user has too"
            }
            Self::Interleaved => "restored only as far back as someone else's last change",
            Self::NotMoved => "not moved back, because that could expose what someone else has since written in it",
            Self::NoVersion => "no snapshot has an earlier version",
            Self::OlderVersion => "restored, but without someone else's changes, which are in no snapshot",
            Self::Private => "recreated for its owner alone, because no snapshot has its permissions",
            Self::Unreadable => "some of its data in the snapshot cannot be read, so restore it from a backup",
            Self::SubstituteName => "recreated under this name, because another file has its former one",
            Self::NameInUse => "another file has its former name",
            Self::NoDirectory => "its former directory cannot be restored",
            Self::NotEmpty => "it contains files that stay",
        })
    }
}
