//! Disks and networks that can fail, built in Linux namespaces.
//!
//! A shell keeps each namespace alive, and its mounts and interfaces disappear when the shell
//! exits. The shell exits when its input pipe closes, so nothing is left on the machine however
//! this process ends.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::limits::ROOM;

/// The kind of namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A mount namespace.
    Mounts,
    /// A network namespace.
    Network,
}

impl Kind {
    const fn unshare(self) -> &'static [&'static str] {
        match self {
            Self::Mounts => &["--mount", "--propagation", "private"],
            Self::Network => &["--net"],
        }
    }

    const fn nsenter(self) -> (&'static str, &'static str) {
        match self {
            Self::Mounts => ("mount", "mnt"),
            Self::Network => ("net", "net"),
        }
    }
}

/// A namespace and the shell that keeps it alive.
#[derive(Debug)]
pub(super) struct Namespace {
    kind: Kind,
    pid: u32,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
    // Dropping this kills the shell.
    _shell: Child,
}

impl Namespace {
    /// Creates a namespace. Fails with a description if this machine does not allow it.
    pub(super) async fn open(kind: Kind) -> Result<Self, String> {
        let mut shell = Command::new("unshare")
            .args(kind.unshare())
            .arg("sh")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot run unshare: {error}"))?;
        let pipes = shell.stdin.take().zip(shell.stdout.take());
        let (Some((stdin, stdout)), Some(pid)) = (pipes, shell.id()) else {
            return Err("cannot open pipes to the shell".to_owned());
        };
        let mut namespace = Self {
            kind,
            pid,
            stdin,
            lines: BufReader::new(stdout).lines(),
            _shell: shell,
        };
        let entered = namespace.run("true").await;
        entered.map_err(|why| format!("cannot create a namespace ({why})"))?;
        Ok(namespace)
    }

    pub(super) const fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the wrapper command that runs a program in this namespace without forking.
    pub(super) fn prefix(&self) -> Vec<String> {
        let (flag, file) = self.kind.nsenter();
        let namespace = format!("--{flag}=/proc/{}/ns/{file}", self.pid);
        vec!["nsenter".to_owned(), namespace, "--".to_owned()]
    }

    /// Runs a shell command in this namespace. Returns its output, or a description of the failure.
    pub(super) async fn run(&mut self, line: &str) -> Result<String, String> {
        let asked = format!("({line}) </dev/null 2>&1; s=$?; echo; echo \"=$s\"\n");
        let answer = async {
            let sent = self.stdin.write_all(asked.as_bytes()).await;
            sent.map_err(|_| "the shell has exited".to_owned())?;
            let mut said = Vec::new();
            loop {
                match self.lines.next_line().await {
                    Ok(Some(end)) if end.starts_with('=') => {
                        let text = said.join("\n").trim().to_owned();
                        return if end == "=0" {
                            Ok(text)
                        } else {
                            Err(format!("{line}: {text}"))
                        };
                    }
                    Ok(Some(other)) => said.push(other),
                    Ok(None) | Err(_) => return Err("the shell has exited".to_owned()),
                }
            }
        };
        let late = || format!("{line}: timed out after {} s", ROOM.as_secs());
        timeout(ROOM, answer).await.unwrap_or_else(|_| Err(late()))
    }
}

/// The disk size in MiB, slightly more than a drill's data needs.
const MIB: u64 = 128;

/// A small disk that can be filled or made to fail: an ext4 image mounted in a private namespace.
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
        let namespace = Namespace::open(Kind::Mounts).await?;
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

/// A virtual network in which each node has its own namespace and a cable (a veth pair) to a
/// bridge. Pulling a cable drops packets silently, as it would between real machines.
#[derive(Debug)]
pub(super) struct Cables {
    hub: Namespace,
    namespaces: Vec<Namespace>,
    net: u8,
}

impl Cables {
    /// Creates a cable for each of `nodes` nodes and one for this process. Fails with a description
    /// if this machine does not allow it.
    pub(super) async fn lay(nodes: u8) -> Result<Self, String> {
        let own = std::process::id();
        // 198.18.0.0/15 is reserved for benchmarking and is not routed. Choose the subnet by PID so
        // that two runs on one machine do not collide.
        let net = u8::try_from(own % 250).unwrap_or(0);
        let mut hub = Namespace::open(Kind::Network).await?;
        hub.run("ip link add hub type bridge && ip link set hub up")
            .await?;
        let mut cables = Self {
            hub,
            namespaces: Vec::new(),
            net,
        };
        for node in 1..=nodes {
            let mut namespace = Namespace::open(Kind::Network).await?;
            let (pid, host) = (namespace.pid(), cables.host(u64::from(node)));
            cables.port(node, "eth0", pid).await?;
            let up = format!(
                "ip link set lo up && ip addr add {host}/24 dev eth0 && ip link set eth0 up"
            );
            namespace.run(&up).await?;
            cables.namespaces.push(namespace);
        }
        let (name, host) = (format!("kv{own}"), cables.host(254));
        cables.port(0, &name, own).await?;
        // This process's end is outside the namespaces. It disappears together with the hub.
        let line = format!("ip addr add {host}/24 dev {name} && ip link set {name} up");
        let outside = tokio::process::Command::new("sh")
            .args(["-c", &line])
            .output()
            .await
            .map_err(|error| error.to_string())?;
        if !outside.status.success() {
            return Err(String::from_utf8_lossy(&outside.stderr).into_owned());
        }
        Ok(cables)
    }

    /// Returns the IP address of a node.
    pub(super) fn host(&self, node: u64) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.net, u8::try_from(node).unwrap_or(0))
    }

    /// Returns the wrapper command that runs a process in the namespace of the node at index
    /// `place`.
    pub(super) fn prefix(&self, place: usize) -> Vec<String> {
        self.namespaces
            .get(place)
            .map(Namespace::prefix)
            .unwrap_or_default()
    }

    pub(super) async fn pull(&mut self, node: u64) -> Result<(), String> {
        self.hub
            .run(&format!("ip link set port{node} down"))
            .await
            .map(drop)
    }

    pub(super) async fn plug(&mut self, node: u64) -> Result<(), String> {
        self.hub
            .run(&format!("ip link set port{node} up"))
            .await
            .map(drop)
    }

    /// Creates a cable from the hub to the network namespace of process `pid`.
    async fn port(&mut self, port: u8, name: &str, pid: u32) -> Result<(), String> {
        let line = format!(
            "ip link add port{port} type veth peer name {name} netns {pid} && \
             ip link set port{port} master hub && ip link set port{port} up"
        );
        self.hub.run(&line).await.map(drop)
    }
}
