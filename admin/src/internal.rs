//! Re-exports what only Quicraft's own crates and tests need. Nothing here is part of the public API,
//! and any release may change it.

pub use crate::backup::input::Input;
pub use crate::backup::output::is_standard_stream;
pub use crate::load::{GroupLoad, measure_load};
pub use crate::routes::NamedShard;
pub use quicraft_identity::internal::approximately;

pub mod diagnosis {
    pub use crate::diagnosis::{
        Advice, Concern, DiagnosedOverview, Diagnosis, Finding, Severity, Step,
    };
}

pub mod overview {
    pub use crate::overview::{
        CopySeen, GroupSeen, Health, Life, MemberSeen, NodeSeen, OperationSeen, OperationState,
        Overview, RefusalKind, Role, ZoneSeen,
    };
}

/// Ends the log, as dropping the [`Log`](crate::logging::Log) does.
#[cfg(feature = "logging")]
pub fn finish_logging() {
    crate::logging::finish();
}
