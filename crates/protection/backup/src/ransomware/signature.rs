//! Judges by the first bytes of a file whether its data has been encrypted.

use std::collections::BTreeSet;

/// The bytes at the start of a file that are examined.
pub const HEAD_LENGTH: usize = 4096;
/// Shorter data says little about its compressibility or randomness.
pub const SAMPLE_LENGTH_MIN: usize = 512;
/// The most bytes that encryption adds to a file: a header, a key and padding.
pub const OVERHEAD_MAX: u64 = 1024;
/// The chi-squared statistic of the byte counts of random data has a mean of 255 and a standard deviation of 23.
const CHI_SQUARED_MAX: usize = 400;
/// The shortest encrypted start that is noticed. Random data of this length has 57 distinct bytes, with a standard deviation of 2.3.
const START_LENGTH: usize = 64;
const START_DISTINCT_MIN: usize = 44;
/// About 230 random bytes have this many distinct ones, however they are scattered.
const HEAD_DISTINCT_MIN: usize = 150;
/// The block length of AES, which is the unit of intermittent encryption.
const CELL_LENGTH: usize = 16;
const CELLS: usize = SAMPLE_LENGTH_MIN / CELL_LENGTH;
/// Nearly every random cell has this many distinct bytes.
const CELL_DISTINCT_MIN: usize = 12;
/// How often a pattern of changed and unchanged cells must occur.
const STRIPES_MIN: usize = 4;

const ZIP: &[u8] = b"PK\x03\x04";
const SEVEN_ZIP: &[u8] = b"7z\xbc\xaf\x27\x1c";
/// Where the first packed stream of a 7z archive starts.
const SEVEN_ZIP_DATA: usize = 32;

/// Each signature with its offset.
const SIGNATURES: &[(usize, &[u8], Kind)] = &[
    (0, ZIP, Kind::Compressed), // also Office Open XML and OpenDocument
    (0, SEVEN_ZIP, Kind::Compressed),
    (0, b"Rar!\x1a\x07", Kind::Compressed),
    (0, b"\x1f\x8b\x08", Kind::Compressed),     // gzip
    (0, b"\x1f\x9d", Kind::Compressed),         // compress
    (0, b"BZh", Kind::Compressed),              // bzip2
    (0, b"\xfd7zXZ\0", Kind::Compressed),       // xz
    (0, b"\x5d\0\0", Kind::Compressed),         // LZMA
    (0, b"LZIP", Kind::Compressed),             // lzip
    (0, b"\x04\x22\x4d\x18", Kind::Compressed), // LZ4
    (0, b"\x28\xb5\x2f\xfd", Kind::Compressed), // Zstandard
    (0, b"%PDF-", Kind::Compressed),
    (0, b"\xff\xd8\xff", Kind::Compressed), // JPEG
    (0, b"\x89PNG", Kind::Compressed),
    (0, b"GIF8", Kind::Compressed),
    (0, b"II*\0", Kind::Compressed), // TIFF, and most raw photos
    (0, b"MM\0*", Kind::Compressed),
    (0, b"RIFF", Kind::Compressed),             // WAV, AVI and WebP
    (4, b"ftyp", Kind::Compressed),             // MP4, QuickTime and HEIF
    (0, b"\x1a\x45\xdf\xa3", Kind::Compressed), // Matroska
    (0, b"ID3", Kind::Compressed),              // MP3
    (0, b"OggS", Kind::Compressed),
    (0, b"fLaC", Kind::Compressed),
    (0, b"8BPS", Kind::Compressed),                             // Photoshop
    (0, b"AC10", Kind::Compressed),                             // AutoCAD
    (0, b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", Kind::Structured), // DOC, XLS, PPT and MSG
    (0, b"!BDN", Kind::Structured),                             // Outlook
    (4, b"Standard ", Kind::Structured),                        // Access
    (0, b"SQLite format 3\0", Kind::Structured),
];

/// What the start of a file looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A known format whose data may be incompressible.
    Compressed,
    /// A known format whose data normally compresses.
    Structured,
    /// A ZIP or 7z archive with a password.
    EncryptedArchive,
    Text,
    /// Random bytes of no known format.
    Random,
    /// No known format, with random bytes only at the very start, behind a header, or in stripes. Many compressors write that too.
    PartlyRandom,
    Other,
}

