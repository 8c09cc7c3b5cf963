//! The code that Quicraft's small example programs and the guide's application share.
//!
//! The programs are in `src/bin`. The complete example, `kv`, is in the `quicraft-examples` crate.

pub mod memory;
pub mod node_list;
pub mod text_file;
