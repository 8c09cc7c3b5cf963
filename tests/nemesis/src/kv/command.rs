//! Register commands that use the serde attributes common in real applications.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use quicraft_manager::CommandId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A change to a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Sets the register to this value.
    Write(u64),
    /// Sets the register if its current value is `from`.
    Swap {
        /// The expected value. A register that was never written holds `None`.
        from: Option<u64>,
        /// The new value.
        to: u64,
    },
}

/// A client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// The operation number, which is unique within a run.
    pub operation: u64,
    /// The register to change.
    pub register: u64,
    /// The change to make.
    pub change: Change,
}

/// The way that a request is represented as a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// All fields are present and in order, so any codec can encode it.
    Plain,
    /// Some fields are omitted. A positional decoder reads a different command, possibly without
    /// noticing.
    Sparse,
    /// Uses all the other serde features that need field names.
    Full,
    /// Has an untagged value that MessagePack decodes as another variant, but JSON does not.
    Ambiguous,
    /// Has an untagged value that no encoding preserves, so the command must be refused.
    Lossy,
    /// Has a response that cannot be encoded.
    Unanswerable,
    /// Uses a command that release 1 cannot decode. Release 1 uses [`Encoding::Plain`] instead.
    Newer,
}

/// A command. `O` is the type that an application release uses for [`Encoding::Full`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum KvCommand<O: Full> {
    /// A command in [`Encoding::Plain`].
    Plain(Request),
    /// A command in [`Encoding::Sparse`].
    Sparse(Transfer),
    /// A command in [`Encoding::Full`].
    Full(Box<O>),
    /// A command in [`Encoding::Ambiguous`] or [`Encoding::Lossy`].
    Untagged(Request, Cell),
    /// A command in [`Encoding::Unanswerable`].
    Unanswerable(Request),
    /// A command of a client session.
    Session(InSession),
    /// A command in [`Encoding::Newer`].
    Newer(O::Newer),
}

/// A value whose variants can be mistaken for each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Cell {
    /// A string.
    Text(String),
    /// Bytes. MessagePack decodes them as `Text` if they are valid UTF-8.
    Blob(Bytes),
    /// A small number.
    Small(u8),
    /// A number. Every encoding decodes it as `Small` if it fits.
    Large(u64),
}

/// A command that is applied at most once. The internal tag makes serde buffer the ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum InSession {
    /// Changes a register.
    Change {
        /// The ID that the session assigned.
        id: CommandId,
        /// The request.
        request: Request,
    },
}

/// Stands in for a command that a release does not have. Decoding it always fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unknown {}

impl From<Unknown> for Request {
    fn from(unknown: Unknown) -> Self {
        match unknown {}
    }
}

/// A command with a field that may be omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    request: Request,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memo: Option<u64>,
    moves: Vec<(u64, u64)>,
}

/// An untagged enum, whose variant is determined by the type of its value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Subject {
    Number(u64),
    Name(String),
    Several { names: Vec<String> },
}

/// An internally tagged enum, whose variant is stored as a field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(super) enum TaggedChange {
    WriteValue {
        value: u64,
    },
    SwapValue {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<u64>,
        to: u64,
    },
}

/// Fields that are flattened into the command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Origin {
    address: IpAddr,
    #[serde(rename = "clientPort", alias = "port")]
    port: Option<u16>,
}

/// A flattened map with arbitrary keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Labels {
    #[serde(flatten)]
    all: BTreeMap<String, Value>,
}

/// Defines the full command type of a release. Fields added by a later release are not part of a
/// command's meaning, because nodes on the earlier release cannot see them.
macro_rules! full_command {
    ($(#[$about:meta])* $name:ident { $($(#[$attribute:meta])* $added:ident: $type:ty = $filled:expr,)* } newer: $newer:ty = $make:expr) => {
        $(#[$about])*
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        pub struct $name {
            #[serde(rename = "id")]
            operation: u64,
            register: u64,
            #[serde(flatten)]
            change: TaggedChange,
            #[serde(flatten)]
            origin: Origin,
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            tags: Vec<String>,
            #[serde(default)]
            memo: Option<String>,
            subject: Subject,
            payload: Vec<u8>,
            signature: Bytes,
            details: Value,
            labels: Labels,
            $($(#[$attribute])* $added: $type,)*
        }

        impl Full for $name {
            type Newer = $newer;
            const NEWER: fn(Request) -> Option<$newer> = $make;

            fn new(request: Request) -> Self {
                let Request { operation, register, change } = request;
                Self {
                    operation,
                    register,
                    change: change.into(),
                    origin: origin(operation),
                    tags: (0..operation % 3).map(|tag| tag.to_string()).collect(),
                    memo: (operation.is_multiple_of(2)).then(|| format!("no. {operation}")),
                    subject: subject(operation),
                    payload: vec![7; (operation % 9) as usize],
                    signature: Bytes::from(operation.to_string()),
                    details: details(operation),
                    labels: Labels { all: [(format!("x-{operation}"), details(operation / 3))].into() },
                    $($added: $filled(operation),)*
                }
            }

            fn request(&self) -> Request {
                let change = match self.change {
                    TaggedChange::WriteValue { value } => Change::Write(value),
                    TaggedChange::SwapValue { from, to } => Change::Swap { from, to },
                };
                Request { operation: self.operation, register: self.register, change }
            }

            fn meaning(&self) -> String {
                let Self {
                    operation, register, change, origin, tags, memo, subject, payload, signature, details, labels, ..
                } = self;
                let first = (operation, register, change, origin, tags, memo);
                format!("{first:?} {:?}", (subject, payload, signature, details, labels))
            }
        }
    };
}

/// The interface that the full commands of all releases share.
pub trait Full:
    Debug + Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// The command that release 2 added.
    type Newer: Debug
        + Copy
        + PartialEq
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + Into<Request>;
    /// Creates the command that release 2 added, if this release has it.
    const NEWER: fn(Request) -> Option<Self::Newer>;

    /// Creates a command that uses every field, leaving some of them empty.
    fn new(request: Request) -> Self;
    /// Returns the request in this command.
    fn request(&self) -> Request;
    /// Returns a text form of the fields that all releases know.
    fn meaning(&self) -> String;
}

full_command! {
    /// The full command of release 1.
    Order {}
    newer: Unknown = |_| None
}

full_command! {
    /// The full command of release 2. It has no price yet, because release 1 would refuse one.
    PricedOrder {
        #[serde(default = "no_price")]
        price: Option<i64> = price,
    }
    newer: Request = Some
}

const fn no_price() -> Option<i64> {
    None
}

const fn price(_operation: u64) -> Option<i64> {
    None
}

fn origin(operation: u64) -> Origin {
    let last = (operation % 250) as u8;
    let address = if operation.is_multiple_of(2) {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, last))
    } else {
        IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, u16::from(last)))
    };
    let port = (!operation.is_multiple_of(5)).then_some(4_000);
    Origin { address, port }
}

