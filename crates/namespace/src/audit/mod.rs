//! The audit log: a row for each operation that administers the cluster, whatever came of it.
//!
//! On whose behalf an operation comes is said by the node that took the request; nothing of it is looked up here (law 4).
//! The row is in the same batch as what was done, so neither is there without the other. What a client does to files leaves
//! none: it would double what each of them costs.
//!
//! **Tried again.** A request with a key gives its first result, as all do (rule P3), and leaves no second row. Admins have
//! no sessions; their requests have names, under which the logs of the nodes have them. One that comes again under its
//! name gives what the first one gave: that it was done, why it was refused, or what it made, which has the number of the
//! row. A note is of what has been done, and done again if it comes again: so nobody hides an act behind the name of another
//! one.
//!
//! **Limits.** [`RECORDS_MAX`] and [`BYTES_MAX`]; the oldest rows go with the operation that writes a new one, and
//! [`Forgotten`](types::Forgotten) tells how many have gone, and until when.

mod act;
mod again;

use types::{Act, AuditRecord, Author, Operation, Principal, Revision};

use crate::error::StoreError;
use crate::keys::{Key as _, KeyRange, NameKey, Named};
use crate::read::Read as _;
use crate::rows::encode;
use crate::session::FirstResult;
use crate::tables::{AuditLog, Names};
use crate::transaction::Transaction;

pub use act::act_of;

/// Records that are kept: of a hundred acts a day, those of almost three years.
const RECORDS_MAX: u64 = 100_000;
/// Bytes of keys and rows that are kept: as many records as may be, if they have 300 bytes each; most have half of that.
const BYTES_MAX: u64 = 32 << 20;
/// Rows that one operation drops at most: as many as the longest that it may write takes the place of.
const DROPPED_AT_ONCE_MAX: usize = 100;
/// The longest name of an object, in bytes: that of as many tokens as are made at once.
const OBJECT_LENGTH_MAX: usize = 1024;
/// The longest name of a principal or a request, in bytes.
const NAME_LENGTH_MAX: usize = 255;

impl Transaction<'_> {
    /// The first result of an operation that is an act and is asked for again, if it can be given again.
    pub fn first_result(
        &self,
        author: Option<&Author>,
        act: &Act,
        operation: &Operation,
    ) -> Result<Option<FirstResult>, StoreError> {
        let (Some(author), Some(key)) = (author, author.and_then(request_key)) else { return Ok(None) };
        let Some(revision) = self.row::<Names>(&key)?.map(Revision) else { return Ok(None) };
        let is_same = |first: &AuditRecord| {
            let same_author = first.author.as_ref().is_some_and(|first| first.principal == author.principal);
            same_author && first.act.action == act.action
        };
        let first = self.row::<AuditLog>(&revision)?.filter(is_same);
        first.map(|first| again::result_of(self, operation, revision, first)).transpose()
    }

    /// Writes down what came of an act, in the place of the oldest records if there are too many.
    pub fn record_act(&mut self, author: Option<&Author>, act: Act, result: &FirstResult) -> Result<(), StoreError> {
        let record = AuditRecord {
            at: self.now(),
            author: author.cloned().map(bounded),
            act: Act { object: shortened(act.object, OBJECT_LENGTH_MAX), ..act },
            refused: result.as_ref().err().cloned(),
        };
        let revision = self.revision();
        let key = record.author.as_ref().and_then(request_key);
        if let Some(key) = key.filter(|_| again::is_whole(result)) {
            self.put::<Names>(&key, &revision.0);
        }
        self.put::<AuditLog>(&revision, &record);
        self.progress.audit.records += 1;
        self.progress.audit.bytes += length(revision, &record);
        self.forget_oldest()
    }

    fn forget_oldest(&mut self) -> Result<(), StoreError> {
        for _ in 0..DROPPED_AT_ONCE_MAX {
            let audit = self.progress.audit;
            if audit.records <= RECORDS_MAX && audit.bytes <= BYTES_MAX {
                break;
            }
            // Not from the first key on: the range would walk over all that was ever dropped.
            let rest = KeyRange::all().after(&audit.forgotten.until);
            let Some((revision, record)) = self.rows::<AuditLog>(rest).next().transpose()? else { break };
            self.forget_record(revision, &record)?;
        }
        Ok(())
    }

    fn forget_record(&mut self, revision: Revision, record: &AuditRecord) -> Result<(), StoreError> {
        if let Some(key) = record.author.as_ref().and_then(request_key)
            && self.row::<Names>(&key)? == Some(revision.0)
        {
            self.delete::<Names>(&key);
        }
        self.delete::<AuditLog>(&revision);
        let audit = &mut self.progress.audit;
        audit.records = audit.records.saturating_sub(1);
        audit.bytes = audit.bytes.saturating_sub(length(revision, record));
        audit.forgotten.records += 1;
        audit.forgotten.until = revision;
        Ok(())
    }
}

/// Bytes that a record takes.
pub fn length(revision: Revision, record: &AuditRecord) -> u64 {
    (revision.encode().len() + encode(record).len()) as u64
}

/// The key under which the name of a request leads to its record.
pub fn request_key(author: &Author) -> Option<NameKey> {
    // A name with a zero byte could not be read again.
    let name = author.request.as_ref().filter(|name| !name.contains('\0'))?;
    Some(NameKey { named: Named::Request, name: name.clone() })
}

fn bounded(author: Author) -> Author {
    let name = |name| shortened(name, NAME_LENGTH_MAX);
    let principal = match author.principal {
        Principal::Admin(admin) => Principal::Admin(name(admin)),
        Principal::Token(fingerprint) => Principal::Token(name(fingerprint)),
        principal @ (Principal::User(_) | Principal::Node(_)) => principal,
    };
    Author { principal, request: author.request.map(name), ..author }
}

/// The beginning of a text that is too long.
fn shortened(mut text: String, length_max: usize) -> String {
    const ELLIPSIS: &str = "…";
    if text.len() > length_max {
        text.truncate(text.floor_char_boundary(length_max - ELLIPSIS.len()));
        text.push_str(ELLIPSIS);
    }
    text
}