impl Kind {
    fn of(head: &[u8]) -> Self {
        if is_encrypted_archive(head) {
            Self::EncryptedArchive
        } else if let Some(kind) = Self::by_signature(head) {
            kind
        } else if is_random(head) || head.get(..SAMPLE_LENGTH_MIN).is_some_and(is_random) {
            Self::Random
        } else if is_text(head) && !is_repeated(head) {
            Self::Text
        } else if has_random_start(head) || BTreeSet::from_iter(head).len() >= HEAD_DISTINCT_MIN {
            Self::PartlyRandom
        } else {
            Self::Other
        }
    }

    fn by_signature(head: &[u8]) -> Option<Self> {
        let is_at = |offset: usize, signature: &[u8]| head.get(offset..offset + signature.len()) == Some(signature);
        SIGNATURES.iter().find(|(offset, signature, _)| is_at(*offset, signature)).map(|(_, _, kind)| *kind)
    }
}

fn is_encrypted_archive(head: &[u8]) -> bool {
    if head.starts_with(ZIP) {
        // Bit 0 of the first entry's general purpose flags.
        return head.get(6).is_some_and(|flags| flags & 1 == 1);
    }
    // The list of coders is at the end of the archive and usually compressed, so this judges the packed data instead.
    let packed = head.get(SEVEN_ZIP_DATA..).filter(|_| head.starts_with(SEVEN_ZIP)).unwrap_or_default();
    // LZMA and PPMd start with 0. LZMA2 starts with a stored chunk, or with a header of six bytes and then LZMA.
    let is_compressed = matches!(packed, [0 | 1, ..] | [0xe0..=0xff, _, _, _, _, _, 0, ..]);
    !is_compressed && Kind::by_signature(packed).is_none() && packed.get(..SAMPLE_LENGTH_MIN).is_some_and(is_random)
}

fn is_random(bytes: &[u8]) -> bool {
    let mut counts = [0_usize; 256];
    for &byte in bytes {
        if let Some(count) = counts.get_mut(usize::from(byte)) {
            *count += 1;
        }
    }
    let squares: usize = counts.iter().map(|count| count * count).sum();
    bytes.len() >= SAMPLE_LENGTH_MIN && squares * counts.len() / bytes.len() <= bytes.len() + CHI_SQUARED_MAX
}

fn has_random_start(head: &[u8]) -> bool {
    BTreeSet::from_iter(head.iter().take(START_LENGTH)).len() >= START_DISTINCT_MIN
}

/// Accepts any encoding that extends ASCII, and UTF-16 with a byte order mark.
fn is_text(head: &[u8]) -> bool {
    head.starts_with(b"\xff\xfe") || head.iter().all(|byte| *byte >= b' ' || byte.is_ascii_whitespace())
}

fn is_repeated(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| bytes.first() == Some(byte))
}

/// Returns whether encrypting a file of `before` bytes may give one of `after` bytes. Compression would shrink it.
pub fn has_length_of_ciphertext(before: u64, after: u64) -> bool {
    after.checked_sub(before).is_some_and(|growth| growth <= OVERHEAD_MAX)
}

/// How well data compresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compressibility {
    /// By a fifth or more.
    Compressible,
    /// By less, or it is not known.
    Unclear,
    /// By under 2 %, like ciphertext.
    Incompressible,
}

impl Compressibility {
    pub const fn of(stored_length: usize, plain_length: u32) -> Self {
        match (stored_length as u64 * 100).checked_div(plain_length as u64) {
            Some(..=80) => Self::Compressible,
            Some(98..) => Self::Incompressible,
            _ => Self::Unclear,
        }
    }

    pub fn measure(bytes: &[u8]) -> Self {
        block::encode(bytes).map_or(Self::Unclear, |encoded| Self::of(encoded.stored.len(), encoded.plain_length))
    }
}

/// Stands for [`CELL_LENGTH`] bytes near the start of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    hash: [u8; 2],
    may_be_random: bool,
}

impl Cell {
    fn of(bytes: &[u8]) -> Self {
        let [first, second, ..] = *blake3::hash(bytes).as_bytes();
        let may_be_random = !bytes.is_ascii() && BTreeSet::from_iter(bytes).len() >= CELL_DISTINCT_MIN;
        Self { hash: [first, second], may_be_random }
    }
}

/// What is known about one version of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    kind: Kind,
    compressibility: Compressibility,
    cells: [Cell; CELLS],
    /// Whether it has a signature that an attacker may have spared.
    has_suspect_signature: bool,
}

