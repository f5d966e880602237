//! K-way merge of sorted sources.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use crate::requests::try_all;

/// An asynchronous iterator whose items are sorted by [`Source::compare`].
pub(crate) trait Source {
    type Item;
    type Error;

    fn compare(a: &Self::Item, b: &Self::Item) -> Ordering;

    fn next(&mut self) -> impl Future<Output = Result<Option<Self::Item>, Self::Error>> + Send;
}

/// Merges sorted sources, buffering one item of each. Equal items are returned in source order.
pub(crate) struct Merge<S: Source> {
    sources: Vec<S>,
    heads: BinaryHeap<Reverse<Head<S>>>,
}

impl<S: Source> Merge<S> {
    /// Reads the first item of each source, concurrently.
    pub(crate) async fn new(mut sources: Vec<S>) -> Result<Self, S::Error> {
        let items = try_all(sources.iter_mut().map(S::next).collect()).await?;
        let heads =
            items.into_iter().enumerate().filter_map(|(source, item)| Some(Reverse(Head { item: item?, source })));
        Ok(Self { sources, heads: heads.collect() })
    }

    pub(crate) fn peek(&self) -> Option<&S::Item> {
        self.heads.peek().map(|Reverse(head)| &head.item)
    }

    pub(crate) async fn next(&mut self) -> Result<Option<S::Item>, S::Error> {
        let Some(Reverse(Head { item, source })) = self.heads.pop() else { return Ok(None) };
        if let Some(items) = self.sources.get_mut(source)
            && let Some(item) = items.next().await?
        {
            self.heads.push(Reverse(Head { item, source }));
        }
        Ok(Some(item))
    }
}

struct Head<S: Source> {
    item: S::Item,
    source: usize,
}

impl<S: Source> Ord for Head<S> {
    fn cmp(&self, other: &Self) -> Ordering {
        S::compare(&self.item, &other.item).then(self.source.cmp(&other.source))
    }
}

impl<S: Source> PartialOrd for Head<S> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<S: Source> PartialEq for Head<S> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<S: Source> Eq for Head<S> {}
