//! Refuses the requests that another site's page makes a browser send.
//!
//! Such a page cannot read the response, but the browser adds the user's login, and a GET loads its
//! key from the database. Links to the console work, because its page and its files have no data.

use axum::extract::Request;
use axum::http::uri::Uri;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

/// Browsers send this header only to `https` addresses and to the loopback interface.
const SITE: &str = "sec-fetch-site";

/// Another site's page can add this header only after a CORS preflight, which this process refuses.
const OWN_PAGE: &str = "x-requested-with";

const REFUSAL: &str = "a page of another site may have sent this request: use the console, or a program such as curl. \
                       A script on a page of this address must send the header X-Requested-With\n";

pub(super) async fn refuse(request: Request, next: Next) -> Response {
    if may_be_cross_site(request.headers()) {
        return (StatusCode::FORBIDDEN, REFUSAL).into_response();
    }
    next.run(request).await
}

fn may_be_cross_site(headers: &HeaderMap) -> bool {
    // `none` stands for an address that the user has entered.
    if let Some(site) = headers.get(SITE) {
        return site != "same-origin" && site != "none";
    }
    match headers.get(header::ORIGIN).or(headers.get(header::REFERER)) {
        Some(page) => !is_own_page(page.as_bytes(), headers),
        // A page can suppress the referrer of an image or a frame.
        None => is_browser(headers) && !headers.contains_key(OWN_PAGE),
    }
}

fn is_own_page(page: &[u8], headers: &HeaderMap) -> bool {
    let (Ok(page), Some(host)) = (Uri::try_from(page), headers.get(header::HOST)) else { return false };
    page.scheme().and(page.authority()).is_some_and(|own| own.as_str().as_bytes().eq_ignore_ascii_case(host.as_bytes()))
}

/// A page can remove neither header. PowerShell sends only the first, and Node.js only the second.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        && headers.contains_key(header::ACCEPT_LANGUAGE)
}
