//! The steps that the explorer can take.

use std::fmt;

use super::connection::DIALER;
use super::world::{NAMES, World};

/// One step of the model. `slot` identifies a connection, and `place` identifies a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The next Control message from an end arrives. If `later` is set, it arrives a second after
    /// the last probe.
    Deliver {
        slot: usize,
        from: usize,
        later: bool,
    },
    /// A call or a response arrives.
    DeliverData {
        slot: usize,
        from: usize,
        index: usize,
    },
    /// A close arrives, overtaking anything else in flight.
    DeliverClose {
        slot: usize,
        from: usize,
    },
    /// A close is permanently lost.
    LoseClose {
        slot: usize,
        from: usize,
    },
    /// An end times out on a silent peer.
    TimeOut {
        slot: usize,
        end: usize,
    },
    /// A probe times out, or the existing connection responds to it.
    EndProbe {
        slot: usize,
        end: usize,
    },
    /// The dial task reports to the state machine that it has adopted its connection.
    ReportDial {
        place: usize,
    },
    /// A queued dial starts.
    StartDial {
        place: usize,
    },
    /// The earliest timer fires or, if `last` is set, the drain timer.
    Due {
        place: usize,
        last: bool,
    },
    /// A call is sent on the link.
    SendCall {
        call: usize,
    },
    /// A call requests a link because none exists.
    Want {
        place: usize,
    },
    /// A link renewal is requested.
    Renew {
        place: usize,
    },
    /// An address changes.
    Change {
        place: usize,
    },
    /// The peer stops or starts being needed by a group.
    Need {
        place: usize,
        eager: bool,
    },
    Crash {
        place: usize,
    },
    Start {
        place: usize,
    },
    Pause {
        place: usize,
    },
    Continue {
        place: usize,
    },
    Partition,
    Heal,
    /// The process announces that it is going away.
    Stop {
        place: usize,
    },
    /// The process closes its connections and exits.
    Exit {
        place: usize,
    },
    Bar {
        place: usize,
    },
    Admit {
        place: usize,
    },
}

impl Action {
    /// Describes the step for a trace. `world` is the state before the step.
    pub(crate) fn describe(self, world: &World) -> String {
        Description {
            action: self,
            world,
        }
        .to_string()
    }
}

struct Description<'a> {
    action: Action,
    world: &'a World,
}

impl Description<'_> {
    /// Returns a description of the connection in `slot`, and the name of the process at `end`.
    fn connection(&self, slot: usize, end: usize) -> (String, &'static str) {
        let connection = self.world.connection(slot);
        let dialer = NAMES[connection.places[DIALER]];
        let generation = connection.generation;
        let place = NAMES[connection.places[end]];
        (
            format!("#{slot} (dialled by {dialer}, generation {generation})"),
            place,
        )
    }
}

impl fmt::Display for Description<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |place: usize| NAMES[place];
        match self.action {
            Action::Deliver { slot, from, later } => {
                let (connection, to) = self.connection(slot, 1 - from);
                let message = self.world.connection(slot).wires[from].control[0];
                let when = if later {
                    ", a second after its last probe"
                } else {
                    ""
                };
                write!(f, "{message:?} arrives at {to} on {connection}{when}")
            }
            Action::DeliverData { slot, from, index } => {
                let (connection, to) = self.connection(slot, 1 - from);
                let message = self.world.connection(slot).wires[from].data[index];
                write!(f, "{message:?} arrives at {to} on {connection}")
            }
            Action::DeliverClose { slot, from } => {
                let (connection, to) = self.connection(slot, 1 - from);
                let code = self.world.connection(slot).wires[from].close;
                write!(f, "close {code:?} arrives at {to} on {connection}")
            }
            Action::LoseClose { slot, from } => {
                let (connection, place) = self.connection(slot, from);
                write!(f, "the close from {place} on {connection} is lost")
            }
            Action::TimeOut { slot, end } => {
                let (connection, place) = self.connection(slot, end);
                write!(
                    f,
                    "{place} times out on {connection}, which is silent or reset"
                )
            }
            Action::EndProbe { slot, end } => {
                let (connection, place) = self.connection(slot, end);
                write!(f, "the probe of {place} for {connection} ends")
            }
            Action::ReportDial { place } => {
                write!(f, "{} learns that its dial has finished", name(place))
            }
            Action::StartDial { place } => write!(f, "{} starts its dial", name(place)),
            Action::Due { place, last } => {
                let which = if last { "the drain limit" } else { "a timer" };
                write!(f, "{which} of {} fires", name(place))
            }
            Action::SendCall { call } => {
                let caller = name(self.world.calls[call].caller);
                write!(f, "{caller} sends call {call} on its link")
            }
            Action::Want { place } => write!(f, "a call of {} wants a link", name(place)),
            Action::Renew { place } => write!(f, "{} renews its link", name(place)),
            Action::Change { place } => write!(f, "{} learns of a change", name(place)),
            Action::Need { place, eager } => {
                let verb = if eager { "needs" } else { "no longer needs" };
                write!(f, "{} {verb} its peer", name(place))
            }
            Action::Crash { place } => write!(f, "{} crashes", name(place)),
            Action::Start { place } => write!(f, "{} starts again", name(place)),
            Action::Pause { place } => write!(f, "{} is paused", name(place)),
            Action::Continue { place } => write!(f, "{} is continued", name(place)),
            Action::Partition => write!(f, "the network is cut"),
            Action::Heal => write!(f, "the network heals"),
            Action::Stop { place } => write!(f, "{} begins to stop", name(place)),
            Action::Exit { place } => write!(f, "{} has stopped", name(place)),
            Action::Bar { place } => write!(f, "the roster of {} bars its peer", name(place)),
            Action::Admit { place } => write!(f, "the roster of {} admits its peer", name(place)),
        }
    }
}
