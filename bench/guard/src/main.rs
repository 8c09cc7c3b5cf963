//! Runs the instruction count guard, which is in the library.

fn main() -> std::process::ExitCode {
    quicraft_guard::run()
}
