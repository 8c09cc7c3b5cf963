//! Syntax checks for `host:port` and `[v6]:port` addresses. Names are not resolved here.

use std::net::Ipv6Addr;
use std::num::NonZeroU16;

/// The reason why an address is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The address has no colon before a port.
    #[error("it has no port")]
    NoPort,
    /// The port is not a number from 1 to 65535.
    #[error("its port is not a number from 1 to 65535")]
    Port,
    /// The address has no host before the colon.
    #[error("it has no host")]
    NoHost,
    /// The host name contains a colon, a space or another invalid character.
    #[error("its host is neither a name nor an IP address (put an IPv6 address in brackets)")]
    Host,
}

/// Checks that `text` is a host name, an IPv4 address or a bracketed IPv6 address, followed by a
/// colon and a port.
///
/// # Errors
///
/// Returns an [`AddressError`], whose message is meant to follow "the address is malformed:".
pub fn check_address(text: &str) -> Result<(), AddressError> {
    let (host, port) = text.rsplit_once(':').ok_or(AddressError::NoPort)?;
    // Parsing alone would accept a leading `+`.
    let is_digits = port.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits || port.parse::<NonZeroU16>().is_err() {
        return Err(AddressError::Port);
    }
    if host.is_empty() {
        return Err(AddressError::NoHost);
    }
    let v6 = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let is_valid = match v6 {
        Some(v6) => v6.parse::<Ipv6Addr>().is_ok(),
        None => host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)),
    };
    if is_valid {
        Ok(())
    } else {
        Err(AddressError::Host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_are_accepted_and_malformed_ones_rejected() {
        for good in [
            "localhost:1",
            "10.0.0.1:65535",
            "[::1]:7000",
            "kv-1.example.org:7000",
        ] {
            assert_eq!(check_address(good), Ok(()), "{good}");
        }
        for (bad, error) in [
            ("", AddressError::NoPort),
            ("localhost", AddressError::NoPort),
            ("localhost:", AddressError::Port),
            ("localhost:0", AddressError::Port),
            ("localhost:65536", AddressError::Port),
            ("localhost:+1", AddressError::Port),
            (":7000", AddressError::NoHost),
            ("::1:7000", AddressError::Host),
            ("[::1:7000", AddressError::Host),
            ("[nonsense]:7000", AddressError::Host),
            ("a b:7000", AddressError::Host),
            ("http://a:7000", AddressError::Host),
        ] {
            assert_eq!(check_address(bad), Err(error), "{bad}");
        }
    }
}
