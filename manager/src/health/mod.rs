//! Reports whether this node can serve requests, and if not, why.
