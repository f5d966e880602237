//! Corruption matrix: every object type × corruption × read operation. A reader must return either the correct result
//! or an error that names the damaged object, and must never panic.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use repo::{CheckDepth, RepoError, Repository};
use site::{Memory, Site};
use types::ErrorKind;

use crate::fixture::{Fixture, Tree, check, read};

#[derive(Clone, Copy, Debug)]
enum Corruption {
    /// Flips one bit at this position, in thousandths of the length.
    Flip(usize),
    /// Truncates to this many thousandths of the length.
    Truncate(usize),
    Empty,
    Delete,
    /// Appends zeros.
    Extend,
    /// Substitutes another object of the same type.
    Swap,
}

impl Corruption {
    fn all() -> impl Iterator<Item = Self> {
        let flips = [0, 5, 50, 300, 700, 950, 990, 998, 999].map(Self::Flip);
        let cuts = [1, 500, 990].map(Self::Truncate);
        flips.into_iter().chain(cuts).chain([Self::Empty, Self::Delete, Self::Extend, Self::Swap])
    }

    /// Returns all corruptions in a long run. By default, consecutive objects take turns at the flips and truncations.
    fn for_object(number: usize) -> impl Iterator<Item = Self> {
        let turns: usize = if testkit::uses_fixed_seeds() { 3 } else { 1 };
        Self::all().enumerate().filter_map(move |(index, corruption)| {
            let has_position = matches!(corruption, Self::Flip(_) | Self::Truncate(_));
            (!has_position || (number + index).is_multiple_of(turns)).then_some(corruption)
        })
    }

    /// Returns the corrupted contents. The outer `None` means that this corruption does not apply.
    fn apply(self, name: &str, contents: &BTreeMap<String, Bytes>) -> Option<Option<Bytes>> {
        let bytes = &contents[name];
        let at = |thousandths: usize| bytes.len() * thousandths / 1000;
        Some(match self {
            Self::Flip(position) => {
                let mut changed = bytes.to_vec();
                changed[at(position)] ^= 1 << (position % 8);
                Some(changed.into())
            }
            Self::Truncate(position) => Some(bytes.slice(..at(position))),
            Self::Empty => Some(Bytes::new()),
            Self::Delete => None,
            Self::Extend => Some([bytes.as_ref(), &[0; 32]].concat().into()),
            Self::Swap => {
                let dir = name.rsplit_once('/')?.0;
                let other = contents.keys().find(|other| other.starts_with(dir) && *other != name)?;
                Some(contents[other].clone())
            }
        })
    }
}

#[derive(Clone, Copy, Debug)]
enum ReadOp {
    Open,
    List,
    First,
    Second,
    CheckStructure,
    CheckBytes,
    CheckBlocks,
}

impl ReadOp {
    const ALL: [Self; 7] =
        [Self::Open, Self::List, Self::First, Self::Second, Self::CheckStructure, Self::CheckBytes, Self::CheckBlocks];

    async fn run(self, site: &Site) -> Result<Outcome, RepoError> {
        let repository = Repository::open(site, Fixture::passphrase()).await?;
        if matches!(self, Self::Open) {
            return Ok(Outcome::Opened(repository.id().to_string(), repository.keys().fingerprint()));
        }
        let repository = repository.list().await?;
        let findings = async |depth| {
            let report = check(&repository, depth).await?;
            for finding in &report.findings {
                let name = finding.name();
                let reason = finding.reason();
                assert!(!reason.contains(name), "{name}: {reason} repeats the object name");
            }
            Ok(Outcome::Findings(report.findings.iter().map(|finding| finding.name().to_owned()).collect()))
        };
        match self {
            Self::Open | Self::List => {
                Ok(Outcome::Listed(repository.backups().iter().map(|backup| backup.commit.clone()).collect()))
            }
            Self::First => Ok(Outcome::Tree(read(&repository, 1).await?)),
            Self::Second => Ok(Outcome::Tree(read(&repository, 2).await?)),
            Self::CheckStructure => findings(CheckDepth::Structure).await,
            Self::CheckBytes => findings(CheckDepth::Bytes).await,
            Self::CheckBlocks => findings(CheckDepth::Blocks).await,
        }
    }
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Opened(String, [u8; 32]),
    Listed(Vec<String>),
    Tree(Tree),
    Findings(Vec<String>),
}

