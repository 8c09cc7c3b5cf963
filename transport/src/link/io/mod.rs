//! Reading and writing frames on a connection's streams, with the associated queues and limits.

pub(crate) mod budget;
pub(crate) mod call_queue;
pub(crate) mod call_slots;
pub(crate) mod deadline;
pub(crate) mod last_progress;
pub(crate) mod partial_frames;
pub(crate) mod pending_calls;
pub(crate) mod send_queue;
pub(crate) mod stream;
pub(crate) mod turns;
