"""Simulated pods: `notes` processes with their own network, name and volume, started from notes.yaml."""

import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import textwrap
import time
import urllib.error
import urllib.request

GATEWAY = "10.244.0.1"
USER = "10001"  # As in notes.yaml.


def run(*command, **options):
    return subprocess.run(command, check=True, **options)


def block(manifest, begin, joined=False):
    """Returns the YAML block that follows the line that ends with `begin`."""
    lines = manifest.split(begin + "\n", 1)[1].splitlines()
    indent = len(lines[0]) - len(lines[0].lstrip())
    end = next(i for i, line in enumerate(lines) if line and len(line) - len(line.lstrip()) < indent)
    text = textwrap.dedent("\n".join(lines[:end]))
    return text.replace("\n", " ") if joined else text


class Pod:
    """One pod of the StatefulSet. It gets a new address each time it starts."""

    last_address = 1

    def __init__(self, ordinal, directory, programs, manifest, names):
        self.name = f"notes-{ordinal}"
        self._names = names
        self._process = None
        self._log = directory / f"{self.name}.log"
        self._directory = directory
        self._volume = directory / self.name
        self.wipe()
        self._start = self._mounted(block(manifest, "- |"))
        self._stop = self._mounted(block(manifest, "- >-", joined=True))
        self._environment = {"PATH": f"{programs}:{os.environ['PATH']}", "HOSTNAME": self.name}

    def _mounted(self, script: str) -> str:
        """Replaces the mount points in `script` with the directories that simulate them."""
        script = re.sub(r"/(tls|members)/", lambda it: f"{self._directory}{it[0]}", script)
        return script.replace(" /data ", f" {self._volume} ")

    def wipe(self) -> None:
        """Gives the stopped pod an empty volume."""
        shutil.rmtree(self._volume, ignore_errors=True)
        self._volume.mkdir()
        run("chown", USER, self._volume)

    def exists(self) -> bool:
        """Returns whether the pod has been started, even if its container has exited since."""
        return self._process is not None

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command in the pod's container."""
        script = self._mounted(shlex.join(command))
        return subprocess.run(self._inside(script), env=self._environment, capture_output=True, text=True)

    def _inside(self, script, user=USER):
        command = ["ip", "netns", "exec", self.name, "setpriv", "--reuid", user, "--regid", user]
        return [*command, "--clear-groups", "sh", "-c", script]

    def start(self, lag: float, is_doomed: bool = False) -> None:
        """Starts the pod at a new address, which appears in DNS after `lag` seconds.

        The container of a pod that `is_doomed` may exit, because the pod is no member.
        """
        Pod.last_address += 1
        self.address = f"10.244.{Pod.last_address // 250}.{Pod.last_address % 250 + 1}"
        link = f"pod{Pod.last_address}"
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        run("ip", "link", "set", link, "master", "nodes", "up")
        for change in (["addr", "add", f"{self.address}/16", "dev", "eth0"], ["link", "set", "eth0", "up"]):
            run("ip", "-n", self.name, *change)
        run("ip", "-n", self.name, "link", "set", "lo", "up")
        self._names.publish(self.name, self.address, lag)
        self.is_doomed = is_doomed
        with open(self._log, "ab") as log:
            self._process = subprocess.Popen(
                self._inside(self._start), env=self._environment, stdout=log, stderr=log
            )

    def _gone(self):
        self._process = None
        run("ip", "netns", "delete", self.name)

    def kill(self):
        """Kills the pod, as if its machine had failed."""
        self._process.kill()
        self._process.wait()
        self._gone()

    def terminate(self):
        """Stops the pod as Kubernetes does: runs the preStop hook, sends SIGTERM, and waits for it."""
        hook = subprocess.run(
            self._inside(self._stop), env=self._environment, capture_output=True, timeout=60
        )
        if hook.returncode:
            print(f"{self.name}: its preStop hook failed: {hook.stderr.decode().strip()}")
        self._process.send_signal(signal.SIGTERM)
        code = self._process.wait(60)
        if code:
            raise SystemExit(f"{self.name} exited with code {code}; see {self._log}")
        self._gone()

    def ask(self, method, path, body=None, limit=5, port=8080):
        """Sends an HTTP request to the pod and returns the response body, or raises `OSError`."""
        headers = {"content-type": "application/json", "x-deadline-ms": str(int(limit * 1000))}
        url = f"http://{self.address}:{port}{path}"
        request = urllib.request.Request(url, data=body, method=method, headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=limit + 1) as answer:
                return answer.read()
        except urllib.error.HTTPError as refused:
            raise OSError(f"{self.name}, {path}: {refused}: {refused.read().decode()}") from None

    def is_ready(self):
        """Runs the readiness probe from notes.yaml."""
        process = self._process
        if process is None:
            return False
        if process.poll() not in (None, 0, -signal.SIGKILL) and not self.is_doomed:
            raise SystemExit(f"{self.name} exited unexpectedly; see {self._log}")
        try:
            self.ask("GET", "/readyz", port=8081)
        except OSError:
            return False
        return True

    def wait_ready(self, limit=60):
        since = time.monotonic()
        while not self.is_ready():
            if time.monotonic() - since > limit:
                raise SystemExit(f"{self.name} is not ready after {limit} s; see {self._log}")
            time.sleep(0.2)
        return time.monotonic() - since
