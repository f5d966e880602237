//! Validation of untrusted Parquet pages.

use parquet::basic::Encoding;
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::ParquetError;

/// Rejects pages that declare more values than their row group has rows, or that use an encoding we never write.
/// `parquet` allocates for the declared size of a dictionary or delta page up front, so a few bytes could request
/// gigabytes.
pub(super) struct BoundedPages<P> {
    pub pages: P,
    pub rows: usize,
}

impl<P: PageReader> PageReader for BoundedPages<P> {
    fn get_next_page(&mut self) -> Result<Option<Page>, ParquetError> {
        let Some(page) = self.pages.get_next_page()? else { return Ok(None) };
        if usize::try_from(page.num_values()).is_ok_and(|values| values > self.rows) {
            return Err(ParquetError::General("page has more values than its row group has rows".into()));
        }
        if !matches!(page.encoding(), Encoding::PLAIN | Encoding::RLE_DICTIONARY) {
            return Err(ParquetError::General("unsupported page encoding".into()));
        }
        Ok(Some(page))
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>, ParquetError> {
        self.pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<(), ParquetError> {
        self.pages.skip_next_page()
    }
}

impl<P: PageReader> Iterator for BoundedPages<P> {
    type Item = Result<Page, ParquetError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}
