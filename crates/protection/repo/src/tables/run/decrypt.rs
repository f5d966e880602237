//! Decryption of Parquet Modular Encryption, algorithm `AES_GCM_V1`.
//!
//! A file is a sequence of modules, each stored as length (4 bytes, little-endian), nonce (12), ciphertext and tag
//! (16). The associated data is the file's unique ID, the module type, and the row group, column and page ordinals. See
//! <https://parquet.apache.org/docs/file-format/data-pages/encryption/>.

use super::thrift::{NUMBER_NEXT, take_varint};
use crate::Decoded;
use crate::format::keys::{NONCE_LENGTH, Sealer, Secret, TAG_LENGTH};

/// Length of the footer length and magic that end a file.
pub const END_LENGTH: usize = 8;
const MAGIC: &[u8; 4] = b"PARE";

const FOOTER: u8 = 0;
const DATA_PAGE: u8 = 2;
const DICTIONARY_PAGE: u8 = 3;
const DATA_PAGE_HEADER: u8 = 4;
const DICTIONARY_PAGE_HEADER: u8 = 5;

/// Parses the footer length from the last bytes of a file.
pub fn footer_length(tail: &[u8]) -> Option<usize> {
    let (length, magic) = tail.last_chunk::<END_LENGTH>()?.split_first_chunk::<4>()?;
    (magic == MAGIC).then(|| u32::from_le_bytes(*length)).and_then(|length| usize::try_from(length).ok())
}

/// Decrypts the modules of one file.
pub struct Modules {
    sealer: Sealer,
    /// The file's unique ID (`aad_file_unique`).
    file: Vec<u8>,
}

impl Modules {
    /// Decrypts a footer, given without its length and magic. Returns the file's decryptor and Thrift metadata.
    pub fn open_footer(key: &Secret, footer: &[u8]) -> Decoded<(Self, Vec<u8>)> {
        let (file, sealed) = crypto_metadata(footer).ok_or("malformed encryption header")?;
        let modules = Self { sealer: Sealer::new(key), file: file.to_vec() };
        let (metadata, rest) = modules.open(sealed, &[FOOTER])?;
        if rest.is_empty() { Ok((modules, metadata)) } else { Err("footer length mismatch") }
    }

    /// Decrypts a column chunk into the equivalent unencrypted chunk.
    pub fn open_chunk(&self, group: usize, column: usize, has_dictionary: bool, mut chunk: &[u8]) -> Decoded<Vec<u8>> {
        let [group, column] = [group, column].map(ordinal);
        let ordinals = [group?, column?].concat();
        let mut plain = Vec::with_capacity(chunk.len());
        if has_dictionary {
            chunk = self.append_page(&mut plain, chunk, [DICTIONARY_PAGE_HEADER, DICTIONARY_PAGE], &ordinals)?;
        }
        let mut page = 0;
        while !chunk.is_empty() {
            let ordinals = [&ordinals[..], &ordinal(page)?].concat();
            chunk = self.append_page(&mut plain, chunk, [DATA_PAGE_HEADER, DATA_PAGE], &ordinals)?;
            page += 1;
        }
        Ok(plain)
    }

    /// Appends a page's decrypted header and data to `plain`. Returns the remaining input.
    fn append_page<'a>(
        &self,
        plain: &mut Vec<u8>,
        chunk: &'a [u8],
        kinds: [u8; 2],
        ordinals: &[u8],
    ) -> Decoded<&'a [u8]> {
        let [header_kind, data_kind] = kinds;
        let (header, rest) = self.open(chunk, &[&[header_kind], ordinals].concat())?;
        let (data, rest) = self.open(rest, &[&[data_kind], ordinals].concat())?;
        let header = with_data_length(&header, data.len()).ok_or("malformed page header")?;
        plain.extend_from_slice(&header);
        plain.extend_from_slice(&data);
        Ok(rest)
    }

    /// Decrypts the module at the start of `bytes`. Returns its plaintext and the remaining input.
    fn open<'a>(&self, bytes: &'a [u8], module: &[u8]) -> Decoded<(Vec<u8>, &'a [u8])> {
        let truncated = "truncated Parquet module";
        let (length, rest) = bytes.split_first_chunk().ok_or(truncated)?;
        let length = usize::try_from(u32::from_le_bytes(*length)).map_err(|_| truncated)?;
        let (sealed, rest) = rest.split_at_checked(length).ok_or(truncated)?;
        let (nonce, text) = sealed.split_first_chunk::<NONCE_LENGTH>().ok_or(truncated)?;
        if text.len() < TAG_LENGTH {
            return Err(truncated);
        }
        let mut text = text.to_vec();
        let opened = self.sealer.open(*nonce, &[&self.file, module].concat(), &mut text);
        opened.map_err(|_| "authentication failed (modified data or wrong metadata key)")?;
        Ok((text, rest))
    }
}

