//! The in-memory index: where each entry is stored, and which segments are still needed. This
//! module performs no I/O.

mod places;
mod tail;
mod usage;
mod written;

pub(super) use self::{
    places::Place,
    tail::Tail,
    usage::{Remains, Usage},
    written::Written,
};
