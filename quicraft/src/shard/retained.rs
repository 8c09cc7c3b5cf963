//! Counts the responses that a shard keeps for this node's session, and decides when to release them.
//!
//! A shard keeps a response until a later command of the same session acknowledges it. A command can
//! acknowledge only the responses before the session's oldest command in flight. Responses would therefore
//! stay in memory and in every snapshot if the session fell idle, or if the application kept a
//! [`Proposal`](crate::Proposal) with an unknown outcome. This module performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_manager::CommandId;
use tokio::time::Instant;

/// The total size in bytes of retained responses from which an extra log entry is written to
/// release them.
const WORTH_RELEASING_BYTES: usize = 64 << 10;

/// The total size in bytes of later responses that one command in flight may keep from being
/// released.
const HELD_BACK_BYTES_MAX: usize = 16 << 20;

/// How long `HELD_BACK_BYTES_MAX` may be exceeded. A burst of large responses can exceed it
/// briefly.
const HELD_BACK_GRACE: Duration = Duration::from_secs(1);

/// The large responses that the shard may still keep.
#[derive(Debug, Default)]
pub(super) struct Retained {
    /// The responses, by the sequence numbers of their commands.
    responses: BTreeMap<u64, Response>,
    bytes: usize,
    /// The shard has dropped the responses before this sequence number.
    acknowledged: u64,
}

#[derive(Debug)]
struct Response {
    bytes: usize,
    arrived: Instant,
}

/// The step that keeps a session's responses within their limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    None,
    /// Acknowledge all responses, because no command is in flight that would do so.
    Release,
    /// Use a new session for later commands, because an old command holds back too many responses.
    Replace,
}

impl Retained {
    pub(super) fn is_empty(&self) -> bool {
        self.responses.is_empty()
    }

    pub(super) const fn is_worth_releasing(&self) -> bool {
        self.bytes >= WORTH_RELEASING_BYTES
    }

    /// Records that the shard drops the responses before the sequence number `oldest`.
    pub(super) fn acknowledge(&mut self, oldest: u64) {
        self.acknowledged = self.acknowledged.max(oldest);
        while let Some(response) = self.responses.first_entry()
            && *response.key() < self.acknowledged
        {
            self.bytes -= response.remove().bytes;
        }
    }

    /// Records a response of `bytes` bytes to the command `id`.
    pub(super) fn insert(&mut self, id: CommandId, bytes: usize, now: Instant) {
        if id.sequence < self.acknowledged {
            return;
        }

        let response = Response {
            bytes,
            arrived: now,
        };
        let previous = self.responses.insert(id.sequence, response);
        if previous.is_none() {
            self.bytes += bytes;
        }
    }

    /// Returns the next step, if the session's oldest command in flight has the number `in_flight`.
    pub(super) fn step(&self, in_flight: Option<u64>, now: Instant) -> Step {
        let Some((&first_sequence, first)) = self.responses.first_key_value() else {
            debug_assert_eq!(self.bytes, 0, "only the retained responses are counted");
            return Step::None;
        };
        debug_assert!(
            first_sequence >= self.acknowledged,
            "an acknowledged response is still retained"
        );

        match in_flight {
            None => {
                // Do not count the last response. A client that sends one command at a time
                // releases it with its next command, at no cost.
                let last_bytes = self
                    .responses
                    .last_key_value()
                    .map_or(0, |(_, last)| last.bytes);
                if self.bytes - last_bytes >= WORTH_RELEASING_BYTES {
                    return Step::Release;
                }
            }
            Some(oldest) => {
                let holds_back_too_much =
                    oldest < first_sequence && self.bytes > HELD_BACK_BYTES_MAX;
                if holds_back_too_much && now - first.arrived > HELD_BACK_GRACE {
                    return Step::Replace;
                }
            }
        }
        Step::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(sequence: u64) -> CommandId {
        CommandId {
            client: 7,
            opened: 0,
            sequence,
        }
    }

    #[test]
    fn idle_session_is_released_once_after_a_burst_and_never_for_a_lone_response() {
        let mut retained = Retained::default();
        let now = Instant::now();
        retained.insert(id(1), 8 << 20, now);
        assert_eq!(retained.step(None, now), Step::None);
        retained.insert(id(2), 100, now);
        assert_eq!(retained.step(Some(3), now), Step::None);
        assert_eq!(retained.step(None, now), Step::Release);
        retained.acknowledge(5);
        for late in [3, 4] {
            retained.insert(id(late), 8 << 20, now);
        }
        assert!(retained.is_empty() && !retained.is_worth_releasing());
    }

    #[test]
    fn session_is_replaced_only_if_an_old_command_holds_back_too_much_for_too_long() {
        let mut retained = Retained::default();
        let start = Instant::now();
        let later = start + 2 * HELD_BACK_GRACE;
        retained.insert(id(2), HELD_BACK_BYTES_MAX, start);
        assert_eq!(retained.step(Some(1), later), Step::None);
        retained.insert(id(3), 1, start);
        assert_eq!(retained.step(Some(1), start + HELD_BACK_GRACE), Step::None);
        assert_eq!(retained.step(Some(4), later), Step::None);
        assert_eq!(retained.step(Some(1), later), Step::Replace);
    }
}
