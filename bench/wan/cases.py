"""The rows of the table: what each case runs, which figures it shows, and its target."""
import dataclasses, functools, typing

import scenarios


@dataclasses.dataclass
class Case:
    name: str
    title: str
    scenario: typing.Callable
    # The approximate CPU use of one run, in cores. It decides how many runs share the machine.
    cores: float
    # A format string for one system's figures.
    shown: str
    target: str
    # Returns whether the target is met, given the figures of kv and of etcd.
    is_met: typing.Callable


def round_trip(ms):
    return Case(f"rtt-{ms}", f"Round trip of {ms} ms", functools.partial(scenarios.small_writes, rtt_ms=ms), 0.25,
                "{p50_ms:.0f} ms median, {failed} failed", "The cluster forms and no write fails",
                lambda kv, etcd: kv["failed"] == 0 and kv["writes_per_s"] > 0)


def slower_path(name, title, scenario):
    return Case(name, title, scenario, 0.25, "{writes_per_s:.1f} writes/s, gap {gap_s:.1f} s, {failed} failed",
                "No gap over 2 s, no failure, 0.9 of etcd's rate",
                lambda kv, etcd: kv["gap_s"] <= 2 and kv["failed"] == 0
                and kv["writes_per_s"] >= 0.9 * etcd["writes_per_s"])


def large_values(name, condition, ratio=1.0, **path):
    return Case(f"values-{name}", f"64 KiB values at 70 ms, {condition}",
                functools.partial(scenarios.large_values, **path), 1.3, "{mb_per_s:.1f} MB/s",
                f"At least {ratio} of etcd", lambda kv, etcd: kv["mb_per_s"] >= ratio * etcd["mb_per_s"])


def catch_up(name, condition, **path):
    return Case(f"catch-up-{name}", f"Catch-up of 200 MB at 150 ms, {condition}",
                functools.partial(scenarios.catch_up, **path), 0.7, "{seconds:.1f} s", "At most 1.1 of etcd",
                lambda kv, etcd: kv["seconds"] <= 1.1 * etcd["seconds"])


CASES = [
    *(round_trip(ms) for ms in (1, 70, 150, 300)),
    slower_path("upload", "A TCP upload fills the 200 ms queue of a 20 Mbit/s line", scenarios.competing_upload),
    slower_path("rtt-triples", "The round trip rises from 70 to 210 ms", scenarios.longer_round_trip),
    large_values("clean", "no loss", ratio=0.9),
    *(large_values(f"loss-{loss}", f"{loss}% loss", loss_percent=loss) for loss in (0.1, 1, 3)),
    large_values("reordering", "0.1% of packets 3 ms late", reorder_percent=0.1, reorder_ms=3),
    catch_up("clean", "no loss"),
    catch_up("jitter", "5 ms of jitter", jitter_ms=5),
    catch_up("loss", "0.5% loss", loss_percent=0.5),
    Case("sharing", "Sharing a 20 Mbit/s line with TCP CUBIC", scenarios.shared_line, 0.5,
         "{share_percent:.0f}%, CUBIC {upload_percent:.0f}%", "Each side gets at least 25%",
         lambda kv, etcd: min(kv["share_percent"], kv["upload_percent"]) >= 25),
    Case("small-writes", "Small writes next to 64 KiB values at 70 ms", scenarios.small_next_to_large, 1.3,
         "{p99_ms:.0f} ms p99, {elections} elections", "p99 at most 1.1 of etcd's, no election",
         lambda kv, etcd: kv["p99_ms"] <= 1.1 * etcd["p99_ms"] and kv["elections"] == 0),
    Case("zone", "Preferred leader zone at 70 ms", scenarios.preferred_zone, 0.2,
         "{p50_ms:.0f} ms median, again {return_s:.0f} s after an outage",
         "Under 85 ms, and again within 30 s", lambda kv, etcd: kv["p50_ms"] < 85 and kv["return_s"] <= 30),
]
