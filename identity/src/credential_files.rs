//! Finds a node's credential files, and reads them after checking their size and permissions.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use zeroize::Zeroizing;

use crate::CredentialError;

/// The maximum size of a key file, in bytes. Even an RSA-8192 key needs only 6.5 KiB, so the limit
/// leaves room for comments in the file.
pub(crate) const MAX_KEY_BYTES: usize = 64 * 1024;

/// The maximum size of a certificate file or CA bundle in bytes, enough for several hundred
/// certificates.
const MAX_CERTIFICATE_BYTES: usize = 1024 * 1024;

/// The maximum size of a CRL file in bytes, enough for about 400,000 revoked certificates.
const MAX_CRL_BYTES: usize = 16 * 1024 * 1024;

/// The name of the CRL file next to a CA bundle.
const CRL_FILE: &str = "crl.pem";

/// The paths of a node's credential files, all in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CredentialFiles {
    /// The bundle of one or more trusted CA certificates.
    pub ca: PathBuf,
    /// The node's certificate, followed by any intermediates.
    pub cert: PathBuf,
    /// The certificate's unencrypted private key, in PKCS#8, SEC1 or PKCS#1 format.
    pub key: PathBuf,
    /// The CRL file, which must contain a CRL for every CA in every chain. Defaults to `None`,
    /// which selects `crl.pem` next to the CA bundle as soon as that file exists.
    pub crl: Option<PathBuf>,
    /// Whether to accept a key file that other users on this machine can read or modify. Defaults
    /// to `false`.
    ///
    /// Use this when the mode is intentional and cannot be changed. For example, files in a
    /// Kubernetes Secret have mode 0440 or 0640 if the pod sets `fsGroup`.
    ///
    /// This has no effect on platforms without Unix permissions.
    pub allow_insecure_key_permissions: bool,
}

impl CredentialFiles {
    /// Creates a set of paths from the three required files. The key file must be accessible only
    /// to its owner. The file `crl.pem` next to `ca` is used as soon as it exists.
    pub fn new(ca: impl Into<PathBuf>, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self {
            ca: ca.into(),
            cert: cert.into(),
            key: key.into(),
            crl: None,
            allow_insecure_key_permissions: false,
        }
    }

    /// Finds the files in a directory that `quicraft-certs` or cert-manager has written.
    ///
    /// The directory must contain `ca.crt`, and either `node-N.crt` and `node-N.key` or `tls.crt`
    /// and `tls.key`. Its `crl.pem` is used as soon as it exists.
    ///
    /// # Errors
    ///
    /// Returns a [`CredentialError`] if the directory cannot be read, or does not contain exactly
    /// one node certificate.
    pub fn in_directory(directory: impl AsRef<Path>) -> Result<Self, CredentialError> {
        let path = directory.as_ref();
        let directory = path.display().to_string();
        let mut found = file_names(path).map_err(|source| CredentialError::Read {
            file: directory.clone(),
            source,
        })?;
        found.retain(|name| is_node_certificate(name));
        found.sort();
        let [cert] = &found[..] else {
            return Err(CredentialError::NotOneCertificate { directory, found });
        };
        let cert = path.join(cert);
        let key = cert.with_extension("key");
        Ok(Self::new(path.join("ca.crt"), cert, key))
    }

    /// Returns the path at which the CRL file is expected, whether or not the file exists.
    pub fn crl_path(&self) -> PathBuf {
        match &self.crl {
            Some(path) => path.clone(),
            None => self.ca.with_file_name(CRL_FILE),
        }
    }

    /// Returns a copy of these paths. If `crl` is `None` and the watched `crl.pem` exists now, the
    /// copy has `crl` set to that file.
    pub(crate) fn resolved(&self) -> Self {
        let mut resolved = self.clone();
        if resolved.crl.is_none() {
            resolved.crl = Some(self.crl_path()).filter(|path| !is_absent(path));
        }
        resolved
    }

    /// Sets the path of the CRL file, which must exist.
    #[must_use]
    pub fn with_crl(mut self, crl: impl Into<PathBuf>) -> Self {
        self.crl = Some(crl.into());
        self
    }

    /// Returns a [`FileStamp`] that summarizes the current metadata of the files, for detecting
    /// changes.
    ///
    /// The result changes whenever a file is modified or replaced. It also changes when the
    /// metadata of a file becomes unreadable or readable again. On Unix, a change is detected even
    /// if the new file has the same size and modification time.
    pub fn stamp(&self) -> FileStamp {
        FileStamp(vec![
            FileState::read(&self.ca),
            FileState::read(&self.cert),
            FileState::read(&self.key),
            FileState::read(&self.crl_path()),
        ])
    }

    /// Sets whether to accept a key file that other users can read or modify.
    #[must_use]
    pub const fn allow_insecure_key_permissions(mut self, allow: bool) -> Self {
        self.allow_insecure_key_permissions = allow;
        self
    }
}

fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

fn is_node_certificate(name: &str) -> bool {
    if name == "tls.crt" {
        return true;
    }
    name.strip_prefix("node-")
        .and_then(|rest| rest.strip_suffix(".crt"))
        .is_some_and(|id| id.parse::<u64>().is_ok())
}

