//! Finds and loads a node's certificate.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quicraft_identity::{CredentialFiles, CredentialSettings, CredentialStore, Credentials};

use crate::Error;
use crate::error::Problem;

/// The place that a node's credentials come from.
#[derive(Clone, Debug)]
pub(super) enum CredentialSource {
    Directory(PathBuf),
    Files(CredentialFiles),
    Store(Arc<CredentialStore>),
}

impl CredentialSource {
    /// Loads the credentials. Also returns the files to watch, if there are any. This function
    /// blocks.
    pub(super) fn load(&self) -> Result<(Arc<CredentialStore>, Option<CredentialFiles>), Error> {
        let files = match self {
            Self::Directory(directory) => find(directory)?,
            Self::Files(files) => files.clone(),
            Self::Store(store) => return Ok((Arc::clone(store), None)),
        };
        let credentials = Credentials::load(&files, &CredentialSettings::default())?;
        Ok((CredentialStore::new(credentials), Some(files)))
    }
}

/// Returns the credential files in a directory that `quicraft-certs` or cert-manager has written.
fn find(directory: &Path) -> Result<CredentialFiles, Error> {
    let names = fs::read_dir(directory).and_then(|entries| {
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect::<Result<Vec<_>, _>>()
    });
    let mut found = names.map_err(Error::io("read the certificates in", directory))?;
    found.retain(|name| is_node_certificate(name));
    found.sort();
    let [certificate] = &found[..] else {
        let directory = directory.to_owned();
        return Err(Problem::NoCertificate { directory, found }.into());
    };
    let (certificate, crl) = (directory.join(certificate), directory.join("crl.pem"));
    let key = certificate.with_extension("key");
    let files = CredentialFiles::new(directory.join("ca.crt"), certificate, key);
    // A dangling link must be an error, and not silently switch revocations off.
    if fs::symlink_metadata(&crl).is_ok() {
        return Ok(files.with_crl(crl));
    }
    tracing::warn!(
        target: "quicraft::node",
        "{} does not exist, so revoked certificates are accepted; create it and restart the node",
        crl.display()
    );
    Ok(files)
}

fn is_node_certificate(name: &str) -> bool {
    let id = name.strip_prefix("node-");
    let id = id.and_then(|rest| rest.strip_suffix(".crt"));
    name == "tls.crt" || id.is_some_and(|id| id.parse::<u64>().is_ok())
}
