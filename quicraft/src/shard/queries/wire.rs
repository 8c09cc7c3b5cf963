//! The messages with which a node queries a shard's leader (PROTOCOL.md, M17).

use bytes::{Buf as _, BufMut as _, Bytes};

/// The reason that makes a refusal a [`Response::TooManyWaiters`]. This text is part of the protocol.
const TOO_MANY_WAITERS: &str = "too many callers are waiting for the shard";

/// Takes the place of the release in the requests for waiting queries.
const EXTENDED: u64 = u64::MAX;

/// The kinds of request that follow [`EXTENDED`].
const WAITING_QUERY: u64 = 0;
const POLL: u64 = 1;

/// The tags with which the responses start.
const OUTPUT: u8 = 0;
const REFUSAL: u8 = 1;
const PENDING: u8 = 2;
const WOKEN: u8 = 3;
const GONE: u8 = 4;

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
    /// The query may not wait, because too many others do. This is sent as a refusal with a fixed reason.
    TooManyWaiters,
    /// The query waits in the subscription that the leader has created with this epoch.
    Pending {
        epoch: u64,
    },
    /// The queries with these ticket numbers have an answer.
    Woken(Vec<u64>),
    /// The leader does not have the subscription.
    Gone,
}

/// Decodes a number from the start of `bytes`, and advances past it.
fn take_number(bytes: &mut Bytes) -> Option<u64> {
    bytes.try_get_u64_le().ok()
}

/// Decodes all of `bytes` as a list of numbers.
fn decode_numbers(bytes: &[u8]) -> Option<Vec<u64>> {
    let (numbers, rest) = bytes.as_chunks();
    if !rest.is_empty() {
        return None;
    }
    Some(numbers.iter().copied().map(u64::from_le_bytes).collect())
}

/// Encodes a message that consists of `tag`, `numbers` and `rest`, each of which may be empty.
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
                ticket: Some(ticket),
                query,
            } => {
                let header = [
                    EXTENDED,
                    WAITING_QUERY,
                    *release,
                    ticket.token,
                    ticket.number,
                ];
                message(&[], &header, query)
            }
            Self::Poll {
                token,
                epoch,
                released,
            } => {
                let header = [EXTENDED, POLL, *token, *epoch];
                message(&[], header.iter().chain(released), &[])
            }
        }
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let release = take_number(&mut bytes)?;
        if release != EXTENDED {
            return Some(Self::Query {
                release,
                ticket: None,
                query: bytes,
            });
        }

        match take_number(&mut bytes)? {
            WAITING_QUERY => {
                let release = take_number(&mut bytes)?;
                let token = take_number(&mut bytes)?;
                let number = take_number(&mut bytes)?;
                Some(Self::Query {
                    release,
                    ticket: Some(Ticket { token, number }),
                    query: bytes,
                })
            }
            POLL => {
                let token = take_number(&mut bytes)?;
                let epoch = take_number(&mut bytes)?;
                let released = decode_numbers(&bytes)?;
                Some(Self::Poll {
                    token,
                    epoch,
                    released,
                })
            }
            _ => None,
        }
    }
}

impl Response {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Output(output) => message(&[OUTPUT], [], output),
            Self::Refusal(reason) => message(&[REFUSAL], [], reason.as_bytes()),
            Self::TooManyWaiters => message(&[REFUSAL], [], TOO_MANY_WAITERS.as_bytes()),
            Self::Pending { epoch } => message(&[PENDING], [epoch], &[]),
            Self::Woken(tickets) => message(&[WOKEN], tickets, &[]),
            Self::Gone => message(&[GONE], [], &[]),
        }
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        Some(match bytes.try_get_u8().ok()? {
            OUTPUT => Self::Output(bytes),
            REFUSAL if bytes == TOO_MANY_WAITERS => Self::TooManyWaiters,
            REFUSAL => Self::Refusal(String::from_utf8_lossy(&bytes).into()),
            PENDING => Self::Pending {
                epoch: take_number(&mut bytes)?,
            },
            WOKEN => Self::Woken(decode_numbers(&bytes)?),
            GONE => Self::Gone,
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
            let bytes = request.encode();
            let header: Vec<u8> = header
                .iter()
                .flat_map(|number: &u64| number.to_le_bytes())
                .collect();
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

    #[test]
    fn too_many_waiters_is_sent_as_the_refusal_that_earlier_releases_expect() {
        let bytes = &b"\x01too many callers are waiting for the shard"[..];
        assert_eq!(Response::TooManyWaiters.encode(), bytes);
        assert_eq!(
            Response::decode(bytes.into()),
            Some(Response::TooManyWaiters)
        );
    }
}
