"""Runs a Prometheus that watches one cluster."""

import json
import subprocess
import time
from urllib.parse import urlencode

from cluster import NODES, PATIENCE, Cluster, free_port, request, until


class Prometheus:
    """A server that scrapes the nodes and evaluates `rules` once per second."""

    def __init__(self, cluster: Cluster, rules: str) -> None:
        self.port = free_port()
        # The alerts that have been expected, and have fired.
        self.fired: set[str] = set()
        targets = [f"127.0.0.1:{port}" for port in cluster.http.values()]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "quicraft", "static_configs": [{"targets": targets}]}],
        }
        (cluster.directory / "alerts.yml").write_text(rules)
        (cluster.directory / "prometheus.yml").write_text(json.dumps(config))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=error"]
        command = ["prometheus", *flags, f"--web.listen-address=127.0.0.1:{self.port}"]
        self.process = subprocess.Popen(command, cwd=cluster.directory)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def wait_until_ready(self) -> None:
        until("the start of Prometheus", lambda: request(self.port, "-/ready"))

    def query(self, expression: str) -> list[dict[str, str]]:
        """Returns the labels of each series in the result."""
        response = request(self.port, f"api/v1/query?{urlencode({'query': expression})}")
        if response is None:
            raise RuntimeError(f"Prometheus has failed to evaluate {expression}")
        return [series["metric"] for series in json.loads(response)["data"]["result"]]

    def wait_for(self, expression: str) -> None:
        """Waits until `expression` has a result."""
        until(expression, lambda: self.query(expression))

    def alerts(self, expression: str = "ALERTS") -> set[str]:
        return {labels["alertname"] for labels in self.query(expression)}

    def expect(self, *names: str) -> None:
        """Waits until all of these alerts are firing."""
        began = time.monotonic()
        firing = 'ALERTS{alertstate="firing"}'
        until(" and ".join(names), lambda: self.alerts(firing).issuperset(names))
        print(f"  {', '.join(names)} after {time.monotonic() - began:.0f} s", flush=True)
        self.fired.update(names)

    def expect_none(self, seconds: float = PATIENCE) -> None:
        """Waits until all nodes are ready, and no alert is firing or pending."""
        self.wait_for(f"sum(quicraft_ready) == {len(NODES)}")
        until("the end of all alerts", lambda: not self.alerts(), seconds)
