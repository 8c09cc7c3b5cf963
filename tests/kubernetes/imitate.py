#!/usr/bin/env python3
"""Stands in for cert-manager and for a provisioner of network volumes, in the cluster of ./cluster.

The Secrets have cert-manager's file names, key format and key usages. No certificate is issued
while the file `pause-certificates` exists in the working directory.
"""

import base64
import json
import os
import ssl
import subprocess
import time
import traceback
import urllib.request
from pathlib import Path
from typing import Any

Object = dict[str, Any]

TLS = ssl.create_default_context(cafile="api.crt")
URIS = "cert-manager.io/uri-sans"
KEY_USAGES = {"digital signature": "digitalSignature", "key encipherment": "keyEncipherment"}
EXTENDED_USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


def api(path: str, method: str = "GET", body: Object | None = None) -> Object:
    headers = {"Authorization": f"Bearer {os.environ['TOKEN']}", "Content-Type": "application/json"}
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(f"https://10.77.0.1:6443{path}", data, headers, method=method)
    with urllib.request.urlopen(request, context=TLS) as response:
        return json.load(response)


def by_name(path: str) -> dict[tuple[str, str], Object]:
    return {(item["metadata"]["namespace"], item["metadata"]["name"]): item for item in api(path)["items"]}


def extensions(spec: Object) -> list[str]:
    usages = spec.get("usages", list(KEY_USAGES))
    key_usages = [KEY_USAGES[usage] for usage in usages if usage in KEY_USAGES]
    if spec.get("isCA"):
        return ["basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign," + ",".join(key_usages)]
    return [
        "basicConstraints=critical,CA:FALSE",
        "keyUsage=critical," + ",".join(key_usages),
        "extendedKeyUsage=" + ",".join(EXTENDED_USAGES[usage] for usage in usages if usage in EXTENDED_USAGES),
        "subjectAltName=critical,URI:" + spec["uris"][0],
    ]


def issue(spec: Object, ca: Object | None) -> dict[str, str]:
    """Returns the data of a certificate's Secret. Without the Secret of a CA, it is self-signed."""
    subprocess.run("openssl ecparam -name prime256v1 -genkey -noout -out tls.key".split(), check=True)
    command = "openssl req -config /dev/null -x509 -key tls.key -out tls.crt".split()
    command += ["-days", str(int(spec["duration"].removesuffix("h")) // 24)]
    command += ["-subj", f"/CN={spec['commonName']}" if "commonName" in spec else "/"]
    for extension in extensions(spec):
        command += ["-addext", extension]
    if ca:
        for name in "tls.crt", "tls.key":
            Path(f"issuer-{name}").write_bytes(base64.b64decode(ca["data"][name]))
        command += ["-CA", "issuer-tls.crt", "-CAkey", "issuer-tls.key"]
    subprocess.run(command, check=True)
    data = {name: base64.b64encode(Path(name).read_bytes()).decode() for name in ("tls.crt", "tls.key")}
    return data | {"ca.crt": (ca["data"] if ca else data)["tls.crt"]}


def issue_certificates() -> None:
    secrets = by_name("/api/v1/secrets?fieldSelector=type%3Dkubernetes.io%2Ftls")
    issuers = by_name("/apis/cert-manager.io/v1/issuers")
    for (namespace, _), certificate in by_name("/apis/cert-manager.io/v1/certificates").items():
        spec = certificate["spec"]
        uris = ",".join(spec.get("uris", []))
        present = secrets.get((namespace, spec["secretName"]))
        issuer = issuers.get((namespace, spec["issuerRef"]["name"]))
        if not issuer or (present and present["metadata"]["annotations"][URIS] == uris):
            continue
        ca = None
        if "ca" in issuer["spec"]:
            ca = secrets.get((namespace, issuer["spec"]["ca"]["secretName"]))
            if not ca:
                continue
        metadata = spec.get("secretTemplate", {}) | {"name": spec["secretName"], "annotations": {URIS: uris}}
        secret = {"metadata": metadata, "type": "kubernetes.io/tls", "data": issue(spec, ca)}
        path = f"/api/v1/namespaces/{namespace}/secrets"
        if present:
            api(f"{path}/{spec['secretName']}", "PUT", secret)
        else:
            api(path, "POST", secret)


def provision_volumes() -> None:
    """Gives each claim a directory that every machine can mount."""
    for (namespace, name), claim in by_name("/api/v1/persistentvolumeclaims").items():
        uid = claim["metadata"]["uid"]
        directory = Path("volumes", uid).absolute()
        if "volumeName" in claim["spec"] or directory.exists():
            continue
        directory.mkdir()
        any_machine = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}
        spec = {
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_machine]}},
            "claimRef": {"namespace": namespace, "name": name, "uid": uid},
            "storageClassName": claim["spec"].get("storageClassName", ""),
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
        }
        api("/api/v1/persistentvolumes", "POST", {"metadata": {"name": uid}, "spec": spec})


if __name__ == "__main__":
    while True:
        try:
            provision_volumes()
            if not Path("pause-certificates").exists():
                issue_certificates()
        except OSError:
            traceback.print_exc()
        time.sleep(1)
