//! Recognizes file formats by their first bytes.
