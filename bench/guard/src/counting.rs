//! Runs one path under callgrind and reads its instruction count.

use std::fs;
use std::process::Command;

use crate::Failure;

/// The compiler that built this program. See `build.rs`.
const RUSTC: &str = env!("GUARD_RUSTC");

/// The factors other than the code that affect a count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tools {
    pub(crate) rustc: String,
    pub(crate) valgrind: String,
    /// The CPU architecture and features, which determine how libc copies and how ring encrypts.
    /// The vendor makes no significant difference.
    pub(crate) processor: String,
}

/// Returns the local tools, or `None` if valgrind is not installed.
pub(crate) fn tools() -> Option<Tools> {
    let output = Command::new("valgrind").arg("--version").output().ok()?;
    let valgrind = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| Tools {
        rustc: RUSTC.to_owned(),
        valgrind: valgrind.trim().to_owned(),
        processor: processor(),
    })
}

fn processor() -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let avx2 = cpuinfo.split_whitespace().any(|flag| flag == "avx2");
    let with = if avx2 { "with" } else { "without" };
    format!("{} {with} AVX2", std::env::consts::ARCH)
}

/// Counts the instructions of one path, excluding its setup and teardown.
pub(crate) fn count(path: &str) -> Result<u64, Failure> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        // Count only inside `paths::guarded_work`, whatever its type parameters are.
        .arg("--toggle-collect=*guarded_work*")
        .arg(std::env::current_exe()?)
        .args(["path", path])
        .output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(format!("{path} failed under valgrind:\n{stderr}").into());
    }
    collected(&stderr)
        .ok_or_else(|| format!("valgrind counted no instructions for {path}:\n{stderr}").into())
}

/// Parses the number after `Collected :`. Returns `None` if it is missing or 0.
fn collected(stderr: &str) -> Option<u64> {
    let (_, after) = stderr.split_once("Collected :")?;
    let count = after.split_whitespace().next()?.parse().ok()?;
    (count > 0).then_some(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_collected_count() {
        let stderr = "==7== Events    : Ir\n==7== Collected : 1234\n==7== I   refs:      1,234\n";
        assert_eq!(collected(stderr), Some(1_234));
        assert_eq!(collected("==7== Collected : 0\n"), None);
        assert_eq!(collected("==7== I   refs:      1,234\n"), None);
    }
}
