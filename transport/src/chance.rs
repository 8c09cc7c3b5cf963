//! The source of random numbers, so that the other crates need no dependency of their own. This
//! module is not a stable API.

pub use rand::random;
