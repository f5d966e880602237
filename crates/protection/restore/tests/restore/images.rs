//! A sparse disk image whose blocks pack scattered writes.

use std::os::unix::fs::MetadataExt as _;

use restore::Existing;
use runtime::Files;

use crate::fixture::{Fixture, Options, Tree};

const SIZE: u64 = 64 << 30;
/// Clients pack only writes within an aligned range of this many bytes.
const SPAN: u64 = 512 << 20;
/// The spans that have data.
const SPANS: [u64; 3] = [0, 1, 127];
const BLOCKS_PER_SPAN: u64 = 4;
const BLOCK: u64 = 1 << 20;
const SECTOR: u64 = 4096;
const SECTORS: u64 = BLOCK / SECTOR;

fn content(span: u64, block: u64) -> Vec<u8> {
    testkit::noise(span * BLOCKS_PER_SPAN + block, BLOCK as usize)
}

/// The sectors of a span's blocks alternate, in 16 runs that are spread over it.
const fn offset(span: u64, block: u64, sector: u64) -> u64 {
    span * SPAN + sector / 16 * (SPAN / 16) + (sector % 16 * BLOCKS_PER_SPAN + block) * SECTOR
}

fn blocks() -> impl Iterator<Item = (u64, u64)> {
    SPANS.into_iter().flat_map(|span| (0..BLOCKS_PER_SPAN).map(move |block| (span, block)))
}

fn fill(tree: &mut Tree) {
    tree.directory(1);
    tree.file(10, 1, "image", SIZE);
    for (span, block) in blocks() {
        tree.packed(10, &content(span, block), (0..SECTORS).map(|sector| offset(span, block, sector)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn aged_sparse_image_downloads_each_block_once_and_stays_sparse() {
    let fixture = Fixture::of(b"/srv/data", fill).await;
    let held = blocks().count() as u64 * BLOCK;
    let (summary, report) = fixture.restore(Some("/srv/data"), Existing::Reject, Options::Default).await;
    assert_eq!((report.failed, summary.bytes_fetched), (0, report.bytes_fetched));
    assert!(report.bytes_fetched < held * 11 / 10, "{} bytes were downloaded for {held}", report.bytes_fetched);

    let path = fixture.out().join("image");
    let stat = path.metadata().unwrap();
    assert!(stat.len() == SIZE && stat.blocks() * 512 < 2 * held, "{} sectors are allocated", stat.blocks());
    let file = Files::real().open_read(&path).unwrap();
    for (span, block) in blocks() {
        for (sector, expected) in (0..).zip(content(span, block).chunks(SECTOR as usize)) {
            assert!(file.read_exact_at(offset(span, block, sector), SECTOR as usize).unwrap() == expected);
        }
    }
}
