//! The files in a node's directory, and the rules for replacing them.

use std::path::{Path, PathBuf};

use quicraft_certs::internal::{Overwrite, StagedFiles};
use quicraft_certs::{CertificateDer, NodeId, WriteError};
use rustls_pki_types::pem::PemObject;

use crate::failure::Failure;
use crate::pem::certificates;
use crate::report::Report;

/// The file name of the CA bundle.
pub(crate) const CA_FILE: &str = "ca.crt";

/// The name of the file that holds the CRLs.
pub(crate) const CRL_FILE: &str = "crl.pem";

/// The file name of a node's certificate in a Kubernetes Secret.
pub(crate) const SECRET_FILE: &str = "tls.crt";

/// Text for messages that tells the operator how to combine the CRLs of several CAs. Simply copying
/// the CRL file of one CA would overwrite the CRLs of the others.
pub(crate) const BUNDLE_ALL: &str = "`quicraft-certs bundle` with one --crl for each CA";

/// Returns the directory that contains `file`, which is `.` for a bare file name.
pub(crate) fn folder_of(file: &Path) -> &Path {
    match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

pub(crate) fn certificate_file(folder: &Path, node: NodeId) -> PathBuf {
    folder.join(format!("node-{node}.crt"))
}

pub(crate) fn key_file(folder: &Path, node: NodeId) -> PathBuf {
    folder.join(format!("node-{node}.key"))
}

pub(crate) const fn overwrite(is_asked: bool) -> Overwrite {
    if is_asked {
        Overwrite::Replace
    } else {
        Overwrite::Never
    }
}

/// Fails if `path` exists and `overwrite` is `false`. Call this before issuing a certificate, so
/// that the CA's record does not list a certificate that was never written.
pub(crate) fn expect_free(path: &Path, overwrite: bool) -> Result<(), Failure> {
    if !overwrite && path.symlink_metadata().is_ok() {
        let file = path.to_path_buf();
        return Err(WriteError::Exists { file }.into());
    }
    Ok(())
}

/// Returns whether `ca.crt` still has to be written to the directory `folder`.
///
/// The result is `true` if the file does not exist, and `false` if it already contains the CA
/// certificate `root_pem`. Fails if the file contains only other CAs. An existing file is never
/// replaced, because issuing a certificate must not remove other CAs from a bundle.
pub(crate) fn lacks_ca(folder: &Path, root_pem: &str) -> Result<bool, Failure> {
    let path = folder.join(CA_FILE);
    if !path.exists() {
        return Ok(true);
    }
    let root = CertificateDer::from_pem_slice(root_pem.as_bytes())
        .map_err(|error| Failure::new("bad_ca", format!("the CA's certificate: {error}")))?;
    if certificates(&path)?.contains(&root) {
        return Ok(false);
    }
    Err(Failure::at(
        "other_ca",
        &path,
        "does not contain this CA; use a different --out, or trust both with `quicraft-certs \
         bundle`",
    ))
}

/// Moves the staged files to their final paths, and lists them in the report.
pub(crate) fn commit(files: StagedFiles, report: &mut Report) -> Result<(), Failure> {
    report_files(files.targets(), report);
    Ok(files.commit()?)
}

/// Lists the written files in the report.
pub(crate) fn report_files<'a>(written: impl Iterator<Item = &'a Path>, report: &mut Report) {
    let names: Vec<String> = written.map(|path| path.display().to_string()).collect();
    report.line(format!("wrote {}", names.join(", ")));
    report.field("written", names);
}
