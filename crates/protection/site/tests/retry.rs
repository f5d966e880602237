//! Retries and error reporting of [`Site::with_retries`].

mod faulty;

use std::error::Error;
use std::os::unix::fs::symlink;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runtime::Clock;
use site::{Backend, Memory, Put, Retry, Site};

use crate::faulty::Faulty;

/// Returns an in-memory site whose requests each fail three times.
fn flaky_site(retries: u32) -> (Site, Arc<Faulty>) {
    let memory = Memory::default();
    memory.replace("there", Some(Bytes::from_static(b"bytes")));
    let flaky = Arc::new(Faulty::flaky(Arc::new(memory), 3));
    let retry = Retry::new(&Clock::real(), retries, Duration::from_secs(1));
    (Site::over("flaky", Arc::clone(&flaky) as Arc<dyn Backend>).with_retries(Duration::from_mins(1), retry), flaky)
}

#[tokio::test(start_paused = true)]
async fn all_requests_retry_transient_errors() {
    let (site, flaky) = flaky_site(3);
    assert_eq!(site.put_new("new", Bytes::from_static(b"new")).await.unwrap(), Put::Created);
    assert_eq!(site.get("there").await.unwrap(), "bytes");
    assert_eq!(site.get_range("there", 1..3).await.unwrap(), "yt");
    assert_eq!(site.size("there").await.unwrap(), 5);
    assert_eq!(site.list("t", None, 10).await.unwrap().len(), 1);
    site.delete("new").await.unwrap();
    assert_eq!(flaky.failed(), 6 * 3);
}

#[tokio::test(start_paused = true)]
async fn persistent_error_is_returned_with_cause() {
    let (site, flaky) = flaky_site(2);
    let error = site.get("there").await.unwrap_err();
    assert_eq!(error.to_string(), "cannot get there at site faulty: injected fault");
    assert_eq!(flaky.failed(), 3);
}

#[tokio::test]
async fn cause_appears_once_in_error_chain() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::open(&format!("file://{}", dir.path().display())).unwrap();
    symlink("loop", dir.path().join("loop")).unwrap();
    let absent = format!("file://{}/absent", dir.path().display());
    let errors =
        [(site.get("loop").await.unwrap_err(), "(os error 40)"), (Site::open(&absent).unwrap_err(), "(os error 2)")];
    for (error, cause) in errors {
        assert_eq!(error.to_string().matches(cause).count(), 1, "{error}");
        assert!(error.source().is_none(), "the cause would be printed twice");
    }
}
