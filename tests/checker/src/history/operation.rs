//! A single client operation, as plain data.

/// A register's value. Each write to a key should use a new one.
pub type Value = u64;

/// Identifies a register. All registers are independent, both across and within groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The group that stores the register.
    pub group: u64,
    /// The register's number within the group.
    pub number: u64,
}

/// A client's request to a register. A register that was never written holds `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Reads the value.
    Read,
    /// Sets the value.
    Write(Value),
    /// Sets the value to `new` if it is currently `expected`.
    Swap {
        /// The expected value.
        expected: Option<Value>,
        /// The new value.
        new: Value,
    },
}

/// The result of an operation, as known to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// A read returned this value.
    Read(Option<Value>),
    /// A write succeeded.
    Written,
    /// A swap succeeded.
    Swapped,
    /// A swap changed nothing because the register held this value.
    Kept(Option<Value>),
    /// A swap changed nothing because the register held another value, which was not reported.
    KeptUnseen,
    /// The operation definitely had no effect and never will.
    NotDone,
    /// The operation may take effect at any time after it started, or never.
    Unknown,
}

/// One operation of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client that sent the request.
    pub client: u64,
    /// The node that received the request. It is only used to print timelines.
    pub node: u64,
    /// The register.
    pub key: Key,
    /// The request.
    pub action: Action,
    /// The logical time at which the operation started.
    pub begun: u64,
    /// The logical time at which the client got a response or gave up. An end and a start at the
    /// same time count as overlapping, which cannot cause a false positive.
    pub ended: u64,
    /// The result as known to the client.
    pub outcome: Outcome,
}
