//! Checks the `kv-cluster` commands in the documentation.

use std::process::Command;

use crate::support::{files, top};

/// Collects the arguments that follow `--bin PROGRAM --` anywhere in the documentation.
fn documented(program: &str) -> Vec<String> {
    let start = format!("--bin {program} -- ");
    let mut documents = files("docs", "md");
    documents.extend(["README.md", "CONTRIBUTING.md", "examples/kv/README.md"].map(top));
    let texts = documents
        .iter()
        .map(|file| std::fs::read_to_string(file).unwrap());
    let options = texts.flat_map(|text| {
        let after = text.split(&start).skip(1);
        let options = after.map(|rest| rest.split(['`', '\n']).next().unwrap().to_owned());
        options.collect::<Vec<_>>()
    });
    options.collect()
}

/// `--help` succeeds only if all arguments before it are valid.
#[test]
fn documented_kv_cluster_commands_parse() {
    let jobs = documented("kv-cluster");
    assert!(jobs.len() > 5, "{jobs:?}");
    for job in jobs {
        if job.contains("--openraft 0.9") && !cfg!(feature = "openraft-09") {
            continue;
        }
        let mut program = Command::new(env!("CARGO_BIN_EXE_kv-cluster"));
        let asked = program.args(job.split_whitespace()).arg("--help");
        let output = asked.output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{job}: {errors}");
    }
}
