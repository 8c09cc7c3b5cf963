//! Reads the node certificates in the files and directories that a command is given.
//!
//! A CRL can only list serial numbers that the CA knows. After the CA's record is restored from a
//! backup, these files may be the only trace of a certificate. They must therefore be read before a
//! renewal overwrites them.

use std::fs;
use std::path::{Path, PathBuf};
use std::slice;

use quicraft_certs::{Authority, PeerCertificate};
use rustls_pki_types::pem::SectionKind;

use crate::failure::Failure;
use crate::pem::sections;
use crate::record::Entry;

/// A certificate, and the file that contains or records it.
#[derive(Clone)]
pub(crate) struct Located {
    pub(crate) path: PathBuf,
    pub(crate) entry: Entry,
}

/// The node certificates of a CA's cluster that were found in some files.
#[derive(Default)]
pub(crate) struct Found {
    /// The certificates that the CA has signed.
    pub(crate) own: Vec<Located>,
    /// The certificates that another CA has signed.
    pub(crate) foreign: Vec<Located>,
    /// The errors of the files that could not be read.
    pub(crate) unreadable: Vec<Failure>,
}

impl Found {
    /// Reads the file at `path`, or all `.crt` files in it if it is a directory.
    pub(crate) fn at(path: &Path, authority: &Authority) -> Self {
        let mut found = Self::default();
        let files = if path.is_dir() {
            files_in(path, ".crt")
        } else {
            Ok(vec![path.to_path_buf()])
        };
        match files {
            Ok(files) => {
                for file in files {
                    if let Err(failure) = found.read(&file, authority) {
                        found.unreadable.push(failure);
                    }
                }
            }
            Err(failure) => found.unreadable.push(failure),
        }
        found
    }

    fn read(&mut self, path: &Path, authority: &Authority) -> Result<(), Failure> {
        for (kind, der) in sections(path)? {
            if kind != SectionKind::Certificate {
                continue;
            }
            let der = der.into();
            // Skip certificates without a node identity, such as CA certificates.
            let Ok(certificate) = PeerCertificate::from_chain(slice::from_ref(&der)) else {
                continue;
            };
            let located = Located {
                path: path.to_path_buf(),
                entry: Entry::from(&certificate),
            };
            if authority.issued(&der).is_ok() {
                self.own.push(located);
            } else if certificate.identity().cluster() == authority.cluster() {
                self.foreign.push(located);
            }
        }
        Ok(())
    }
}

/// Returns the sorted paths of the files in `directory` whose names end with `suffix`.
pub(crate) fn files_in(directory: &Path, suffix: &str) -> Result<Vec<PathBuf>, Failure> {
    let failed = |error| Failure::at("read", directory, format!("cannot be read: {error}"));
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if entry.file_name().to_string_lossy().ends_with(suffix) {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}
