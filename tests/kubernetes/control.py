"""The parts of Kubernetes and cert-manager that `join-pod` uses, behind a simulated `kubectl`."""

import json
import os
import pathlib
import re
import select
import socket
import subprocess
import sys

from pods import USER, Pod, run

KUBECTL = """#!{python}
import json, socket, sys
with socket.socket(socket.AF_UNIX) as server:
    server.connect({socket!r})
    stream = server.makefile("rw")
    print(json.dumps([sys.argv[1:], sys.stdin.read() if "-" in sys.argv else ""]), file=stream, flush=True)
    code, output = json.loads(stream.readline())
print(output, end="", file=sys.stderr if code else sys.stdout)
sys.exit(code)
"""


class Control:
    """Holds the Secrets and the ConfigMap of bootstrap.yaml, laid out as in a pod's volumes."""

    def __init__(self, directory: pathlib.Path, programs: pathlib.Path, bootstrap: str) -> None:
        self.pods: list[Pod] = []
        self._directory = directory
        self._deleted_claims: set[str] = set()
        self._certs = programs / "quicraft-certs"
        self._key = ["--ca-key", directory / "ca.key", "--cluster", "notes.example"]
        run(self._certs, "ca", "init", *self._key, "--out", directory / "ca", stdout=subprocess.DEVNULL)
        (directory / "members").mkdir()
        for pod, node in re.findall(r'^  (notes-\d+): "(\d+)"$', bootstrap, re.MULTILINE):
            (directory / "members" / pod).write_text(node)
        self._apply(bootstrap)
        self._server = socket.socket(socket.AF_UNIX)
        self._server.bind(str(directory / "api"))
        self._server.listen()
        kubectl = directory / "bin" / "kubectl"
        kubectl.parent.mkdir()
        kubectl.write_text(KUBECTL.format(python=sys.executable, socket=str(directory / "api")))
        kubectl.chmod(0o755)

    def node_of(self, pod: Pod) -> str:
        return (self._directory / "members" / pod.name).read_text()

    def run_script(self, *command: str | pathlib.Path) -> int:
        """Runs a script that uses `kubectl`, and returns its exit code."""
        environment = os.environ | {"PATH": f"{self._directory / 'bin'}:{os.environ['PATH']}"}
        script = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL)
        while script.poll() is None:
            if select.select([self._server], [], [], 0.1)[0]:
                with self._server.accept()[0] as client, client.makefile("rw") as stream:
                    print(json.dumps(self._kubectl(*json.loads(stream.readline()))), file=stream)
        return script.returncode

    def _kubectl(self, arguments: list[str], given: str) -> tuple[int, str]:
        members = self._directory / "members"
        match arguments:
            case ["exec", "service/notes", "--", *command]:
                result = next(pod for pod in self.pods if pod.is_ready()).execute(*command)
                return result.returncode, result.stderr if result.returncode else result.stdout
            case ["get", "configmap", "notes-members", "-o", _]:
                return 0, "".join(f"{file.name} {file.read_text()}\n" for file in members.iterdir())
            case ["patch", "configmap", "notes-members", "--type", "merge", "--patch", patch]:
                for name, node in json.loads(patch)["data"].items():
                    (members / name).write_text(node)
            case ["apply", "-f", "-"]:
                self._apply(given)
            case ["wait", *_]:
                pass  # Certificates are issued immediately.
            case ["delete", "pvc", claim, *_]:
                self._deleted_claims.add(claim)
            case ["delete", "pod", name, *_]:
                self._recreate(next(pod for pod in self.pods if pod.name == name))
            case _:
                return 1, f"the simulated kubectl does not know {arguments}\n"
        return 0, ""

    def _recreate(self, pod: Pod) -> None:
        if pod.exists():
            pod.kill()
        if f"data-{pod.name}" in self._deleted_claims:
            self._deleted_claims.remove(f"data-{pod.name}")
            pod.wipe()
        pod.start(lag=1)

    def _apply(self, manifest: str) -> None:
        """Issues the node certificates in `manifest`."""
        pattern = r'secretName: (notes-\d+)\n(?: *#.*\n)* *uris: \["spiffe://notes.example/node/(\d+)"\]'
        for pod, node in re.findall(pattern, manifest):
            issued, secret = self._directory / f"issued-{node}", self._directory / "tls" / pod
            options = ["--id", node, "--ca", self._directory / "ca", "--out", issued]
            run(self._certs, "node", "issue", *self._key, *options, stdout=subprocess.DEVNULL)
            secret.mkdir(parents=True, exist_ok=True)
            for found, name in ("ca.crt", "ca.crt"), (f"node-{node}.crt", "tls.crt"), (f"node-{node}.key", "tls.key"):
                run("install", "-m", "0440", "-g", USER, issued / found, secret / name)
