//! Fuzz targets and seed inputs for everything this crate parses from a site or from its temporary files.

mod object;
mod run;
mod spill;

pub use object::{footer, footer_examples, trailer, trailer_example};
pub use run::{run, run_examples, run_part, run_part_examples};
pub use spill::{spooled_row_examples, spooled_rows};

use runtime::Seed;
use types::RepositoryId;
use uuid::Uuid;

use crate::format::keys::WriterKeys;
use crate::format::metadata::commit::{Commit, KIND};
use crate::format::metadata::manifest::StoredManifest;
use crate::format::object::CopiedSlot;

const NAME: &str = "commits/decoded";

/// Seals arbitrary plaintext as a commit, as any holder of the metadata key could, and opens it. Also decodes it as
/// a manifest, a journal entry, a copied slot and a block address.
pub fn commit(plain: &[u8]) {
    let repository = RepositoryId(Uuid::from_u128(1));
    let keys = WriterKeys::from_bytes(&[5; 96]).expect("96 bytes hold three keys");
    let sealed = KIND.seal(NAME, repository, &keys, &Seed::fixed(1), plain).expect("input is within the size limit");
    let _ = Commit::open(NAME, repository, &keys, &sealed);
    let _ = StoredManifest::decode(NAME, plain);
    let _ = crate::JournalEntry::decode(NAME, plain);
    let _ = CopiedSlot::decode(plain);
    let _ = crate::BlockAddress::decode(plain);
}