fn subject(operation: u64) -> Subject {
    match operation % 3 {
        0 => Subject::Number(operation),
        1 => Subject::Name(operation.to_string()),
        _ => Subject::Several {
            names: vec![operation.to_string()],
        },
    }
}

fn details(operation: u64) -> Value {
    match operation % 5 {
        0 => Value::Null,
        1 => json!({ "a": { "b": [1.5, "c", null] }, "n": operation }),
        2 => json!([operation, -1, true]),
        3 => json!(operation),
        _ => json!("text"),
    }
}

impl From<Change> for TaggedChange {
    fn from(change: Change) -> Self {
        match change {
            Change::Write(value) => Self::WriteValue { value },
            Change::Swap { from, to } => Self::SwapValue { from, to },
        }
    }
}

impl<O: Full> KvCommand<O> {
    /// Creates the command for `request`.
    pub fn new(request: Request, encoding: Encoding) -> Self {
        let operation = request.operation;
        match encoding {
            Encoding::Plain => Self::Plain(request),
            Encoding::Sparse => Self::Sparse(Transfer {
                request,
                memo: operation.is_multiple_of(3).then_some(operation),
                moves: vec![(operation, 0)],
            }),
            Encoding::Full => Self::Full(Box::new(O::new(request))),
            Encoding::Ambiguous => Self::Untagged(request, Cell::Blob(Bytes::from("abc"))),
            Encoding::Lossy => Self::Untagged(request, Cell::Large(1)),
            Encoding::Unanswerable => Self::Unanswerable(request),
            Encoding::Newer => O::NEWER(request).map_or(Self::Plain(request), Self::Newer),
        }
    }

    /// Returns the request in this command.
    pub fn request(&self) -> Request {
        match self {
            Self::Plain(request)
            | Self::Sparse(Transfer { request, .. })
            | Self::Untagged(request, _)
            | Self::Unanswerable(request)
            | Self::Session(InSession::Change { request, .. }) => *request,
            Self::Newer(newer) => (*newer).into(),
            Self::Full(full) => full.request(),
        }
    }

    /// Returns the command's ID if a client session proposed it.
    pub const fn id(&self) -> Option<CommandId> {
        match self {
            Self::Session(InSession::Change { id, .. }) => Some(*id),
            _ => None,
        }
    }

    /// Returns a text form of the fields that all application releases know.
    pub fn meaning(&self) -> String {
        match self {
            Self::Plain(_) | Self::Unanswerable(_) | Self::Session(_) | Self::Newer(_) => {
                format!("{:?}", self.request())
            }
            Self::Untagged(request, cell) => format!("{request:?} {cell:?}"),
            Self::Sparse(transfer) => format!("{transfer:?}"),
            Self::Full(full) => full.meaning(),
        }
    }
}

impl<O: Full> fmt::Display for KvCommand<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "operation {}", self.request().operation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts a command through JSON, as when one release reads what the other stored.
    fn reread<A: Full, B: Full>(command: &KvCommand<A>) -> KvCommand<B> {
        let bytes = serde_json::to_vec(command).unwrap();
        serde_json::from_slice(&bytes).unwrap()
    }

    #[test]
    fn release_1_cannot_decode_the_newer_command() {
        let request = Request {
            operation: 1,
            register: 1,
            change: Change::Write(1),
        };
        let newer = KvCommand::<PricedOrder>::new(request, Encoding::Newer);
        assert_eq!(reread::<_, PricedOrder>(&newer), newer);
        let bytes = serde_json::to_vec(&newer).unwrap();
        assert!(serde_json::from_slice::<KvCommand<Order>>(&bytes).is_err());
    }

    #[test]
    fn commands_mean_the_same_in_both_releases() {
        for operation in 0..60 {
            let change = match operation % 3 {
                0 => Change::Write(operation),
                from => Change::Swap {
                    from: (from == 1).then_some(operation),
                    to: 7,
                },
            };
            let request = Request {
                operation,
                register: 1,
                change,
            };
            for encoding in [Encoding::Plain, Encoding::Sparse, Encoding::Full] {
                let one = KvCommand::<Order>::new(request, encoding);
                let two = KvCommand::<PricedOrder>::new(request, encoding);
                assert_eq!((one.request(), two.request()), (request, request));
                assert_eq!(one.meaning(), two.meaning());
                assert_eq!(reread::<_, PricedOrder>(&two), two);
                assert_eq!(reread::<_, Order>(&two), one);
                assert_eq!(reread::<_, PricedOrder>(&one).meaning(), one.meaning());
            }
        }
    }
}
