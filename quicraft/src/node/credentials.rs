//! Finds and loads a node's certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quicraft_identity::{
    CredentialError, CredentialFiles, CredentialSettings, CredentialStore, Credentials,
};

use crate::Error;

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

/// Logs a warning if a node that is about to accept peers has no CRL in its `files`.
pub(super) fn warn_of_missing_crl(store: &CredentialStore, files: &CredentialFiles) {
    if store.current().trust().crls() == 0 {
        tracing::warn!(
            target: "quicraft::node",
            "{} does not exist, so revoked certificates are accepted until it is created",
            files.crl_path().display()
        );
    }
}

fn find(directory: &Path) -> Result<CredentialFiles, Error> {
    CredentialFiles::in_directory(directory).map_err(|error| match error {
        CredentialError::Read { source, .. } => {
            let to_error = Error::io("read the certificates in", directory);
            to_error(source)
        }
        error => error.into(),
    })
}