impl Profile {
    /// Takes up to [`HEAD_LENGTH`] bytes from the start of a file, and the compressibility of its first block.
    pub fn new(head: &[u8], first_block: Compressibility) -> Self {
        // A preallocated file compresses only because it has not been filled yet.
        let is_unfilled = first_block == Compressibility::Compressible
            && (is_repeated(head.split_at(head.len() / 2).1)
                || Compressibility::measure(head) != Compressibility::Compressible);
        let compressibility = if is_unfilled { Compressibility::Unclear } else { first_block };
        let cells = std::array::from_fn(|index| Cell::of(head.chunks(CELL_LENGTH).nth(index).unwrap_or_default()));
        Self { kind: Kind::of(head), compressibility, cells, has_suspect_signature: false }
    }

    /// Rules out that the file is the output of a compressor. An attacker can forge, keep or add any header.
    pub const fn without_signature(self) -> Self {
        match self.kind {
            Kind::Compressed => Self { kind: Kind::Other, has_suspect_signature: true, ..self },
            Kind::Structured => Self { has_suspect_signature: true, ..self },
            Kind::PartlyRandom => Self { kind: Kind::Random, ..self },
            _ => self,
        }
    }

    /// Returns whether this is the encryption of any possible earlier version.
    pub fn may_be_ciphertext(self) -> bool {
        matches!(self.kind, Kind::Random | Kind::EncryptedArchive)
            || self.has_suspect_signature
            || self.is_unexpectedly_incompressible()
    }

    /// Returns whether a file that was once found encrypted shows no sign of having been restored.
    pub fn is_unrecognizable(self) -> bool {
        self.may_be_ciphertext() || self.kind == Kind::PartlyRandom
    }

    /// Returns whether this looks like the result of encrypting `before`.
    pub fn is_encryption_of(self, before: Self) -> bool {
        let has_lost_format = matches!(
            (before.kind, self.kind),
            (Kind::Compressed | Kind::Structured | Kind::Text, Kind::Random | Kind::EncryptedArchive)
                | (Kind::EncryptedArchive, Kind::Random)
        );
        has_lost_format
            || (self.has_suspect_signature && self.differs_in_stripes(before))
            || (before.compressibility == Compressibility::Compressible && self.is_unexpectedly_incompressible())
    }

    /// Returns whether random cells have replaced others in a regular pattern. An edit of fixed-length records is regular too.
    fn differs_in_stripes(self, before: Self) -> bool {
        let changed = Vec::from_iter(self.cells.iter().zip(&before.cells).map(|(new, old)| new != old));
        let has_period = |period: usize| changed.iter().zip(changed.iter().skip(period)).all(|(one, next)| one == next);
        let is_random = self.cells.iter().zip(&before.cells).all(|(new, old)| new == old || new.may_be_random);
        is_random && !has_period(1) && (2..=CELLS / STRIPES_MIN).any(has_period)
    }

