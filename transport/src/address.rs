//! Peer addresses in `host:port` form, and their resolution to socket addresses.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use futures_util::future::BoxFuture;

/// Nodes pass addresses on to each other, and an interface has a meaning only on its own machine.
const LINK_LOCAL: &str = "a link-local address needs an interface, which other machines cannot \
    share, so give the node another address, for example in fd00::/8";

/// The address of a peer: `host:port`, `1.2.3.4:port` or `[v6]:port`.
///
/// The address is stored as written and resolved again for every dial, so DNS changes take effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerAddress {
    host: String,
    port: u16,
}

/// The error returned when a string is not a valid peer address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid peer address: {reason}; write host:port or [v6]:port")]
#[non_exhaustive]
pub struct InvalidAddress {
    /// The string that failed to parse.
    pub text: String,
    /// The reason the string is invalid.
    pub reason: &'static str,
}

impl PeerAddress {
    /// Returns the host name, or the IP address without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the UDP port, which is never 0.
    pub const fn port(&self) -> u16 {
        self.port
    }
}

impl FromStr for PeerAddress {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let invalid = |reason| InvalidAddress {
            text: text.to_owned(),
            reason,
        };
        if text.is_empty() {
            return Err(invalid("it is empty"));
        }
        if text.contains("://") {
            return Err(invalid(
                "it is a URL, but only the host and the port are needed",
            ));
        }
        if text.contains([',', '=']) {
            return Err(invalid(
                "it is a list, but each member and address must be given separately",
            ));
        }
        if text.contains('%') {
            return Err(invalid(LINK_LOCAL));
        }

        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (host, port) = rest
                    .split_once("]:")
                    .ok_or_else(|| invalid("there is no `]:` after the host"))?;
                host.parse::<Ipv6Addr>()
                    .map_err(|_| invalid("the brackets do not contain an IPv6 address"))?;
                (host, port)
            }
            None => {
                let (host, port) = text
                    .rsplit_once(':')
                    .ok_or_else(|| invalid("there is no port"))?;
                if host.contains(':') {
                    return Err(invalid("an IPv6 address needs brackets"));
                }
                check_name(host).map_err(invalid)?;
                (host, port)
            }
        };

        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid("the port is not a number"));
        }
        match port.parse() {
            Ok(0) => Err(invalid("the port is 0")),
            Ok(port) => Ok(Self {
                host: host.to_owned(),
                port,
            }),
            Err(_) => Err(invalid("the port is not a number from 1 to 65535")),
        }
    }
}

fn check_name(host: &str) -> Result<(), &'static str> {
    if host.is_empty() {
        return Err("the host is empty");
    }
    if host.len() > 253 {
        return Err("the host is longer than 253 bytes");
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if !host.bytes().all(is_allowed) {
        return Err("the host name contains an invalid character");
    }
    Ok(())
}

impl From<SocketAddr> for PeerAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Resolves a [`PeerAddress`] to its current socket addresses.
pub trait Resolver: Send + Sync + 'static {
    /// Returns all socket addresses for `address`, most preferred first. A dial alternates between
    /// address families, starting with IPv6, and tries at most
    /// `DIAL_TARGETS_MAX` addresses.
    ///
    /// The transport calls this for every dial, from a separate task. If the lookup takes longer than
    /// `RESOLVE_LIMIT`, later dials wait for it instead of starting another.
    fn resolve(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;
}

/// A [`Resolver`] that uses the operating system's name resolution. It refuses link-local IPv6
/// addresses that have no interface, because no response from such an address would be recognized.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub(crate) struct SystemResolver;

impl Resolver for SystemResolver {
    fn resolve(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            if let Ok(ip) = address.host.parse::<IpAddr>() {
                return dialable(vec![SocketAddr::new(ip, address.port)]);
            }
            let found = tokio::net::lookup_host((address.host.as_str(), address.port)).await?;
            dialable(found.collect())
        })
    }
}

