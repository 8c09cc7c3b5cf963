//! The responses that a session table keeps for one client.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize, Serializer};

/// A map from sequence numbers to responses. It is serialized in the same way as a [`BTreeMap`].
///
/// Responses are added at or near the end and removed from the start, which a sorted queue does
/// without allocating.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "BTreeMap<u64, R>")]
pub(super) struct Responses<R> {
    /// The sequence numbers and their responses, in ascending order.
    queue: VecDeque<(u64, R)>,
}

/// The capacity below which a queue never gives memory back.
const KEPT_CAPACITY: usize = 64;

/// A queue gives memory back once its capacity exceeds its length by this factor.
const SHRINK_FACTOR: usize = 8;

impl<R> Responses<R> {
    pub(super) fn get(&self, sequence: u64) -> Option<&R> {
        let position = self.position(sequence).ok()?;
        let (_, response) = &self.queue[position];
        Some(response)
    }

    pub(super) fn sequences(&self) -> impl Iterator<Item = u64> {
        self.queue.iter().map(|&(sequence, _)| sequence)
    }

    pub(super) fn insert(&mut self, sequence: u64, response: R) {
        match self.position(sequence) {
            Ok(position) => self.queue[position] = (sequence, response),
            Err(position) => self.queue.insert(position, (sequence, response)),
        }
    }

    /// Removes the responses up to and including the one for `sequence`.
    pub(super) fn remove_up_to(&mut self, sequence: u64) {
        while self
            .queue
            .front()
            .is_some_and(|(first, _)| *first <= sequence)
        {
            self.queue.pop_front();
        }
        let length = self.queue.len();
        let capacity_max = KEPT_CAPACITY.max(SHRINK_FACTOR * length);
        if self.queue.capacity() > capacity_max {
            // Leave room for the queue to double.
            self.queue.shrink_to(KEPT_CAPACITY.max(2 * length));
        }
    }

    /// Returns the position of `sequence`, or as an error the position at which it belongs.
    fn position(&self, sequence: u64) -> Result<usize, usize> {
        match self.queue.back() {
            Some((last, _)) if *last < sequence => Err(self.queue.len()),
            _ => self
                .queue
                .binary_search_by_key(&sequence, |&(stored, _)| stored),
        }
    }
}

impl<R> Default for Responses<R> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
        }
    }
}

impl<R> From<BTreeMap<u64, R>> for Responses<R> {
    fn from(responses: BTreeMap<u64, R>) -> Self {
        Self {
            queue: responses.into_iter().collect(),
        }
    }
}

impl<R: Serialize> Serialize for Responses<R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(
            self.queue
                .iter()
                .map(|(sequence, response)| (sequence, response)),
        )
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quicraft_transport::internal::{ValueForm, decode_value, encode_value};

    use super::*;

    #[test]
    fn responses_behave_and_are_stored_like_a_map() {
        let (mut responses, mut map) = (Responses::default(), BTreeMap::new());
        for (step, sequence) in [2, 5, 3, 1, 5, 9, 4].into_iter().enumerate() {
            responses.insert(sequence, step);
            map.insert(sequence, step);
        }
        responses.remove_up_to(2);
        map.retain(|&sequence, _| sequence > 2);
        for sequence in 0..=10 {
            assert_eq!(responses.get(sequence), map.get(&sequence));
        }
        for form in [ValueForm::Named, ValueForm::Positional] {
            let (mut ours, mut theirs) = (BytesMut::new(), BytesMut::new());
            encode_value(&responses, form, usize::MAX, &mut ours).unwrap();
            encode_value(&map, form, usize::MAX, &mut theirs).unwrap();
            assert_eq!(ours, theirs);
            let decoded: Responses<usize> = decode_value(form, &theirs).unwrap();
            assert_eq!(decoded, responses);
        }
    }

    #[test]
    fn memory_is_given_back_after_a_burst() {
        let mut responses = Responses::default();
        (1..=4_096).for_each(|sequence| responses.insert(sequence, 0_u8));
        responses.remove_up_to(4_095);
        assert_eq!(responses.queue.capacity(), KEPT_CAPACITY);
    }
}
