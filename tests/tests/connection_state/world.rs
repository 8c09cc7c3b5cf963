//! The complete model state of a pair: its processes, its connections with their messages in flight,
//! its calls and the remaining fault budget.

use std::sync::LazyLock;
use std::time::Duration;

use quicraft_transport::close::CloseCode;
use quicraft_transport::internal::admission::ConnectionId;
use quicraft_transport::internal::connection_state::{
    ConnectionEvent, ConnectionSettings, ConnectionStateMachine,
};
use tokio::time::Instant;

/// The index of the process with the smaller node ID.
pub(crate) const SMALLER: usize = 0;
/// The index of the process with the larger node ID.
pub(crate) const LARGER: usize = 1;
/// The index of a second process with the larger node ID.
pub(crate) const CLONE: usize = 2;

/// The current time in the model. Time advances only for the step in which a timer fires.
pub(crate) static BASE: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Timer durations. Timers armed at [`BASE`] fire in this order, and the explorer chooses when.
pub(crate) const PARKED: Duration = Duration::from_secs(20);
pub(crate) const HANDOVER: Duration = Duration::from_secs(100);
pub(crate) const IDLE: Duration = Duration::from_secs(1_000);
/// A timer at least this long is the drain timer.
pub(crate) const DRAIN: Duration = Duration::from_secs(10_000);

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
    Response(usize),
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

/// The state of a process's dial task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DialTask {
    None,
    /// The task has not dialled yet, because no dial budget or slot is available.
    Queued,
    /// The task is dialling the connection in this slot.
    Running(usize),
    /// The task has adopted a connection but not yet told the state machine that it has finished.
    Linked,
}

/// One incarnation of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Process {
    pub(crate) boot: u8,
    pub(crate) epoch: u8,
    pub(crate) machine: ConnectionStateMachine,
    pub(crate) dial: DialTask,
    pub(crate) paused: bool,
    pub(crate) stopping: bool,
    /// Whether this process's roster admits the peer.
    pub(crate) admits: bool,
    pub(crate) eager: bool,
}

/// The outcome of a call so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Outcome {
    /// The call has not been sent yet.
    Waiting,
    /// The call is in flight on the connection in this slot.
    Sent(usize),
    Answered,
    Failed,
}

/// A call, as its caller sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Call {
    pub(crate) caller: usize,
    pub(crate) outcome: Outcome,
    pub(crate) served: u8,
}

/// How many more times each event or fault may occur.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) dials: [u8; 3],
    pub(crate) renewals: u8,
    pub(crate) changes: u8,
    pub(crate) lost_closes: u8,
    pub(crate) crashes: u8,
    pub(crate) pauses: u8,
    pub(crate) partitions: u8,
    pub(crate) stops: u8,
    pub(crate) bars: u8,
    pub(crate) ended_needs: u8,
    /// Idle checks of a link.
    pub(crate) idle_checks: u8,
}

/// The fixed parameters of a scenario.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// Whether restarts increment the epoch. If not, the epoch is always 0.
    pub(crate) has_epochs: bool,
    /// Whether every link counts as stable when it ends, which resets the backoff.
    pub(crate) stable_links: bool,
    pub(crate) eager: [bool; 2],
    pub(crate) idle: bool,
    /// The epoch of the larger node's clone, if there is one. The clone also dials.
    pub(crate) clone: Option<u8>,
    /// Whether a connection may drain until the drain limit closes it.
    pub(crate) slow_drains: bool,
    pub(crate) calls: [u8; 2],
    pub(crate) budget: Budget,
}

impl Scenario {
    pub(crate) fn settings(&self, place: usize) -> ConnectionSettings {
        ConnectionSettings {
            dials_first: place == SMALLER,
            grace: Duration::ZERO,
            backoff_min: Duration::ZERO,
            backoff_max: Duration::from_nanos(u64::from(!self.stable_links)),
            idle: self.idle.then_some(IDLE * 4),
            drain: DRAIN,
            handover: HANDOVER,
            parked: PARKED,
        }
    }

