//! The deadline of a client request.

use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use tokio::time::Instant;

use crate::Refusal;

/// The header that sets the request's timeout, in milliseconds.
pub(crate) const HEADER: &str = "x-deadline-ms";

/// The longest timeout that a client may request. A client is unlikely to still be waiting after
/// that time.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// Returns the deadline of a request. The timeout is taken from the `x-deadline-ms` header, or from
/// `default` if the header is absent.
///
/// # Errors
///
/// Returns a 400 response unless the header is a number from 1 to 600,000.
pub fn deadline_of(headers: &HeaderMap, default: Duration) -> Result<Instant, Refusal> {
    let wait = wait_of(headers, default)
        .map_err(|error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    Ok(Instant::now() + wait)
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{HEADER} must be a number from 1 to {}", TIMEOUT_MAX.as_millis())]
struct InvalidTimeout;

fn wait_of(headers: &HeaderMap, default: Duration) -> Result<Duration, InvalidTimeout> {
    let Some(value) = headers.get(HEADER) else {
        return Ok(default);
    };
    let text = value.to_str().map_err(|_| InvalidTimeout)?;
    let wait = Duration::from_millis(text.parse().map_err(|_| InvalidTimeout)?);
    if wait.is_zero() || wait > TIMEOUT_MAX {
        return Err(InvalidTimeout);
    }
    Ok(wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_overrides_the_default_timeout_within_limits() {
        let default = Duration::from_secs(5);
        let of = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(HEADER, value.parse().unwrap());
            wait_of(&headers, default).ok()
        };
        assert_eq!(wait_of(&HeaderMap::new(), default), Ok(default));
        assert_eq!(of("1"), Some(Duration::from_millis(1)));
        assert_eq!(of("600000"), Some(Duration::from_secs(600)));
        for wrong in ["0", "600001", "-1", "soon", ""] {
            assert_eq!(of(wrong), None, "{wrong:?}");
        }
    }
}
