//! Turns the survivors of a lost majority into a working cluster.
