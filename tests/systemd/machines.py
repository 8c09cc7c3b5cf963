"""Runs machines that each have a real systemd as their first process, in Linux namespaces."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

PACKAGES = "systemd,dbus,sudo,curl,iproute2,procps,openssh-server,rsync,python3,faketime"
CGROUPS = Path("/sys/fs/cgroup")
# The variable with the directory for the machines' files. It is set only inside the namespaces.
WORK = "QUICRAFT_MACHINES"
# Moves the shell into the cgroup in its first argument, and executes the other arguments.
IN_CGROUP = ["sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"']
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--cgroup", "--kill-child", "--mount-proc"]
TIMEOUT_SECONDS = 180


def host(*command: str | Path) -> str:
    """Runs a command outside the machines, and returns its output."""
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.5)


def install_debian(root: Path) -> None:
    """Installs the machines' root file system, unless an earlier run has done so."""
    if root.exists():
        return
    print(f"installing Debian in {root}", flush=True)
    partial = root.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    # In its own namespace, an interrupted debootstrap leaves nothing mounted.
    debootstrap = ["debootstrap", "--variant=minbase", f"--include={PACKAGES}", "trixie", partial]
    host("unshare", "--mount", *debootstrap)
    partial.rename(root)


def remove_cgroup(cgroup: Path) -> None:
    """Kills the processes in a cgroup, and removes it together with its descendants."""
    (cgroup / "cgroup.kill").write_text("1")
    events = cgroup / "cgroup.events"
    wait_until(f"{cgroup} is empty", lambda: "populated 0" in events.read_text())
    host("find", cgroup, "-depth", "-type", "d", "-delete")


def isolate() -> Path:
    """Runs this script again in new namespaces and a new cgroup, so that nothing outlives it.

    Returns only inside the namespaces, with a directory for the machines' files.
    """
    if WORK in os.environ:
        host("mount", "-t", "cgroup2", "none", CGROUPS)
        host("ip", "link", "add", "lan", "up", "type", "bridge")
        return Path(os.environ[WORK])

    hierarchy = host("findmnt", "--noheadings", "--first-only", "-t", "cgroup2", "-o", "TARGET")
    own = host("sed", "-n", "s/^0:://p", "/proc/self/cgroup")
    cgroup = Path(f"{hierarchy}{own}/quicraft-systemd-{os.getpid()}")
    cgroup.mkdir()
    with tempfile.TemporaryDirectory(prefix="quicraft-systemd-") as work:
        try:
            command = [*IN_CGROUP, cgroup, *UNSHARE, sys.executable, *sys.argv]
            sys.exit(subprocess.call(command, env=os.environ | {WORK: work}))
        finally:
            remove_cgroup(cgroup)


class Machine:
    """A machine at 10.0.0.NUMBER, with a volume at /var/lib/notes and no route to the outside."""

    def __init__(self, number: int, root: Path, work: Path) -> None:
        self.number = number
        self.name = f"machine-{number}"
        self.address = f"10.0.0.{number}"
        self.root = root
        self.directory = work / self.name
        self.directory.mkdir()

    def boot(self) -> None:
        """Starts the machine, and waits until it has reached multi-user.target."""
        (CGROUPS / self.name).mkdir()
        script = Path(__file__).resolve().with_name("boot")
        unshare = [*IN_CGROUP, CGROUPS / self.name, *UNSHARE, "--uts", "--ipc"]
        self.process = subprocess.Popen(
            [*unshare, script, self.root, self.address], cwd=self.directory, stdin=subprocess.PIPE
        )
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        wait_until(f"{self.name} has its namespaces", children.read_text)
        self.pid = children.read_text().strip()
        peer = ["peer", "eth0", "netns", self.pid]
        host("ip", "link", "add", self.name, "master", "lan", "up", "type", "veth", *peer)
        self.process.stdin.close()
        # Until systemd runs, a command would still see the host's files.
        program = Path(f"/proc/{self.pid}/comm")
        wait_until(f"{self.name} runs systemd", lambda: program.read_text() == "systemd\n")
        self.wait_for("systemctl is-active multi-user.target")

    def cut_power(self) -> None:
        host("ip", "link", "delete", self.name)
        remove_cgroup(CGROUPS / self.name)
        self.process.wait()

    def path(self, path: str) -> Path:
        """Returns the host's path to a file on the running machine. Relative paths begin at /root."""
        return Path(f"/proc/{self.pid}/root{Path('/root', path)}")

    def spawn(self, script: str) -> subprocess.Popen[str]:
        """Starts a shell script as root, in /root."""
        environment = ["env", "-i", "--chdir=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"]
        shell = ["bash", "-e", "-o", "pipefail", "-c", script]
        return subprocess.Popen(
            ["nsenter", "--all", "--target", self.pid, *environment, *shell],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, script: str) -> str:
        """Runs a script that must succeed, and returns its output."""
        process = self.spawn(script)
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        assert process.returncode == 0, f"`{script}` has failed on {self.name}:\n{output}"
        return output.strip()

    def succeeds(self, script: str) -> bool:
        process = self.spawn(script)
        process.communicate(timeout=TIMEOUT_SECONDS)
        return process.returncode == 0

    def wait_for(self, script: str) -> None:
        wait_until(f"`{script}` succeeds on {self.name}", lambda: self.succeeds(script))

    def show(self, name: str, unit: str = "notes") -> str:
        """Returns a property of a unit."""
        return self.run(f"systemctl show --value --property {name} {unit}")

    def wait_for_property(self, name: str, value: str, unit: str = "notes") -> None:
        what = f"{unit} has {name}={value} on {self.name}"
        wait_until(what, lambda: self.show(name, unit) == value)
