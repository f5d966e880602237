//! What a repository spends on each small file.

use types::{Lin, Name};

use crate::fixture::{Fixture, ROOT, Tree};

/// The files are those of `benches/scale size`, but have equal timestamps.
#[tokio::test]
async fn tiny_file_takes_at_most_262_bytes() {
    const FILES: usize = 8000;
    let mut fixture = Fixture::new(74).await;
    fixture.options = repo::CoalesceOptions::default();
    let mut tree = Tree::default();
    for number in 0..FILES {
        let lin = Lin(10 + number as u64);
        tree.files.insert(lin, format!("file {number}\n").into_bytes());
        tree.entries.insert((ROOT, Name::new(format!("file-{number}")).unwrap()), lin);
    }
    fixture.back_up(1, None, &Tree::default(), &tree).await;
    let sizes: Vec<_> = fixture.memory.contents().into_iter().map(|(name, bytes)| (name, bytes.len())).collect();
    let per_file = sizes.iter().map(|(_, size)| size).sum::<usize>() / FILES;
    assert!(per_file <= 262, "{per_file} bytes per file: {sizes:#?}");
}