#[tokio::test]
async fn corruption_is_reported_or_harmless() {
    let (fixture, _) = Fixture::with_two_backups_of(30, 8, &[0, 1, 4000, 5000, 140_000, 160_000]).await;
    let intact = fixture.memory.contents();
    let mut expected = vec![];
    for op in ReadOp::ALL {
        expected.push(op.run(&fixture.site).await.unwrap());
    }
    let mut reported = 0;
    let mut unchanged = 0;
    let mut cases = 0;
    for (number, name) in one_of_each_kind(&intact).into_iter().enumerate() {
        for corruption in Corruption::for_object(number) {
            cases += 1;
            let Some(bytes) = corruption.apply(&name, &intact) else { continue };
            let memory = Arc::new(Memory::default());
            intact.iter().for_each(|(name, bytes)| memory.replace(name, Some(bytes.clone())));
            memory.replace(&name, bytes.clone());
            let site = Site::over("memory", memory);
            let mut found = false;
            for (op, expected) in ReadOp::ALL.into_iter().zip(&expected) {
                let case = format!("{name} {corruption:?} {op:?}");
                match op.run(&site).await {
                    Err(error) => {
                        assert!(name.starts_with("objects/"), "{case}: metadata has a second copy: {error}");
                        assert_named(&error, &name, &case);
                        found = true;
                        reported += 1;
                    }
                    Ok(Outcome::Findings(names)) if !names.is_empty() => {
                        let dir = format!("{}/", name.split('/').next().unwrap());
                        assert!(names.contains(&name) || names == [dir], "{case}: {names:?}");
                        found = true;
                        reported += 1;
                    }
                    Ok(outcome) => {
                        assert!(outcome == *expected, "{case}: wrong result");
                        unchanged += 1;
                    }
                }
            }
            // Not every bit of JSON is significant.
            let harmless =
                (name.ends_with("json") || name.starts_with("owner/")) && matches!(corruption, Corruption::Flip(_));
            let is_same = bytes.as_ref() == Some(&intact[&name]);
            assert!(found || harmless || is_same, "no check detected {name} {corruption:?}");
        }
    }
    println!("{reported} reads reported damage, {unchanged} were unaffected");
    assert!(3 * reported > 4 * cases, "{reported} reports in {cases} cases");
}

/// Picks one object of each type, plus a second commit, upload object and state from the other backup.
fn one_of_each_kind(contents: &BTreeMap<String, Bytes>) -> Vec<String> {
    let first = |prefix: &&str| contents.keys().find(|name| name.starts_with(*prefix)).unwrap().clone();
    let last = |prefix: &&str| contents.keys().rfind(|name| name.starts_with(*prefix)).unwrap().clone();
    let tables = ["tables/inodes", "tables/entries", "tables/extents", "tables/blocks", "tables/objects"];
    let kinds = ["holdfast", "keys", "owner", "commits", "objects", "state"];
    kinds.iter().chain(&tables).map(first).chain(["commits", "objects", "state"].iter().map(last)).collect()
}

fn assert_named(error: &RepoError, name: &str, case: &str) {
    let text = error.to_string();
    let dir = name.split('/').next().unwrap();
    // A deleted object may be identifiable only by its prefix.
    assert!(text.contains(name) || text.contains(&format!("{dir}/ ")), "{case}: {text}");
    let kinds = [ErrorKind::Corrupt, ErrorKind::Unsupported, ErrorKind::NotFound, ErrorKind::Denied];
    assert!(kinds.contains(&error.kind()), "{case}: {:?} {text}", error.kind());
}
