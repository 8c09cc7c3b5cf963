//! Protects the HTTP API against cross-site requests and DNS rebinding.
//!
//! A port has no authentication, and a web page can make the browser send requests to any address
//! that the user can reach. All cross-origin requests are therefore refused.
//!
//! With DNS rebinding, an attacker's page appears to the browser to have the same origin as the
//! API. The admin routes are therefore served only if the `Host` header is one of this node's own
//! names.

use std::net::IpAddr;

use axum::http::header::{HOST, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, Uri};

use crate::Refusal;

/// Checks that a request does not come from a page of another origin. `own` is the node's host name.
/// A request without an `Origin` header is accepted, because browsers omit the header only on
/// same-origin reads.
///
/// # Errors
///
/// Returns a 403 response.
pub fn check_page(headers: &HeaderMap, own: &str) -> Result<(), Refusal> {
    match foreign_page(headers, own) {
        Some(error) => Err(Refusal::new(StatusCode::FORBIDDEN, error)),
        None => Ok(()),
    }
}

/// Checks that the `Host` header of a request is the node's host name `own`, an IP address or
/// `localhost`.
///
/// # Errors
///
/// Returns a 421 response.
pub fn check_name(headers: &HeaderMap, own: &str) -> Result<(), Refusal> {
    match foreign_name(headers, own) {
        Some(error) => Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, error)),
        None => Ok(()),
    }
}

/// Returns the message for a request that comes from a page of another origin.
fn foreign_page(headers: &HeaderMap, own: &str) -> Option<String> {
    let origin = headers.get(ORIGIN)?;
    let origin = String::from_utf8_lossy(origin.as_bytes());
    if let Ok(uri) = origin.parse::<Uri>()
        && let Some(authority) = uri.authority()
        && is_name(authority, own)
        && host(headers).as_ref() == Some(authority)
    {
        return None;
    }
    Some(format!(
        "cross-origin requests from {origin} are not allowed"
    ))
}

/// Returns the message for a request whose `Host` header does not name this node.
fn foreign_name(headers: &HeaderMap, own: &str) -> Option<String> {
    // A client that sends no `Host` header is not a browser.
    let asked = headers.get(HOST)?;
    if host(headers).is_some_and(|host| is_name(&host, own)) {
        return None;
    }
    let asked = String::from_utf8_lossy(asked.as_bytes());
    Some(format!(
        "{asked} is not a name of this node; use {own}, localhost or an IP address (see \
         docs/tools.md)"
    ))
}

fn host(headers: &HeaderMap) -> Option<Authority> {
    headers.get(HOST)?.to_str().ok()?.parse().ok()
}

/// Returns whether `asked`, the value of a request's `Host` header, names this node. `own` is the
/// node's host name, with or without a port. IP addresses and `localhost` are always accepted, because DNS
/// rebinding cannot affect them.
fn is_name(asked: &Authority, own: &str) -> bool {
    let name = asked.host();
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let own = own.parse::<Authority>().ok();
    address.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || own.is_some_and(|own| name.eq_ignore_ascii_case(own.host()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "kv-1.example:8001";

    fn headers(host: &str, origin: Option<&str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, host.parse().unwrap());
        if let Some(origin) = origin {
            headers.insert(ORIGIN, origin.parse().unwrap());
        }
        headers
    }

    #[test]
    fn cross_origin_requests_are_refused() {
        let refused = |host, origin| foreign_page(&headers(host, origin), OWN).is_some();
        for (host, origin) in [
            ("127.0.0.1:8001", None),
            ("127.0.0.1:8001", Some("http://127.0.0.1:8001")),
            ("[::1]:8001", Some("http://[::1]:8001")),
            ("localhost:8001", Some("http://localhost:8001")),
            ("KV-1.example:8001", Some("http://kv-1.example:8001")),
            ("kv-1.example", Some("https://kv-1.example")),
        ] {
            assert!(!refused(host, origin), "{host} {origin:?}");
        }
        for (host, origin) in [
            ("127.0.0.1:8001", "http://127.0.0.1:8002"),
            ("127.0.0.1:8001", "http://localhost:8001"),
            ("127.0.0.1:8001", "http://elsewhere.example"),
            ("127.0.0.1:8001", "null"),
            ("127.0.0.1:8001", ""),
            // DNS rebinding: a foreign name that resolves to this node.
            ("elsewhere.example:8001", "http://elsewhere.example:8001"),
        ] {
            assert!(refused(host, Some(origin)), "{host} {origin}");
        }
    }

    #[test]
    fn unknown_host_names_are_refused() {
        let refused = |host| foreign_name(&headers(host, None), OWN);
        for host in ["127.0.0.1", "[::1]:80", "localhost:1", "kv-1.example:9"] {
            assert_eq!(refused(host), None);
        }
        assert_eq!(foreign_name(&HeaderMap::new(), OWN), None);
        for host in ["elsewhere.example:8001", "localhost.example", ""] {
            let error = refused(host).unwrap();
            assert!(error.contains(OWN), "{error}");
            assert!(error.contains("localhost or an IP address"), "{error}");
        }
    }
}
