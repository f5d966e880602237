//! A backend decorator that rejects all writes.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use types::ErrorKind;

use crate::{Backend, Listed, Operation, Put, Reply, Site, SiteError};

impl Site {
    /// Returns the same site, on which every put and delete fails without a request.
    pub fn read_only(&self) -> Self {
        Self::over(self.url(), Arc::new(ReadOnly { site: self.url().to_owned(), inner: self.backend() }))
    }
}

#[derive(Debug)]
struct ReadOnly {
    site: String,
    inner: Arc<dyn Backend>,
}

impl ReadOnly {
    fn reject<'a, T: 'a>(&self, operation: Operation, name: &str) -> Reply<'a, T> {
        let site = self.site.clone();
        let name = name.to_owned();
        let reason = "the site is read-only, because this cluster has not adopted its repository".to_owned();
        Box::pin(async move { Err(SiteError::Request { site, name, operation, kind: ErrorKind::Conflict, reason }) })
    }
}

impl Backend for ReadOnly {
    fn put_new<'a>(&'a self, name: &'a str, _: Bytes) -> Reply<'a, Put> {
        self.reject(Operation::Put, name)
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        self.inner.get(name)
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        self.inner.get_range(name, range)
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.inner.size(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        self.inner.list(prefix, after, limit)
    }

    fn page_max(&self) -> usize {
        self.inner.page_max()
    }

    fn reconnect(&self) {
        self.inner.reconnect();
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.reject(Operation::Delete, name)
    }

    fn detects_stalls(&self) -> bool {
        self.inner.detects_stalls()
    }
}
