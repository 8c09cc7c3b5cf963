//! End-to-end tests that run the `quicraft-certs` command as an operator would.

#![expect(
    clippy::unwrap_used,
    reason = "test helpers should panic on failure, like the tests that call them"
)]

mod asking;
mod desk;
mod doctor;
mod issuing;
mod mistakes;
mod openssl;
mod readme;
mod revoking;
mod rotating;
mod walk;
