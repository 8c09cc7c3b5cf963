//! The messages with which a node queries a shard's leader (PROTOCOL.md, M17).

use bytes::{Buf as _, BufMut as _, Bytes};

/// The reason in the refusal of a query that may not wait, because too many others do.
pub(crate) const TOO_MANY_WAITERS: &str = "too many callers are waiting for the shard";

/// Takes the place of the release in the requests that protocol version 7 has added.
const EXTENDED: u64 = u64::MAX;

/// Identifies a waiting query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// The random number that identifies the caller's subscription.
    pub(crate) token: u64,
    pub(crate) number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Query {
        /// The caller's active release.
        release: u64,
        /// The ticket under which the query waits if it has no answer yet.
        ticket: Option<Ticket>,
        query: Bytes,
    },
    /// Waits until some queries of a subscription have an answer.
    Poll {
        token: u64,
        epoch: u64,
        /// The numbers of the tickets that the caller no longer waits for.
        released: Vec<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    Output(Bytes),
    Refusal(String),
    /// The query waits in the subscription that the leader has created with this epoch.
    Pending {
        epoch: u64,
    },
    /// The queries with these ticket numbers have an answer.
    Woken(Vec<u64>),
    /// The leader does not have the subscription.
    Gone,
}

fn numbers(bytes: &[u8]) -> Option<Vec<u64>> {
    let (numbers, rest) = bytes.as_chunks();
    rest.is_empty()
        .then(|| numbers.iter().copied().map(u64::from_le_bytes).collect())
}

fn message<'a>(tag: &[u8], numbers: impl IntoIterator<Item = &'a u64>, rest: &[u8]) -> Bytes {
    let mut bytes = tag.to_vec();
    for &number in numbers {
        bytes.put_u64_le(number);
    }
    bytes.extend_from_slice(rest);
    bytes.into()
}

impl Request {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Query {
                release,
                ticket: None,
                query,
            } => message(&[], [release], query),
            Self::Query {
                release,
                ticket: Some(it),
                query,
            } => message(&[], &[EXTENDED, 0, *release, it.token, it.number], query),
            Self::Poll {
                token,
                epoch,
                released,
            } => message(
                &[],
                [EXTENDED, 1, *token, *epoch].iter().chain(released),
                &[],
            ),
        }
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut next = || bytes.try_get_u64_le().ok();
        let (release, ticket) = match next()? {
            EXTENDED => match (next()?, next()?, next()?) {
                (0, release, token) => (
                    release,
                    Some(Ticket {
                        token,
                        number: next()?,
                    }),
                ),
                (1, token, epoch) => {
                    return Some(Self::Poll {
                        token,
                        epoch,
                        released: numbers(&bytes)?,
                    });
                }
                _ => return None,
            },
            release => (release, None),
        };
        Some(Self::Query {
            release,
            ticket,
            query: bytes,
        })
    }
}

impl Response {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Output(output) => message(&[0], [], output),
            Self::Refusal(reason) => message(&[1], [], reason.as_bytes()),
            Self::Pending { epoch } => message(&[2], [epoch], &[]),
            Self::Woken(tickets) => message(&[3], tickets, &[]),
            Self::Gone => message(&[4], [], &[]),
        }
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        Some(match bytes.try_get_u8().ok()? {
            0 => Self::Output(bytes),
            1 => Self::Refusal(String::from_utf8_lossy(&bytes).into()),
            2 => Self::Pending {
                epoch: bytes.try_get_u64_le().ok()?,
            },
            3 => Self::Woken(numbers(&bytes)?),
            4 => Self::Gone,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Protocol rule M17: requests have a fixed encoding, and a truncated header is refused.
    #[test]
    fn requests_have_golden_bytes() {
        let query = |ticket| Request::Query {
            release: 7,
            ticket,
            query: "q".into(),
        };
        let (token, epoch, number) = (8, 9, 10);
        let poll = Request::Poll {
            token,
            epoch,
            released: vec![number],
        };
        for (request, header, rest) in [
            (query(None), &[7][..], &b"q"[..]),
            (
                query(Some(Ticket { token, number })),
                &[u64::MAX, 0, 7, 8, 10],
                b"q",
            ),
            (poll, &[u64::MAX, 1, 8, 9], b"\n\0\0\0\0\0\0\0"),
        ] {
            let (bytes, header) = (
                request.encode(),
                Vec::from_iter(header.iter().flat_map(|it: &u64| it.to_le_bytes())),
            );
            assert_eq!(bytes, [&header, rest].concat());
            assert!((0..header.len()).all(|end| Request::decode(bytes.slice(..end)).is_none()));
            assert_eq!(Request::decode(bytes), Some(request));
        }
    }

    #[test]
    fn responses_have_golden_bytes() {
        for (response, bytes) in [
            (Response::Output("a".into()), &b"\0a"[..]),
            (Response::Refusal("a".into()), b"\x01a"),
            (Response::Pending { epoch: 5 }, b"\x02\x05\0\0\0\0\0\0\0"),
            (Response::Woken(vec![5]), b"\x03\x05\0\0\0\0\0\0\0"),
            (Response::Gone, b"\x04"),
        ] {
            assert_eq!(response.encode(), bytes);
            assert_eq!(Response::decode(bytes.into()), Some(response));
        }
        for invalid in [&b""[..], b"\x02\x05", b"\x03\x05", b"\x05"] {
            assert_eq!(Response::decode(invalid.into()), None);
        }
    }
}