/// Returns whether nothing exists at `path`. Returns `false` for a dangling symlink or any other
/// I/O error, so that loading fails instead of silently disabling revocation checks.
fn is_absent(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// The metadata of the credential files at one point in time. Compare two values to detect that a
/// file has changed, without reading the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStamp(Vec<Option<FileState>>);

/// The metadata of one file that changes when the file is modified or replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
struct FileState {
    len: u64,
    modified: SystemTime,
    version: Version,
}

impl FileState {
    /// Reads the state of the file at `path`, or of the link itself if it is dangling.
    fn read(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path)
            .or_else(|_| fs::symlink_metadata(path))
            .ok()?;
        Some(Self {
            len: metadata.len(),
            modified: metadata.modified().ok()?,
            version: version(&metadata),
        })
    }
}

/// A file's inode number and the time of its last status change (ctime).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Version {
    inode: u64,
    ctime_secs: i64,
    ctime_nanos: i64,
}

/// Returns a file's inode number and status change time, which programs cannot set directly.
///
/// Size and modification time are not enough to detect a change. Some tools give every file the
/// same modification time, and a renewed certificate often has the same size as the old
/// certificate.
#[cfg(unix)]
fn version(metadata: &Metadata) -> Version {
    use std::os::unix::fs::MetadataExt;
    Version {
        inode: metadata.ino(),
        ctime_secs: metadata.ctime(),
        ctime_nanos: metadata.ctime_nsec(),
    }
}

#[cfg(not(unix))]
fn version(_metadata: &Metadata) -> Version {
    Version::default()
}

/// Reads a PEM private key file into a buffer that is zeroed on drop.
///
/// # Errors
///
/// Returns a [`CredentialError`] if the file cannot be read, is not a regular file, is larger than
/// 64 KiB, or can be read or modified by other users.
pub fn read_private_key(path: &Path) -> Result<Zeroizing<Vec<u8>>, CredentialError> {
    read_file(path, MAX_KEY_BYTES, Access::OwnerOnly)
}

/// Reads a PEM file of certificates, signing requests or CRLs.
///
/// The buffer is zeroed on drop, in case the file also contains a private key.
///
/// # Errors
///
/// Returns a [`CredentialError`] if the file cannot be read, is not a regular file, or is larger
/// than 16 MiB.
pub fn read_public(path: &Path) -> Result<Zeroizing<Vec<u8>>, CredentialError> {
    read_file(path, MAX_CRL_BYTES, Access::Any)
}

/// Reads a certificate file like [`read_public`], but with a lower size limit.
///
/// # Errors
///
/// Returns a [`CredentialError`] if the file cannot be read, is not a regular file, or is larger
/// than 1 MiB.
pub fn read_certificates(path: &Path) -> Result<Zeroizing<Vec<u8>>, CredentialError> {
    read_file(path, MAX_CERTIFICATE_BYTES, Access::Any)
}

/// The permissions that a file may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only the file's owner may have access.
    OwnerOnly,
    /// The permissions are not checked.
    Any,
}

/// Reads a file. Fails if it is larger than `limit` bytes, or if its permissions are wider than
/// `access` allows.
pub(crate) fn read_file(
    path: &Path,
    limit: usize,
    access: Access,
) -> Result<Zeroizing<Vec<u8>>, CredentialError> {
    let file = path.display().to_string();
    let failed = |source| CredentialError::Read {
        file: path.display().to_string(),
        source,
    };
    // Check the file type first, because opening a pipe would block.
    if !fs::metadata(path).map_err(failed)?.is_file() {
        return Err(CredentialError::NotAFile { file });
    }
    let open = File::open(path).map_err(failed)?;
    // Use the open file's metadata, so that the file cannot be swapped between check and read.
    let metadata = open.metadata().map_err(failed)?;
    if access == Access::OwnerOnly
        && let Some(mode) = exposed(&metadata)
    {
        return Err(CredentialError::ExposedKey { file, mode });
    }

    // Allocate the full size up front, because reallocating would leave copies of a key in memory.
    // The extra byte lets the read detect the end of the file without growing the buffer.
    let length = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
    let mut bytes = Zeroizing::new(Vec::with_capacity(length.min(limit) + 1));
    open.take(limit as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    if bytes.len() > limit {
        return Err(CredentialError::FileTooLarge { file, limit });
    }
    Ok(bytes)
}

/// Returns the file's permission bits if anyone but its owner may read, write or execute it.
#[cfg(unix)]
fn exposed(metadata: &Metadata) -> Option<u32> {
    use std::os::unix::fs::MetadataExt;
    let mode = metadata.mode() & 0o777;
    let group_and_other_bits = mode & 0o077;
    if group_and_other_bits == 0 {
        return None;
    }
    Some(mode)
}

/// Returns `None`, because permissions are not checked on this platform. The operator must protect
/// the key's directory instead.
#[cfg(not(unix))]
const fn exposed(_metadata: &Metadata) -> Option<u32> {
    None
}