    /// Returns whether the scenario has no fault that could fail a call.
    pub(crate) fn is_faultless(&self) -> bool {
        let Budget {
            lost_closes,
            crashes,
            pauses,
            partitions,
            stops,
            bars,
            ..
        } = self.budget;
        let faults = [lost_closes, crashes, pauses, partitions, stops, bars];
        faults.iter().all(|count| *count == 0) && self.clone.is_none() && !self.slow_drains
    }
}

/// One state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) processes: [Option<Process>; 3],
    /// How many times each process has been started.
    pub(crate) incarnations: [u8; 3],
    pub(crate) connections: Vec<Option<Connection>>,
    pub(crate) partitioned: bool,
    pub(crate) calls: Vec<Call>,
    pub(crate) budget: Budget,
    /// Whether too many connections drained concurrently, so that the oldest was closed along with
    /// its calls.
    pub(crate) overflowed: bool,
}

impl World {
    /// Returns two newly started nodes that know each other.
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let calls = [SMALLER, LARGER].into_iter().flat_map(|caller| {
            let call = Call {
                caller,
                outcome: Outcome::Waiting,
                served: 0,
            };
            (0..scenario.calls[caller]).map(move |_| call)
        });
        let mut world = Self {
            processes: [None, None, None],
            incarnations: [0; 3],
            connections: Vec::new(),
            partitioned: false,
            calls: calls.collect(),
            budget: scenario.budget,
            overflowed: false,
        };
        world.start(scenario, SMALLER);
        world.start(scenario, LARGER);
        if scenario.clone.is_some() {
            world.start(scenario, CLONE);
        }
        world
    }

    /// Starts a new incarnation of the process at `place`.
    pub(crate) fn start(&mut self, scenario: &Scenario, place: usize) {
        self.incarnations[place] += 1;
        let run = self.incarnations[place];
        let epoch = match scenario.clone {
            Some(epoch) if place == CLONE => epoch,
            _ if scenario.has_epochs => run,
            _ => 0,
        };
        // The clone has the same eagerness as the larger node.
        let eager = scenario.eager[place.min(LARGER)];
        self.processes[place] = Some(Process {
            boot: run + 10 * u8::try_from(place + 1).expect("three places"),
            epoch,
            machine: ConnectionStateMachine::new(scenario.settings(place)),
            dial: DialTask::None,
            paused: false,
            stopping: false,
            admits: true,
            eager,
        });
        self.feed(place, ConnectionEvent::Admitted);
        self.feed(place, ConnectionEvent::Eager(eager));
    }

    pub(crate) fn process(&self, place: usize) -> &Process {
        self.processes[place].as_ref().expect("still running")
    }

    pub(crate) fn process_mut(&mut self, place: usize) -> &mut Process {
        self.processes[place].as_mut().expect("still running")
    }

    pub(crate) fn connection(&self, slot: usize) -> &Connection {
        self.connections[slot].as_ref().expect("present")
    }

    pub(crate) fn connection_mut(&mut self, slot: usize) -> &mut Connection {
        self.connections[slot].as_mut().expect("present")
    }

    /// Returns the existing connections and their slots.
    pub(crate) fn known(&self) -> impl Iterator<Item = (usize, &Connection)> {
        let slots = self.connections.iter().enumerate();
        slots.filter_map(|(slot, connection)| Some((slot, connection.as_ref()?)))
    }

    /// Returns whether the process at `place` is running and not paused.
    pub(crate) fn acts(&self, place: usize) -> bool {
        self.processes[place]
            .as_ref()
            .is_some_and(|process| !process.paused)
    }

    /// Returns the slot of the link of the process at `place`, if it has one.
    pub(crate) fn link(&self, place: usize) -> Option<usize> {
        let id = self.processes[place].as_ref()?.machine.record().link()?;
        self.known()
            .map(|(slot, _)| slot)
            .find(|slot| number(*slot) == id)
    }

    /// Returns whether the two ends of a connection can currently reach each other.
    pub(crate) fn is_reachable(&self, slot: usize) -> bool {
        let places = self.connections[slot]
            .as_ref()
            .map(|connection| connection.places);
        places.is_some_and(|places| places.iter().all(|place| self.acts(*place)))
            && !self.partitioned
    }

    /// Returns whether a ping on a connection would currently get a response.
    pub(crate) fn is_responsive(&self, slot: usize) -> bool {
        let stages = self.connections[slot]
            .as_ref()
            .map(|connection| connection.stages);
        stages.is_some_and(|stages| stages.iter().all(|stage| stage.is_adopted()))
            && self.is_reachable(slot)
    }

    /// Starts a dial in the first free slot, or queues it if the dial budget is used up.
    pub(crate) fn dial(&mut self, place: usize) {
        if self.budget.dials[place] == 0 {
            self.process_mut(place).dial = DialTask::Queued;
            return;
        }
        self.budget.dials[place] -= 1;
        let slot = self.connections.iter().position(Option::is_none);
        let slot = slot.unwrap_or_else(|| {
            self.connections.push(None);
            self.connections.len() - 1
        });
        // While the larger node is down, its address leads to the clone.
        let cloned = self.processes[LARGER].is_none() && self.processes[CLONE].is_some();
        let acceptor = match place {
            SMALLER if cloned => CLONE,
            SMALLER => LARGER,
            _ => SMALLER,
        };
        let process = self.process_mut(place);
        process.dial = DialTask::Running(slot);
        let mut hello = Wire::default();
        hello.control.push(Control::Hello);
        self.connections[slot] = Some(Connection {
            boots: [process.boot, 0],
            epochs: [process.epoch, 0],
            generation: process.machine.next_generation(),
            places: [place, acceptor],
            stages: [Stage::Waiting; 2],
            wires: [hello, Wire::default()],
        });
    }

    /// Discards state that can no longer have any effect, so that equivalent states compare equal.
    pub(crate) fn normalise(&mut self) {
        for slot in 0..self.connections.len() {
            let Some(connection) = &mut self.connections[slot] else {
                continue;
            };
            for end in [DIALER, ACCEPTOR] {
                if connection.stages[1 - end] == Stage::Closed {
                    connection.wires[end].clear();
                }
                connection.wires[end].data.sort_unstable();
            }
            if connection.stages == [Stage::Closed; 2] {
                self.connections[slot] = None;
                self.forget_incumbent(slot);
            }
        }
        while let Some(None) = self.connections.last() {
            self.connections.pop();
        }
    }

    fn forget_incumbent(&mut self, slot: usize) {
        for connection in self.connections.iter_mut().flatten() {
            for stage in &mut connection.stages {
                if let Stage::Probing { incumbents } = stage {
                    *incumbents &= !(1 << slot);
                }
            }
        }
    }

    /// Returns whether the process at `place` has calls in flight on the connection in `slot`.
    pub(crate) fn calls_on(&self, slot: usize, place: usize) -> bool {
        self.calls
            .iter()
            .any(|call| call.caller == place && call.outcome == Outcome::Sent(slot))
    }

    pub(crate) fn send(&mut self, slot: usize, end: usize, message: Control) {
        let connection = self.connection_mut(slot);
        connection.wires[end].control.push(message);
    }

    pub(crate) fn send_data(&mut self, slot: usize, end: usize, message: Data) {
        let connection = self.connection_mut(slot);
        connection.wires[end].data.push(message);
    }
}

/// Returns the ID that both state machines use for the connection in `slot`.
pub(crate) fn number(slot: usize) -> ConnectionId {
    ConnectionId::new(slot as u64)
}
