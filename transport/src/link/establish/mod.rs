//! Establishes a link: dialling or accepting, the handshake, admission and adoption.

pub(crate) mod accept;
pub(crate) mod adopt;
pub(crate) mod dial;
pub(crate) mod failure;
pub(crate) mod handshake;
pub(crate) mod place;
pub(crate) mod probe;
pub(crate) mod unproven;
