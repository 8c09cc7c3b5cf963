"""Simulated pods: `kv` processes with their own network, name and volume, started from kv.yaml."""

import os
import pathlib
import re
import signal
import subprocess
import textwrap
import time
import urllib.error
import urllib.request

GATEWAY = "10.244.0.1"
USER = "10001"  # As in kv.yaml.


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
        self.name = f"kv-{ordinal}"
        self.node = ordinal + 1
        self._names = names
        self._process = None
        self._log = directory / f"{self.name}.log"
        volume = directory / self.name
        volume.mkdir()
        run("chown", USER, volume)
        script = block(manifest, "- |")
        self._start = script.replace(" /data ", f" {volume} ").replace('"/tls/', f'"{directory}/tls/')
        self._stop = block(manifest, "- >-", joined=True).replace(" /data ", f" {volume} ")
        self._environment = {"PATH": f"{programs}:{os.environ['PATH']}", "HOSTNAME": self.name}

    def _inside(self, script, user=USER):
        command = ["ip", "netns", "exec", self.name, "setpriv", "--reuid", user, "--regid", user]
        return [*command, "--clear-groups", "sh", "-c", script]

    def start(self, lag):
        """Starts the pod at a new address, which appears in DNS after `lag` seconds."""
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

    def ask(self, method, path, body=None, limit=5):
        """Sends an HTTP request to the pod and returns the response body, or raises `OSError`."""
        headers = {"content-type": "application/json", "x-deadline-ms": str(int(limit * 1000))}
        url = f"http://{self.address}:8080{path}"
        request = urllib.request.Request(url, data=body, method=method, headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=limit + 1) as answer:
                return answer.read()
        except urllib.error.HTTPError as refused:
            raise OSError(f"{self.name}, {path}: {refused}: {refused.read().decode()}") from None

    def is_ready(self):
        """Runs the readiness probe from kv.yaml."""
        if self._process is None:
            return False
        if self._process.poll() is not None:
            raise SystemExit(f"{self.name} exited unexpectedly; see {self._log}")
        try:
            self.ask("GET", "/readyz")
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


def certificates(directory, programs, count):
    """Creates the Secrets from certificates.yaml, laid out as in a pod's volume."""
    issuer = pathlib.Path(programs) / "quicraft-certs"
    ca, key, tls = directory / "ca", directory / "ca.key", directory / "tls"
    quiet = {"stdout": subprocess.DEVNULL}
    run(issuer, "ca", "init", "--cluster", "kv.example", "--out", ca, "--ca-key", key, **quiet)
    for node in map(str, range(1, count + 1)):
        issued = directory / f"issued-{node}"
        names = ["--cluster", "kv.example", "--id", node]
        run(issuer, "node", "issue", *names, "--ca", ca, "--ca-key", key, "--out", issued, **quiet)
        (tls / node).mkdir(parents=True)
        for found, name in (("ca.crt", "ca.crt"), (f"node-{node}.crt", "tls.crt"), (f"node-{node}.key", "tls.key")):
            run("install", "-m", "0440", "-g", USER, issued / found, tls / node / name)
