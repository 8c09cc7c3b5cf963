"""Three sites, each a new network namespace that can reach only the other two, through `wire`."""
import ctypes, json, os, socket, subprocess

SITES = (1, 2, 3)
CLONE_NEWNET = 0x40000000
libc = ctypes.CDLL(None, use_errno=True)


def address(site):
    return f"192.0.2.{site}"


def sh(*words, **options):
    """Runs a command and returns its output. Raises an error that includes the command's stderr."""
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, **options)
    if done.returncode:
        raise RuntimeError(f"{words[0]} failed with status {done.returncode}: {done.stderr.strip()}")
    return done.stdout


class Network:
    """The namespaces and the processes in them. `close` removes both."""

    def __init__(self, directory):
        self.directory, self.created, self.children = directory, [], []
        self.name = {site: f"quicraft-wan-{os.getpid()}-{site}" for site in SITES}

    def build(self, wire):
        """Creates the sites, and moves this thread into one so that it cannot reach other hosts."""
        for name in self.name.values():
            sh("ip", "netns", "add", name)
            self.created.append(name)
        self.wire = subprocess.Popen([wire, *self.created], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.children.append(self.wire)
        self.wire.stdout.readline()
        for site, name in self.name.items():
            sh("ip", "-n", name, "-batch", "-", input=(
                "link set lo up\nlink set wan txqueuelen 20000 up\n"
                f"addr add {address(site)}/32 dev wan\nroute add 192.0.2.0/24 dev wan\n"))
        self.enter(1)

    def enter(self, site):
        with open(f"/run/netns/{self.name[site]}") as namespace:
            if libc.setns(namespace.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), f"cannot enter the namespace of site {site}")

    def set_tcp_congestion(self, name):
        """Selects the congestion controller for new TCP connections between sites."""
        for namespace in self.name.values():
            sh("ip", "-n", namespace, "route", "replace", "192.0.2.0/24", "dev", "wan", "congctl", name)

    def socket(self, site):
        self.enter(site)
        sock = socket.socket()
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setblocking(False)
        return sock

    def start(self, site, log, *words):
        """Starts a process at `site`, and appends its output to the file `log`."""
        env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        with open(self.directory / log, "a") as out:
            child = subprocess.Popen(["ip", "netns", "exec", self.name[site], *map(str, words)],
                                     stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=env)
        self.children.append(child)
        return child

    def command(self, line):
        print(line, file=self.wire.stdin, flush=True)
        return json.loads(self.wire.stdout.readline())

    def set(self, source=0, destination=0, **settings):
        """Changes settings of the line between two sites. Site 0 stands for all sites."""
        for name, value in settings.items():
            if not self.command(f"set {source} {destination} {name} {value}"):
                raise ValueError(f"the wire has no setting {name}")

    def shape(self, rtt_ms, mbit=100, **settings):
        """Configures all lines. By default, a line's queue holds one round trip of traffic."""
        self.set(**{"delay_ms": rtt_ms / 2, "mbit": mbit, "queue_ms": max(rtt_ms, 10), **settings})

    def stats(self):
        return self.command("stats")

    def close(self):
        for child in reversed(self.children):
            child.kill()
            child.wait()
        for name in self.created:
            subprocess.run(["ip", "netns", "delete", name])
