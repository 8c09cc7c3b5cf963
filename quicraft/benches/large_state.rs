//! Runs `quicraft-bench large-state`, which is part of the benchmark suite in `tests/bench`.

fn main() -> std::io::Result<std::process::ExitCode> {
    let status = std::process::Command::new(env!("CARGO"))
        .args("run --release --locked -p quicraft-bench -- large-state".split(' '))
        .status()?;
    Ok(u8::from(!status.success()).into())
}
