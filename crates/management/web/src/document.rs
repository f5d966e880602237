//! The HTML skeleton and the static files that all pages share.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::{MethodRouter, get};
use maud::{DOCTYPE, Markup, html};

/// The path of the base stylesheet.
pub const STYLESHEET_PATH: &str = "/assets/style.css";
const ICON_PATH: &str = "/assets/icon.svg";

/// Returns the routes of the stylesheet and the icon that a [`document()`] refers to.
pub fn stylesheet<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        .route(STYLESHEET_PATH, asset("text/css; charset=utf-8", include_str!("../assets/style.css")))
        .route(ICON_PATH, asset("image/svg+xml", include_str!("../assets/icon.svg")))
}

/// Returns a handler that serves a file which is embedded in the program.
pub fn asset<S: Clone + Send + Sync + 'static>(content_type: &'static str, content: &'static str) -> MethodRouter<S> {
    get(move || std::future::ready(([(CONTENT_TYPE, content_type)], content)))
}

/// Returns a complete page. `head` holds further elements of its head.
pub fn document(title: &str, head: Markup, body: Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                link rel="icon" href=(ICON_PATH);
                link rel="stylesheet" href=(STYLESHEET_PATH);
                (head)
            }
            body { (body) }
        }
    }
}

/// Returns a `text/html` response.
pub fn html(markup: Markup) -> Response {
    Html(markup.into_string()).into_response()
}
