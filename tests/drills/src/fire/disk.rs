//! A small disk for one node that can be filled or made to fail. It is an ext4 image mounted in a
//! private namespace.

use std::fs;
use std::path::{Path, PathBuf};

use super::room::{Namespace, Own};

/// The disk size in MiB, slightly more than a drill's data needs.
const MIB: u64 = 128;

/// A mounted disk image.
#[derive(Debug)]
pub(super) struct Disk {
    namespace: Namespace,
    image: PathBuf,
    at: PathBuf,
}

impl Disk {
    /// Creates and mounts a disk in the existing directory `folder`. Fails with a description if
    /// this machine does not allow it.
    pub(super) async fn make(folder: &Path) -> Result<Self, String> {
        let (image, at) = (folder.join("disk.img"), folder.join("disk"));
        fs::create_dir(&at).map_err(|error| error.to_string())?;
        let namespace = Namespace::open(Own::Mounts).await?;
        let mut disk = Self {
            namespace,
            image,
            at,
        };
        let image = disk.image.display();
        let made = format!("truncate -s {MIB}M {image} && mkfs.ext4 -q -F -m 0 {image}");
        disk.namespace.run(&made).await?;
        disk.mount().await?;
        Ok(disk)
    }

    /// Returns the node's data directory on the disk.
    pub(super) fn data(&self) -> PathBuf {
        self.at.join("data")
    }

    /// Returns the wrapper command that runs a process with access to the disk.
    pub(super) fn prefix(&self) -> Vec<String> {
        self.namespace.prefix()
    }

    /// Fills the disk completely. Concurrent writes may fail from now on.
    pub(super) async fn fill(&mut self) -> Result<(), String> {
        let at = self.at.display();
        // The second `dd` fills any space smaller than the first one's block size.
        let line = format!(
            "dd if=/dev/zero of={at}/ballast bs=64k; dd if=/dev/zero of={at}/gravel bs=1k; sync; true"
        );
        self.namespace.run(&line).await.map(drop)
    }

    /// Frees the space taken by `fill`.
    pub(super) async fn empty(&mut self) -> Result<(), String> {
        let at = self.at.display();
        let line = format!("rm -f {at}/ballast {at}/gravel && sync");
        self.namespace.run(&line).await.map(drop)
    }

    /// Makes all further writes fail, as after a hardware error.
    pub(super) async fn fail(&mut self) -> Result<(), String> {
        let line = format!("mount -o remount,abort {}", self.at.display());
        self.namespace.run(&line).await.map(drop)
    }

    /// Repairs the file system and mounts it again. The disk must not be in use.
    pub(super) async fn repair(&mut self) -> Result<(), String> {
        let (image, at) = (self.image.display(), self.at.display());
        // Exit code 1 means that `e2fsck` corrected errors.
        let line = format!("umount {at} && {{ e2fsck -p {image} || test $? -le 1; }}");
        self.namespace.run(&line).await?;
        self.mount().await
    }

    async fn mount(&mut self) -> Result<(), String> {
        let (image, at) = (self.image.display(), self.at.display());
        let line = format!("mount -o loop {image} {at}");
        self.namespace.run(&line).await.map(drop)
    }
}
