//! End-to-end tests that run the `quicraft-certs` command as an operator would.

mod doctor;
mod ending;
mod fixtures;
mod init;
mod inspecting;
mod issuing;
mod lifecycle;
mod mistakes;
mod openssl;
mod private;
mod readme;
mod refreshing;
mod restored;
mod revoking;
mod rotating;
mod workdir;
