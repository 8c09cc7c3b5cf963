"""A client of the `notes` Service that never retries a write, so that every failure is seen."""

import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException

WRITERS = 2
PAUSE_SECONDS = 0.05
TIMEOUT_SECONDS = 15

# After a connection to a dead machine, the kernel sends any connection from the same port to that
# machine for two minutes, whatever the Service says by then. So no port is reused that soon.
SOURCE_PORTS = itertools.cycle(range(11_000, 32_000))


@dataclass
class Writes:
    """The outcome of the writes during one step."""

    acknowledged: int = 0
    slowest_seconds: float = 0.0
    failures: list[str] = field(default_factory=list)


def request(connection: HTTPConnection, method: str, path: str, body: str | None = None) -> tuple[int, str]:
    connection.request(method, path, body)
    response = connection.getresponse()
    return response.status, response.read().decode()


class Client:
    """Writes notes whose text is their name, and remembers those that were acknowledged."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.acknowledged: list[str] = []
        self._numbers = itertools.count()
        self._lock = threading.Lock()

    def write(self, writes: Writes) -> None:
        """Writes one note over a new connection, so that the Service chooses a pod for each write."""
        name = f"note-{next(self._numbers)}"
        source = ("", next(SOURCE_PORTS))
        began = time.monotonic()
        try:
            with closing(HTTPConnection(self.address, timeout=TIMEOUT_SECONDS, source_address=source)) as connection:
                status, text = request(connection, "PUT", f"/notes/{name}", name)
            failure = None if status == 200 else f"{status} {text}"
        except (OSError, HTTPException) as error:
            failure = repr(error)
        with self._lock:
            if failure:
                writes.failures.append(f"{time.strftime('%T')} {failure}")
            else:
                self.acknowledged.append(name)
                writes.acknowledged += 1
                writes.slowest_seconds = max(writes.slowest_seconds, time.monotonic() - began)

    @contextmanager
    def writing(self) -> Iterator[Writes]:
        """Writes in the background until the block ends."""
        writes = Writes()
        ended = threading.Event()

        def write_until_ended() -> None:
            while not ended.wait(PAUSE_SECONDS):
                self.write(writes)

        threads = [threading.Thread(target=write_until_ended) for _ in range(WRITERS)]
        for thread in threads:
            thread.start()
        try:
            yield writes
        finally:
            ended.set()
            for thread in threads:
                thread.join()

    def missing(self, names: list[str]) -> list[str]:
        """Returns the names of the notes that the cluster does not have."""
        missing = []
        with closing(HTTPConnection(self.address, timeout=TIMEOUT_SECONDS)) as connection:
            for name in names:
                status, text = request(connection, "GET", f"/notes/{name}")
                assert status in (200, 404), f"cannot read {name}: {status} {text}"
                if text != name:
                    missing.append(name)
        return missing