    fn is_unexpectedly_incompressible(self) -> bool {
        self.compressibility == Compressibility::Incompressible && self.kind != Kind::Compressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! fixtures {
        ($($name:literal),+ $(,)?) => {
            &[$(($name, include_bytes!(concat!("../../fixtures/", $name)))),+]
        };
    }

    type Files = &'static [(&'static str, &'static [u8])];

    const DOCUMENTS: Files = fixtures![
        "letter.docx",
        "budget.xlsx",
        "minutes.odt",
        "invoice.pdf",
        "photo.jpg",
        "scan.png",
        "plain.zip",
        "plain.7z",
        "plain.gz",
    ];
    const WITH_PASSWORD: Files = fixtures!["encrypted.zip", "encrypted.7z", "encrypted-names.7z"];

    fn text() -> Vec<u8> {
        (0..3000).flat_map(|line| format!("line {line} of the minutes\n").into_bytes()).collect()
    }

    /// The documents, and text.
    fn originals() -> Vec<(&'static str, Vec<u8>)> {
        DOCUMENTS.iter().map(|(name, bytes)| (*name, bytes.to_vec())).chain([("text", text())]).collect()
    }

    fn ciphertext(key: &str, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        blake3::Hasher::new().update(key.as_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }

    fn overwritten(file: &[u8], offset: usize, bytes: &[u8]) -> Vec<u8> {
        file.iter().take(offset).chain(bytes).chain(file.iter().skip(offset + bytes.len())).copied().collect()
    }

    fn counts(before: &[u8], after: &[u8]) -> bool {
        let profile = |file: &[u8]| Profile::new(&file[..file.len().min(HEAD_LENGTH)], Compressibility::measure(file));
        let is_suspect = has_length_of_ciphertext(before.len() as u64, after.len() as u64);
        let after = if is_suspect { profile(after).without_signature() } else { profile(after) };
        after.may_be_ciphertext() && after.is_encryption_of(profile(before))
    }

    #[test]
    fn whole_and_partial_encryption_counts() {
        for (name, file) in originals() {
            for length in [64, 256, 512, 4096, file.len() + 32] {
                assert!(counts(&file, &overwritten(&file, 0, &ciphertext(name, length))), "{length} bytes of {name}");
            }
            for header in [&b"Salted__"[..], &[0; 512], &[b'7'; 512]] {
                let with_header = [header, &ciphertext(name, file.len())].concat();
                assert!(counts(&file, &with_header), "{name} behind {} bytes", header.len());
            }
        }
    }

    #[test]
    fn ciphertext_behind_the_header_of_a_compressed_format_counts() {
        let text = text();
        for (name, file) in DOCUMENTS {
            let disguised = [&file[..64], &ciphertext(name, text.len())[..]].concat();
            assert!(counts(&text, &disguised), "{name}");
            assert!(!counts(&text, &disguised[..text.len() / 2]), "compressed into {name}");
        }
        let scan = overwritten(&text, 0, b"II*\0");
        assert!(counts(&scan, &overwritten(&scan, 8, &ciphertext("scan", scan.len()))));
    }

    #[test]
    fn archive_with_a_password_counts_unless_the_original_had_one() {
        for (archive, encrypted) in WITH_PASSWORD {
            for (name, file) in originals() {
                assert!(counts(&file, encrypted), "{name} into {archive}");
            }
            assert!(WITH_PASSWORD.iter().all(|(_, older)| !counts(older, encrypted)), "{archive}");
            assert!(counts(encrypted, &ciphertext(archive, 2000)), "{archive}");
        }
    }

    #[test]
    fn saving_converting_and_compressing_do_not_count() {
        for (from, before) in originals() {
            // By chance, these are as long as the encrypted invoice would be.
            let is_ambiguous = |to: &str| from == "invoice.pdf" && ["photo.jpg", "minutes.odt"].contains(&to);
            for (to, after) in originals().into_iter().filter(|(to, _)| !is_ambiguous(to)) {
                assert!(!counts(&before, &after), "{from} to {to}");
            }
        }
        let unknown_format = [&[0; 1024][..], &ciphertext("compressed", 4000)].concat();
        assert!(!counts(&text(), &unknown_format));
    }

    #[test]
    fn recording_into_a_preallocated_file_does_not_count() {
        let recording = ciphertext("recording", 100_000);
        for filler in [0, b' ', 0xff] {
            for filled in [0, 64, 20_000] {
                let before = overwritten(&vec![filler; 100_000], 0, &recording[..filled]);
                assert!(!counts(&before, &recording), "{filled} bytes before {filler}");
            }
        }
        assert!(!counts(&ciphertext("earlier", 100_000), &recording));
    }

    #[test]
    fn compressible_data_counts_without_a_signature_or_with_its_header_intact() {
        let table: Vec<u8> = (0..20_000_u32).flat_map(|row| (row % 100).to_le_bytes()).collect();
        assert!(counts(&table, &ciphertext("table", table.len())));
        let database = overwritten(&table, 0, b"SQLite format 3\0");
        assert!(counts(&database, &overwritten(&database, 100, &ciphertext("database", table.len()))));
    }

    #[test]
    fn intermittent_encryption_counts() {
        for (name, file) in originals() {
            let key = ciphertext(name, file.len());
            for (stripe, period) in [(0..16, 32), (16..32, 32), (32..64, 64), (64..128, 128)] {
                let byte = |index: usize| if stripe.contains(&(index % period)) { key[index] } else { file[index] };
                let striped = Vec::from_iter((0..file.len()).map(byte));
                assert!(counts(&file, &striped), "bytes {stripe:?} of every {period} in {name}");
            }
            assert!(!counts(&file, &overwritten(&file, 300, b"an ordinary edit")), "{name}");
        }
    }

    #[test]
    fn edit_of_every_record_does_not_count() {
        let table = |year: u32| format!("%PDF-1.7\n{}", format!("{:<31}\n", format!("invoice of {year}")).repeat(99));
        assert!(!counts(table(2026).as_bytes(), table(2027).as_bytes()));
    }
}