/// Removes the link-local addresses that have no interface, and fails if there are no others.
fn dialable(mut found: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    let lacks_interface = |address: &SocketAddr| match address {
        SocketAddr::V6(address) => address.ip().is_unicast_link_local() && address.scope_id() == 0,
        SocketAddr::V4(_) => false,
    };
    if !found.is_empty() && found.iter().all(lacks_interface) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, LINK_LOCAL));
    }
    found.retain(|address| !lacks_interface(address));
    Ok(found)
}

/// Returns the same value for an IPv4 address and for its mapped form on a dual-stack socket.
pub const fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns at most `limit` of the resolved addresses, in the order in which to dial them. IPv6 and
/// IPv4 addresses alternate (RFC 8305, section 4), and the order within each family is preserved.
/// Addresses that the local socket cannot reach are omitted.
pub(crate) fn dial_order(
    found: &[SocketAddr],
    socket_is_v6: bool,
    limit: usize,
) -> Vec<SocketAddr> {
    let (mut v6, v4): (Vec<&SocketAddr>, Vec<&SocketAddr>) =
        found.iter().partition(|address| address.is_ipv6());
    if !socket_is_v6 {
        v6.clear();
    }

    let mut order = Vec::new();
    for index in 0..v6.len().max(v4.len()) {
        for family in [&v6, &v4] {
            if let Some(&address) = family.get(index)
                && !order.contains(address)
                && order.len() < limit
            {
                order.push(*address);
            }
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_through_strings() {
        for text in [
            "a:1",
            "node-1.prod.example:65535",
            "10.0.0.1:80",
            "[::1]:443",
            "[fe80::1]:1",
        ] {
            assert_eq!(text.parse::<PeerAddress>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_addresses_report_the_reason() {
        for (text, reason) in [
            ("", "it is empty"),
            ("host", "there is no port"),
            (":80", "the host is empty"),
            ("host:0", "the port is 0"),
            ("host:65536", "the port is not a number from 1 to 65535"),
            ("host:", "the port is not a number from 1 to 65535"),
            ("host:+80", "the port is not a number"),
            ("::1:80", "an IPv6 address needs brackets"),
            ("[::1]80", "there is no `]:` after the host"),
            ("[host]:80", "the brackets do not contain an IPv6 address"),
            ("[fe80::1%eth0]:80", LINK_LOCAL),
            (
                "a:1,2=b:2",
                "it is a list, but each member and address must be given separately",
            ),
            ("ho st:80", "the host name contains an invalid character"),
            (
                "http://host:80",
                "it is a URL, but only the host and the port are needed",
            ),
        ] {
            assert_eq!(
                text.parse::<PeerAddress>().unwrap_err().reason,
                reason,
                "{text}"
            );
        }
    }

    #[test]
    fn families_alternate_and_a_v4_socket_dials_v4_only() {
        let of = |text: &str| text.parse::<SocketAddr>().unwrap();
        let found = [
            of("1.1.1.1:1"),
            of("2.2.2.2:1"),
            of("[::1]:1"),
            of("[::2]:1"),
            of("[::3]:1"),
        ];
        let both = dial_order(&found, true, 10);
        let wanted = ["[::1]:1", "1.1.1.1:1", "[::2]:1", "2.2.2.2:1", "[::3]:1"].map(of);
        assert_eq!(both, wanted);
        assert_eq!(
            dial_order(&found, false, 10),
            [of("1.1.1.1:1"), of("2.2.2.2:1")]
        );
        assert_eq!(dial_order(&found, true, 2).len(), 2);
        assert!(dial_order(&found[2..], false, 10).is_empty());
    }

    #[test]
    fn link_local_address_is_dialled_only_with_an_interface() {
        let [bare, scoped, routable] = ["[fe80::1]:1", "[fe80::1%2]:1", "[fd00::1]:1"]
            .map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(dialable(vec![bare]).unwrap_err().to_string(), LINK_LOCAL);
        let kept = dialable(vec![bare, scoped, routable]).unwrap();
        assert_eq!(kept, [scoped, routable]);
    }
}
