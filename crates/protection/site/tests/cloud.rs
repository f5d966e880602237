//! The conformance suite on each object store, and the handling of faults on the wire.

#![cfg(test)]

mod conformance;

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use runtime::{Clock, Files};
use site::{Config, Credentials, Identity, ProbeReport, Put, Retry, Site, ThawTier};
use testkit::cloud::{Action, FaultProxy, HttpServer, ObjectStore, Request, Response};
use types::{ErrorKind, SiteSettings, Timestamp};

fn connect(store: &ObjectStore, endpoint: &str, edit: impl FnOnce(&mut Config)) -> Site {
    let mut config = config(store, endpoint);
    edit(&mut config);
    let site = Site::connect(&store.url("my site").parse().unwrap(), move || Ok(config.clone())).unwrap();
    site.with_retries(Duration::from_mins(1), Retry::new(&Clock::real(), 5, Duration::from_millis(10)))
}

fn config(store: &ObjectStore, endpoint: &str) -> Config {
    let mut settings = SiteSettings { endpoint: Some(endpoint.into()), allow_http: true, ..SiteSettings::default() };
    let value = |index: usize| store.variables[index].1.clone();
    let identity = match store.server.as_str() {
        "gcs" => Identity::GoogleKey(String::from_utf8(Files::real().read(value(0).as_ref()).unwrap()).unwrap()),
        "azurite" => {
            settings.account = Some(value(0));
            Identity::AzureKey(value(1))
        }
        _ => Identity::AwsKey { id: value(0), secret: value(1), token: None },
    };
    Config { settings, credentials: Credentials { identity: Some(identity), proxy_login: None } }
}

async fn conforms(store: &ObjectStore) {
    let site = connect(store, &store.endpoint, |_| ());
    let conditional_create = store.server != "garage";
    assert_eq!(
        site.probe("1").await.unwrap(),
        ProbeReport { conditional_create, can_overwrite: true, can_delete: true }
    );
    // moto checks the condition, but not atomically.
    if conditional_create && store.server != "moto" {
        conformance::check(site.backend()).await;
    } else {
        conformance::check_unconditional(site.backend()).await;
    }

    store.request("PUT", "/my%20site/keys/Icon%0D").unwrap();
    for foreign in ["/", "/keys/", "/keys/dir/", "/keys/a%01", "/keys/b//c", "/keys/%FF", "/keys/%3C%26", "2/keys/x"] {
        // Each server rejects some of these. Azurite and moto accept U+0001, but then fail their own listings.
        if !(matches!(store.server.as_str(), "azurite" | "moto") && foreign.ends_with("%01")) {
            drop(store.request("PUT", &format!("/my%20site{foreign}")));
        }
    }
    let ours = ["keys/0", "keys/ab", "keys/z"];
    for name in ours {
        site.put_new(name, Bytes::from_static(b"x")).await.unwrap();
    }
    let mut names: Vec<String> = Vec::new();
    while let Some(next) = site.list("keys/", names.last().map(String::as_str), 1).await.unwrap().pop() {
        names.push(next.name);
    }
    let listed = |name: &str| names.iter().any(|listed| listed == name);
    assert!(
        ours.into_iter().all(listed) && listed("keys/<&") && !listed("keys/dir/") && !listed("keys/x"),
        "{names:?}"
    );
    assert!(site.list("", None, 1000).await.unwrap().len() > names.len());
}

#[tokio::test]
async fn s3_conforms() {
    let Some(store) = ObjectStore::s3() else { return };
    conforms(&store).await;
}

#[tokio::test]
async fn azure_conforms() {
    let Some(store) = ObjectStore::azure() else { return };
    conforms(&store).await;
    let sas = Identity::AzureSas(ObjectStore::azure_sas("rwlc"));
    let site = connect(&store, &store.endpoint, |config| config.credentials.identity = Some(sas));
    assert!(!site.probe("2").await.unwrap().can_delete);
}

#[tokio::test]
async fn gcs_conforms() {
    conforms(&ObjectStore::gcs()).await;
}