fn ordinal(number: usize) -> Decoded<[u8; 2]> {
    let number = i16::try_from(number).map_err(|_| "too many row groups, columns or pages for Parquet encryption")?;
    Ok(number.to_le_bytes())
}

/// Parses a Thrift compact `FileCryptoMetaData`. Returns the file's unique ID and the remaining input.
pub fn crypto_metadata(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    const STRUCT_1: u8 = 0x1c;
    const BINARY_2_AFTER_0: u8 = 0x28;
    const BINARY_NEXT: u8 = 0x18;
    const STOP: u8 = 0;
    let rest = bytes.strip_prefix(&[STRUCT_1, STRUCT_1, BINARY_2_AFTER_0])?;
    let (file, rest) = binary(rest)?;
    let rest = rest.strip_prefix(&[STOP, STOP])?;
    let rest = match rest.strip_prefix(&[BINARY_NEXT]) {
        Some(rest) => binary(rest)?.1,
        None => rest,
    };
    Some((file, rest.strip_prefix(&[STOP])?))
}

/// Parses a Thrift binary shorter than 128 bytes.
fn binary(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    (*length < 0x80).then(|| rest.split_at_checked(usize::from(*length)))?
}

/// Rewrites `compressed_page_size` in a Thrift compact `PageHeader`, which in an encrypted file is the size of the
/// encrypted module. It is the third of three required `i32` fields.
pub fn with_data_length(header: &[u8], length: usize) -> Option<Vec<u8>> {
    let (_, rest) = take_varint(header.strip_prefix(&[NUMBER_NEXT])?)?;
    let (_, rest) = take_varint(rest.strip_prefix(&[NUMBER_NEXT])?)?;
    let rest = rest.strip_prefix(&[NUMBER_NEXT])?;
    let before = header.get(..header.len() - rest.len())?;
    let (_, after) = take_varint(rest)?;
    // Zigzag encoding of a non-negative number.
    let mut number = u32::try_from(length).ok()?.checked_mul(2)?;
    let mut varint = Vec::new();
    while number >= 0x80 {
        varint.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    varint.push(number.to_le_bytes()[0]);
    Some([before, &varint, after].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_only_page_length() {
        let header = [0x15, 0x00, 0x15, 0x80, 0x01, 0x15, 0x90, 0x03, 0x2c, 0x15, 0x08, 0x00, 0x00];
        let changed = with_data_length(&header, 300).unwrap();
        assert_eq!(changed, [0x15, 0x00, 0x15, 0x80, 0x01, 0x15, 0xd8, 0x04, 0x2c, 0x15, 0x08, 0x00, 0x00]);
        assert_eq!(with_data_length(&header[..6], 1), None);
    }

    #[test]
    fn parses_file_id_from_encryption_header() {
        let header = [&[0x1c, 0x1c, 0x28, 3][..], b"abc", &[0, 0, 0x18, 2], b"kk", &[0], b"rest"].concat();
        assert_eq!(crypto_metadata(&header), Some((&b"abc"[..], &b"rest"[..])));
        assert!((0..header.len() - 4).all(|length| crypto_metadata(&header[..length]).is_none()));
    }
}
