//! A history of this node's recent events, as readable text. Events are numbered so that a polling
//! client receives each event only once.
//!
//! Events that occur on every call or every second are not stored. They are only counted in the
//! metrics at `/metrics`. A failure that is being retried is stored once.

mod description;
mod of_groups;
mod of_links;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use quicraft_manager::RaftManager;
use quicraft_transport::internal::lock;
use serde::Serialize;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::millis;

pub use self::description::{Told, Weight};

/// The maximum number of events in the history. At the limit, the oldest events are dropped.
///
/// The history is large enough to show the failure of a node that led 64 groups. Each of those
/// groups reports the loss of its leader, an election and a new leader.
const EVENTS_KEPT_MAX: usize = 512;

/// The history of recent events on a node's groups and links. May be cloned to obtain another
/// handle to the same history. Recording stops when the last handle is dropped.
#[derive(Clone)]
pub struct Events {
    kept: Arc<Mutex<Kept>>,
    run: String,
    _following: Arc<JoinSet<()>>,
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = lock(&self.kept).last;
        f.debug_struct("Events")
            .field("last", &last)
            .finish_non_exhaustive()
    }
}

impl Events {
    /// Starts recording the events of `manager` and its transport.
    pub(crate) fn follow(manager: &RaftManager) -> Self {
        let kept = Arc::default();
        let link_events = manager.transport().events();
        let tasks = manager.transport().task_owner();
        let mut following = JoinSet::new();

        let group_recorder = keep(manager.events(), of_groups::describe, Arc::clone(&kept));
        following.spawn(tasks.own(group_recorder));

        let mut describer = of_links::Describer::default();
        let link_recorder = keep(
            link_events,
            move |event| describer.describe(event),
            Arc::clone(&kept),
        );
        following.spawn(tasks.own(link_recorder));

        Self {
            kept,
            run: format!("{:032x}", manager.transport().boot()),
            _following: Arc::new(following),
        }
    }

    /// Returns the stored events whose number is greater than `after`. Pass 0 to get them all.
    pub fn after(&self, after: u64) -> Recent {
        let kept = lock(&self.kept);
        let now = Instant::now();
        let events = kept
            .events
            .iter()
            .filter(|event| event.number > after)
            .map(|event| RecentEvent {
                number: event.number,
                ago_ms: millis(now - event.at),
                told: event.told.clone(),
            })
            .collect();
        Recent {
            run: self.run.clone(),
            last: kept.last,
            events,
        }
    }
}

/// The result of polling for events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Recent {
    /// An ID that changes whenever the node restarts. Event numbers start again at 1 after a
    /// restart.
    pub run: String,
    /// The sequence number of the latest event, or 0 if there are no events. To receive only newer
    /// events, pass this number as `after` in the next poll.
    pub last: u64,
    /// The events, oldest first. A gap in the numbers means that events were dropped.
    pub events: Vec<RecentEvent>,
}

/// A recorded event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RecentEvent {
    /// The event's sequence number, starting at 1 when the node starts.
    pub number: u64,
    /// The age of the event, in milliseconds.
    pub ago_ms: u64,
    /// The description of the event.
    #[serde(flatten)]
    pub told: Told,
}

struct Event {
    number: u64,
    at: Instant,
    told: Told,
}

#[derive(Default)]
struct Kept {
    events: VecDeque<Event>,
    last: u64,
}

impl Kept {
    fn push(&mut self, told: Told) {
        debug_assert!(
            self.events.len() <= EVENTS_KEPT_MAX,
            "the history is over its limit"
        );
        if self.events.len() == EVENTS_KEPT_MAX {
            self.events.pop_front();
        }
        self.last += 1;
        self.events.push_back(Event {
            number: self.last,
            at: Instant::now(),
            told,
        });
    }
}

/// Stores each event for which `describe` returns a description, until the channel closes.
async fn keep<E: Clone>(
    mut events: Receiver<E>,
    mut describe: impl FnMut(&E) -> Option<Told>,
    kept: Arc<Mutex<Kept>>,
) {
    loop {
        let told = match events.recv().await {
            Ok(event) => describe(&event),
            Err(RecvError::Lagged(lost)) => Some(Told::new(
                Weight::Warning,
                format!("{lost} events were dropped because they arrived too fast"),
            )),
            Err(RecvError::Closed) => return,
        };
        if let Some(told) = told {
            lock(&kept).push(told);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast;

    use super::*;

    fn events(kept: Arc<Mutex<Kept>>) -> Events {
        Events {
            kept,
            run: "a".to_owned(),
            _following: Arc::default(),
        }
    }

    fn numbers(recent: &Recent) -> Vec<u64> {
        recent.events.iter().map(|event| event.number).collect()
    }

    #[tokio::test]
    async fn each_event_is_returned_once_and_the_oldest_are_dropped() {
        let most = EVENTS_KEPT_MAX as u64;
        let (sender, receiver) = broadcast::channel(2 * EVENTS_KEPT_MAX);
        let kept: Arc<Mutex<Kept>> = Arc::default();
        let say = |number: &u64| {
            // Filter out every third event.
            let worth = !number.is_multiple_of(3);
            worth.then(|| Told::new(Weight::News, number.to_string()))
        };
        let events = events(Arc::clone(&kept));
        assert_eq!((events.after(0).last, events.after(0).events.len()), (0, 0));
        for number in [1, 2, 3, 4] {
            sender.send(number).unwrap();
        }
        drop(sender);
        keep(receiver, say, Arc::clone(&kept)).await;
        assert_eq!(numbers(&events.after(0)), [1, 2, 3]);
        assert_eq!(numbers(&events.after(2)), [3]);
        assert_eq!(events.after(2).events[0].told.what, "4");
        assert_eq!((events.after(3).last, events.after(3).events.len()), (3, 0));

        for _ in 3..most {
            lock(&kept).push(Told::new(Weight::Detail, "full"));
        }
        assert_eq!(numbers(&events.after(0)).len(), EVENTS_KEPT_MAX);
        lock(&kept).push(Told::new(Weight::Detail, "one more"));
        let all = numbers(&events.after(0));
        assert_eq!((all[0], all.len()), (2, EVENTS_KEPT_MAX));
        assert_eq!(events.after(0).last, most + 1);
    }

    #[tokio::test]
    async fn dropped_events_are_reported() {
        let (sender, receiver) = broadcast::channel(2);
        let kept: Arc<Mutex<Kept>> = Arc::default();
        for number in 0..5 {
            sender.send(number).unwrap();
        }
        drop(sender);
        let say = |number: &u64| Some(Told::new(Weight::News, number.to_string()));
        keep(receiver, say, Arc::clone(&kept)).await;
        let told = events(kept).after(0).events;
        assert_eq!(told.len(), 3);
        assert!(told[0].told.what.starts_with("3 events"), "{told:?}");
    }
}