#[tokio::test]
async fn s3_requests_survive_each_transient_fault() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let site = connect(&store, &proxy.endpoint(), |_| ());
    let content: Bytes = (0..=250).cycle().take(1 << 20).collect();
    let replies = [(503, "SlowDown"), (429, ""), (401, ""), (400, "ExpiredToken"), (409, "ConditionalRequestConflict")];
    let replies = replies.map(|(status, code)| Action::Reply(Response::error(status, code)));
    for (number, fault) in
        [Action::LoseResponse, Action::CutRequest, Action::CutResponse].into_iter().chain(replies).enumerate()
    {
        let name = format!("objects/{number}");
        let mut attempts = BTreeMap::new();
        proxy.set(move |request| {
            let attempt = attempts.entry(request.method.clone()).and_modify(|count| *count += 1).or_insert(0);
            if *attempt % 2 == 0 { fault.clone() } else { Action::Forward }
        });
        let put = site.put_same(&name, content.clone()).await.unwrap();
        assert!(number > 0 || put == Put::AlreadyExists || store.server == "garage", "the first attempt landed");
        assert!(site.get(&name).await.unwrap() == content);
        assert!(site.get_range(&name, 7..500_000).await.unwrap() == content.slice(7..500_000));
        assert_eq!(site.list(&name, None, 5).await.unwrap().len(), 1);
        assert!(proxy.take_requests().len() >= 8);
    }
}

