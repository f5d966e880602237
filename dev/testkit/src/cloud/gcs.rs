//! The part of Google Cloud Storage's XML API that Holdfast uses, in memory and without authentication.
//! The available emulators implement only the JSON API.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use url::form_urlencoded;

use super::{BUCKET, HttpServer, Request, Response};

type Objects = BTreeMap<String, Vec<u8>>;

/// Stores may return short pages; these make clients follow continuation tokens.
const PAGE_MAX: usize = 4;

pub fn start() -> HttpServer {
    let objects = Mutex::default();
    HttpServer::start(move |request, body| {
        let response = respond(&mut objects.lock(), request, body);
        response.with("etag", "\"1\"").with("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")
    })
}

fn respond(objects: &mut Objects, request: &Request, body: Vec<u8>) -> Response {
    let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
    let (path, _) = form_urlencoded::parse(path.trim_start_matches('/').as_bytes()).next().unwrap_or_default();
    let (BUCKET, key) = path.split_once('/').unwrap_or((&path, "")) else {
        return Response::error(404, "NoSuchBucket");
    };
    match (request.method.as_str(), objects.get(key)) {
        ("GET", _) if key.is_empty() => list(objects, query),
        ("PUT", Some(_)) if request.header("x-goog-if-generation-match") == "0" => {
            Response::error(412, "PreconditionFailed")
        }
        ("PUT", _) => {
            objects.insert(key.to_owned(), body);
            Response::new(200, "")
        }
        (_, None) => Response::error(404, "NoSuchKey"),
        ("DELETE", _) => {
            objects.remove(key);
            Response::new(204, "")
        }
        (_, Some(object)) => match request.header("range").strip_prefix("bytes=") {
            Some(range) => read_range(object, range).unwrap_or_else(|| Response::error(416, "InvalidRange")),
            None => Response::new(200, object.clone()),
        },
    }
}

fn read_range(object: &[u8], range: &str) -> Option<Response> {
    let (first, last) = range.split_once('-')?;
    let first = first.parse().ok()?;
    let last = object.len().checked_sub(1)?.min(last.parse().ok()?);
    let bytes = object.get(first..=last).filter(|bytes| !bytes.is_empty())?;
    Some(Response::new(206, bytes).with("content-range", &format!("bytes {first}-{last}/{}", object.len())))
}

fn list(objects: &Objects, query: &str) -> Response {
    let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
    let parameter = |name| query.get(name).map_or("", |value| &**value);
    let rest = objects.iter().enumerate().skip(parameter("continuation-token").parse().unwrap_or(0));
    let mut rest =
        rest.filter(|(_, (key, _))| key.starts_with(parameter("prefix")) && key.as_str() > parameter("start-after"));
    let mut xml = String::from("<ListBucketResult>");
    for (_, (key, object)) in rest.by_ref().take(PAGE_MAX.min(parameter("max-keys").parse().unwrap_or(PAGE_MAX))) {
        let key = key.replace('&', "&amp;").replace('<', "&lt;");
        let size = object.len();
        xml += &format!("<Contents><Key>{key}</Key><Size>{size}</Size>");
        xml += "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
    }
    xml.extend(rest.next().map(|(index, _)| format!("<NextContinuationToken>{index}</NextContinuationToken>")));
    Response::new(200, xml + "</ListBucketResult>")
}
