//! Tests of the whole store: openraft's storage suite, crashes, corruption and concurrent groups.

mod crashes;
mod damage;
mod model;
mod suite;
mod together;
mod typed;
