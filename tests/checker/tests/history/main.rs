//! Tests the linearizability checker with known examples, with small histories compared against a
//! brute-force search, and with histories of correct and buggy registers.

mod all_orders;
mod costs;
mod examples;
mod registers;
mod small;
mod workload;
