//! Runs each fuzz target on its committed corpus, and on a few thousand mutated or random inputs in
//! total. Use `make fuzz` for longer fuzzing.

mod corpus;
mod random;
mod samples;