#[tokio::test]
async fn only_the_stores_own_error_code_means_that_an_object_is_missing() {
    let store = ObjectStore::gcs();
    let proxy = FaultProxy::start(&store.endpoint);
    let site = connect(&store, &proxy.endpoint(), |_| ());
    site.put_new("objects/a", Bytes::from_static(b"content")).await.unwrap();
    let answer_with_a_proxys_page = |mut times: u32| {
        proxy.set(move |_| {
            let Some(left) = times.checked_sub(1) else { return Action::Forward };
            times = left;
            Action::Reply(Response::new(404, "404 page not found"))
        });
    };
    answer_with_a_proxys_page(2);
    assert_eq!(site.get_range("objects/a", 0..3).await.unwrap(), "con");
    answer_with_a_proxys_page(2);
    assert_eq!(site.size("objects/a").await.unwrap(), 7);
    answer_with_a_proxys_page(u32::MAX);
    let error = site.get("objects/a").await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unavailable && error.explain().for_shell().contains("--endpoint"), "{error}");

    answer_with_a_proxys_page(0);
    assert_eq!(site.get("objects/b").await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(site.size("objects/b").await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn web_page_instead_of_a_range_is_retried_but_a_whole_object_is_not() {
    let store = ObjectStore::gcs();
    let proxy = FaultProxy::start(&store.endpoint);
    let site = connect(&store, &proxy.endpoint(), |_| ());
    site.put_new("objects/a", Bytes::from_static(b"content")).await.unwrap();
    let mut pages = vec!["<html>Sign in</html>", "\n<!DOCTYPE html><title>Sign in</title>"];
    proxy.set(move |_| pages.pop().map_or(Action::Forward, |page| Action::Reply(Response::new(200, page))));
    assert_eq!(site.get_range("objects/a", 0..3).await.unwrap(), "con");

    proxy.set(|_| Action::Reply(Response::new(200, "content")));
    assert_eq!(site.get_range("objects/a", 0..3).await.unwrap_err().kind(), ErrorKind::InvalidRequest);
}

#[tokio::test]
async fn answer_of_a_proxy_means_neither_no_objects_nor_no_lock() {
    let store = ObjectStore::gcs();
    let proxy = FaultProxy::start(&store.endpoint);
    let mut config = config(&store, &proxy.endpoint());
    config.credentials.identity = Some(Identity::AwsKey { id: "id".into(), secret: "secret".into(), token: None });
    let site = Site::connect(&"s3://bucket/site".parse().unwrap(), move || Ok(config.clone())).unwrap();
    for (status, page) in [(200, "<html>Sign in</html>"), (404, "404 page not found")] {
        proxy.set(move |_| Action::Reply(Response::new(status, page)));
        assert_eq!(site.list("owner/", None, 5).await.unwrap_err().kind(), ErrorKind::Unavailable, "{page}");
        assert_eq!(site.default_lock().await.unwrap_err().kind(), ErrorKind::Unavailable, "{page}");
    }
    assert_eq!(site.lock_of("a").await.unwrap_err().kind(), ErrorKind::Unavailable);
    proxy.set(|_| Action::Reply(Response::error(404, "NoSuchKey")));
    assert_eq!(site.lock_of("a").await.unwrap(), None);
}

/// Answers a listing of `commits/00` to `commits/40` in an order of the store's own, which also applies to `start-after`.
fn unordered_page(target: &str) -> Response {
    let parameter = |name: &str| -> Option<usize> {
        let value = target.split(['?', '&']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
        value.rsplit(|character: char| !character.is_ascii_digit()).next()?.parse().ok()
    };
    let all: Vec<usize> = (1..=41).map(|index| index * 7 % 41).collect();
    let after = parameter("continuation-token").or(parameter("start-after"));
    let rest = &all[all.iter().position(|number| Some(*number) == after).map_or(0, |index| index + 1)..];
    let page = &rest[..rest.len().min(parameter("max-keys").unwrap())];
    let mut xml = String::new();
    for number in page {
        xml += &format!("<Contents><Key>my site/commits/{number:02}</Key><Size>1</Size>");
        xml += "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
    }
    if page.len() < rest.len() {
        xml += &format!("<NextContinuationToken>{}</NextContinuationToken>", page.last().unwrap());
    }
    Response::new(200, format!("<ListBucketResult>{xml}</ListBucketResult>"))
}

#[tokio::test]
async fn store_with_an_order_of_its_own_is_listed_by_name() {
    let store = ObjectStore::gcs();
    let proxy = FaultProxy::start(&store.endpoint);
    proxy.set(|request| Action::Reply(unordered_page(&request.target)));
    let reused = connect(&store, &proxy.endpoint(), |_| ());
    for (after, limit, expected) in [(None, 1, 0..1), (Some("commits/00"), 3, 1..4), (Some("commits/34"), 16, 35..41)] {
        let expected: Vec<_> = expected.map(|number| format!("commits/{number:02}")).collect();
        for site in [reused.clone(), connect(&store, &proxy.endpoint(), |_| ())] {
            let listed = site.list("commits/", after, limit).await.unwrap();
            assert_eq!(Vec::from_iter(listed.into_iter().map(|object| object.name)), expected);
        }
    }
}

#[tokio::test]
async fn permanent_errors_say_what_to_fix_and_are_not_retried() {
    let store = ObjectStore::gcs();
    let proxy = FaultProxy::start(&store.endpoint);
    let site = connect(&store, &proxy.endpoint(), |_| ());
    // Rejected credentials are reloaded twice.
    for (status, code, kind, advice, requests) in [
        (403, "InvalidObjectState", ErrorKind::Conflict, "objects/a at site gs://backups/my site is archived", 1),
        (409, "BlobArchived", ErrorKind::Conflict, "is archived", 1),
        (404, "NoSuchBucket", ErrorKind::NotFound, "create the bucket", 1),
        (301, "PermanentRedirect", ErrorKind::InvalidRequest, "--region", 1),
        (403, "AccessDenied", ErrorKind::Denied, "permissions", 3),
        (400, "ExpiredToken", ErrorKind::Denied, "renew", 3),
    ] {
        proxy.set(move |_| Action::Reply(Response::error(status, code)));
        let error = site.get("objects/a").await.unwrap_err();
        assert!(error.explain().for_shell().contains(advice), "{error}");
        assert_eq!((error.kind(), proxy.take_requests().len()), (kind, requests), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn locked_objects_are_not_deleted_and_stay_readable_as_they_were() {
    let Some(store) = ObjectStore::minio() else { return };
    store.mc("mb --with-lock store/locked");
    let location = "s3://locked/a+b c".parse().unwrap();
    let config = config(&store, &store.endpoint);
    let load = move || Ok(config.clone());
    let site = Site::connect(&location, load.clone()).unwrap();
    assert_eq!(site.default_lock().await.unwrap(), None);
    site.put_new("gone", Bytes::from_static(b"x")).await.unwrap();
    site.delete("gone").await.unwrap();

    store.mc("retention set --default compliance 1d store/locked");
    let names = ["a", "ab", "b", "h"];
    for name in names {
        site.put_new(name, Bytes::from_static(name.as_bytes())).await.unwrap();
    }
    let error = site.delete("a").await.unwrap_err();
    assert!(error.kind() == ErrorKind::Denied && error.to_string().contains("locked until"), "{error}");
    let lock = site.lock_of("a").await.unwrap().unwrap();
    site.extend_lock("a", site::Lock { until: Timestamp::default(), ..lock }).await.unwrap();
    assert_eq!(site.lock_of("a").await.unwrap(), Some(lock));

    let now = Clock::real().wall();
    let time = Timestamp { seconds: now.seconds, nanoseconds: now.nanoseconds };
    // Listings give times in milliseconds.
    Clock::real().sleep(Duration::from_millis(2)).await;
    // More versions than fit on a first page.
    for name in ["a", "b", "new"].repeat(4) {
        site.backend().overwrite(name, b"forged").await.unwrap();
        site.backend().delete(name).await.unwrap();
    }
    let before = Site::connect_at(&location, time, load).unwrap();
    assert_eq!(before.get("a").await.unwrap(), "a");
    assert_eq!(before.get_range("ab", 1..2).await.unwrap(), "b");
    assert_eq!(before.get("gone").await.unwrap_err().kind(), ErrorKind::NotFound);
    let mut listed: Vec<String> = Vec::new();
    while let Some(next) = before.list("", listed.last().map(String::as_str), 1).await.unwrap().pop() {
        listed.push(next.name);
    }
    assert_eq!(listed, names);
    assert!(before.delete("h").await.is_err());
}

#[test]
fn credentials_cannot_redirect_requests_or_stand_for_the_machines_role() {
    let refusal = |url: &str, identity: &Identity, proxy_login: &str| {
        let settings = SiteSettings {
            endpoint: Some("https://127.0.0.1:1".to_owned()),
            account: url.starts_with("az").then(|| "account".to_owned()),
            proxy: Some("http://127.0.0.1:2".to_owned()),
            ..SiteSettings::default()
        };
        let credentials = Credentials { identity: Some(identity.clone()), proxy_login: Some(proxy_login.to_owned()) };
        let config = Config { settings, credentials };
        let site = Site::connect(&url.parse().unwrap(), move || Ok(config.clone()));
        site.err().map(|error| error.to_string()).unwrap_or_default()
    };
    let aws = Identity::AwsKey { id: "id".to_owned(), secret: "secret".to_owned(), token: None };
    let azure = Identity::AzureKey("a2V5".to_owned());
    for (url, identity) in [("gs://bucket", &aws), ("az://bucket", &aws), ("s3://bucket", &azure)] {
        assert!(refusal(url, identity, "").contains("another cloud provider"), "{url}");
    }
    for login in ["169.254.169.254/", "other:3128/@", "other#@", "other?@", "other\\@", "other."] {
        assert!(refusal("s3://bucket", &aws, login).contains("percent-encoded"), "{login}");
    }
    assert_eq!(refusal("s3://bucket", &aws, "user:pass%2Fword@"), "");
}

/// Opens a site at `http://store.test`, for which a proxy answers with `respond`.
fn scripted(url: &str, respond: impl Fn(&Request, Vec<u8>) -> Response + Send + Sync + 'static) -> (HttpServer, Site) {
    let proxy = HttpServer::start(respond);
    let is_azure = url.starts_with("az");
    let settings = SiteSettings {
        endpoint: Some("http://store.test".to_owned()),
        allow_http: true,
        account: is_azure.then(|| "account".to_owned()),
        proxy: Some(proxy.endpoint()),
        ..SiteSettings::default()
    };
    let aws = Identity::AwsKey { id: "id".into(), secret: "secret".into(), token: None };
    let identity = Some(if is_azure { Identity::AzureKey("a2V5".into()) } else { aws });
    let config = Config { settings, credentials: Credentials { identity, proxy_login: None } };
    (proxy, Site::connect(&url.parse().unwrap(), move || Ok(config.clone())).unwrap())
}

#[tokio::test]
async fn range_with_status_200_counts_if_it_is_the_right_one() {
    let (_proxy, site) = scripted("s3://bucket", |_, _| Response::new(200, "el").with("content-range", "bytes 1-2/5"));
    assert_eq!(site.get_range("a", 1..3).await.unwrap(), "el");
    site.get_range("a", 2..4).await.unwrap_err();
}

#[tokio::test]
async fn store_that_refuses_path_style_requests_gets_virtual_hosted_ones() {
    for (status, code) in [(403, "SecondLevelDomainForbidden"), (400, "InvalidRequest"), (404, "NoSuchBucket")] {
        let (_proxy, site) = scripted("s3://bucket/nas", move |request, _| {
            match request.target.strip_prefix("http://bucket.store.test/") {
                Some("nas/a" | "nas/a?restore=") => Response::new(200, "content"),
                Some(query) if query.starts_with('?') => Response::new(200, "<ListBucketResult></ListBucketResult>"),
                _ => Response::error(status, code),
            }
        });
        let (first, second) = tokio::join!(site.get("a"), site.get("a"));
        assert_eq!([first.unwrap(), second.unwrap()], ["content"; 2]);
        site.thaw("a", ThawTier::Bulk).await.unwrap();
    }
    // This store ignores the host, and would take the prefix for a bucket.
    let (_proxy, site) = scripted("s3://bucket/nas", |request, _| match request.target.contains("/bucket/") {
        true => Response::error(404, "NoSuchBucket"),
        false => Response::new(200, "<ListAllMyBucketsResult/>"),
    });
    assert!(site.get("a").await.unwrap_err().to_string().contains("create the bucket"));
}

#[tokio::test]
async fn listings_show_offline_classes() {
    let s3 = ["DEEP_ARCHIVE", "GLACIER", "GLACIER_IR"].map(|class| {
        format!(
            "<Contents><Key>{class}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>\
             <StorageClass>{class}</StorageClass></Contents>"
        )
    });
    let azure = [("a", "Archive"), ("b", "Archive"), ("c", "Cold")].map(|(name, tier)| {
        format!(
            "<Blob><Name>{name}</Name><Properties><Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified>\
             <Content-Length>1</Content-Length><Content-Type>a/b</Content-Type><AccessTier>{tier}</AccessTier></Properties></Blob>"
        )
    });
    for (url, xml) in [
        ("s3://bucket", format!("<ListBucketResult><Name>bucket</Name>{}</ListBucketResult>", s3.concat())),
        ("az://bucket", format!("<EnumerationResults><Blobs>{}</Blobs></EnumerationResults>", azure.concat())),
    ] {
        let (_proxy, site) = scripted(url, move |_, _| Response::new(200, xml.clone()));
        let listed = site.list("", None, 9).await.unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|object| object.archived)), [true, true, false], "{listed:?}");
    }
}

#[tokio::test]
async fn thaw_that_is_under_way_is_no_error() {
    let s3 = ["POST http://store.test/bucket/a?restore=", "<Days>7</Days><GlacierJobParameters><Tier>Bulk</Tier>"];
    let azure = ["PUT http://store.test/bucket/a?comp=tier", "Hot"];
    for (url, code, parts) in
        [("s3://bucket", "RestoreAlreadyInProgress", s3), ("az://bucket", "BlobBeingRehydrated", azure)]
    {
        let (sender, received) = mpsc::sync_channel(8);
        let (_proxy, site) = scripted(url, move |request, body| {
            let Request { method, target, headers } = request;
            sender.send(format!("{method} {target} {headers:?} {}", body.escape_ascii())).unwrap();
            Response::error(409, code)
        });
        site.thaw("a", ThawTier::Bulk).await.unwrap();
        let sent: Vec<_> = received.try_iter().collect();
        assert!(sent.len() == 1 && parts.iter().all(|part| sent[0].contains(part)), "{sent:?}");
    }
}
