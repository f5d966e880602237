//! Paginated listings.

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use site::{Listed, Site, SiteError};

/// Streams the objects under a prefix in name order, requesting `page` names at a time as they are consumed.
pub(crate) fn all(site: &Site, prefix: String, page: usize) -> BoxStream<'_, Result<Listed, SiteError>> {
    let pages = stream::try_unfold(Some((prefix, None::<String>)), move |next| async move {
        let Some((prefix, after)) = next else { return Ok::<_, SiteError>(None) };
        let objects = site.list(&prefix, after.as_deref(), page).await?;
        let next = objects.last().filter(|_| objects.len() == page).map(|last| (prefix, Some(last.name.clone())));
        Ok(Some((stream::iter(objects).map(Ok), next)))
    });
    pages.try_flatten().boxed()
}
