"""Clients of the `notes` Service. Each write goes to a ready pod and is retried until acknowledged."""

import random
import threading
import time


class Load:
    """Writer threads that record their acknowledged writes."""

    KEYS = 200

    def __init__(self, pods, writers=3):
        self._pods = pods
        self._ready = []
        self._ended = threading.Event()
        self.acknowledged = [{} for _ in range(writers)]
        self.slowest = 0.0
        self._threads = [threading.Thread(target=self._write, args=(i,)) for i in range(writers)]
        self._threads.append(threading.Thread(target=self._probe))
        for thread in self._threads:
            thread.daemon = True
            thread.start()

    def _probe(self):
        while not self._ended.is_set():
            self._ready = [pod for pod in list(self._pods) if pod.is_ready()]
            time.sleep(0.5)

    def _write(self, writer):
        number = 0
        while not self._ended.is_set():
            number += 1
            key, since = f"{writer}-{number % self.KEYS}", time.monotonic()
            while not self._put(key, number):
                if self._ended.is_set():
                    return
                time.sleep(0.05)
            self.acknowledged[writer][key] = number
            self.slowest = max(self.slowest, time.monotonic() - since)
            time.sleep(0.005)

    def _put(self, key, number):
        try:
            random.choice(self._ready).ask("PUT", f"/notes/{key}", str(number).encode())
        except (OSError, IndexError):
            return False
        return True

    def count(self):
        """Returns the number of writes acknowledged so far."""
        return sum(max(written.values(), default=0) for written in self.acknowledged)

    def lost(self, pod):
        """Returns the keys for which `pod` has a value older than the last acknowledged one."""
        lost = []
        for written in self.acknowledged:
            for key, number in list(written.items()):
                found = int(pod.ask("GET", f"/notes/{key}"))
                if found < number:
                    lost.append(f"{key}: {found} instead of {number}")
        return lost

    def end(self):
        self._ended.set()
        for thread in self._threads:
            thread.join(30)
