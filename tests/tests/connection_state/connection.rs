//! A model of one QUIC connection: its two ends and the messages in flight.

use quicraft_transport::close::CloseCode;

/// The index of the dialer's end.
pub(crate) const DIALER: usize = 0;
/// The index of the acceptor's end.
pub(crate) const ACCEPTOR: usize = 1;

/// The state of one end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// The dialer has sent its `Hello`, or the acceptor has not received it yet.
    Waiting,
    /// This end is probing its existing connections (one bit per slot) before deciding on the new
    /// one.
    Probing { incumbents: u16 },
    /// The acceptor has sent its `Welcome`.
    Welcomed,
    /// The connection is adopted and accepts calls.
    Adopted,
    /// The connection accepts no new calls.
    Draining { rested: bool },
    /// This end is closed.
    Closed,
}

impl Stage {
    pub(crate) fn is_adopted(self) -> bool {
        matches!(self, Self::Adopted | Self::Draining { .. })
    }
}

/// A message on the first stream. These arrive in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Control {
    Hello,
    Welcome,
    Confirm,
    Done,
    GoingAway,
}

/// A message on its own stream. These may arrive in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Data {
    Call(usize),
    Answer(usize),
}

/// The messages in flight from one end to the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Wire {
    pub(crate) control: Vec<Control>,
    pub(crate) data: Vec<Data>,
    /// A close may overtake all other messages.
    pub(crate) close: Option<CloseCode>,
}

impl Wire {
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// A connection. The per-end arrays are indexed by [`DIALER`] and [`ACCEPTOR`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Connection {
    /// The process index of each end.
    pub(crate) places: [usize; 2],
    /// The boot ID of each end, or 0 for an acceptor that has received nothing yet.
    pub(crate) boots: [u8; 2],
    /// The epoch of each end.
    pub(crate) epochs: [u8; 2],
    pub(crate) generation: u64,
    pub(crate) stages: [Stage; 2],
    /// The messages in flight from each end.
    pub(crate) wires: [Wire; 2],
}

impl Connection {
    /// Returns the end that belongs to the process at `place`, if any.
    pub(crate) fn end_of(&self, place: usize) -> Option<usize> {
        self.places.iter().position(|at| *at == place)
    }
}
