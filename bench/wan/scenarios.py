"""The scenarios. Each sets up one cluster, awaits `begin`, measures, and returns its figures.

`begin` returns once all scenarios that run side by side have finished their setup.
"""
import asyncio

from load import Upload, Writers, clock
from systems import Kv, until

SMALL, LARGE = 128, 65536
# The time that a load runs before it is measured.
WARM_UP_S = 2


async def form_with_leaders_at_site_1(system, **path):
    system.network.shape(**path)
    await system.form()
    await system.move_leaders(1)


async def measure(writers, seconds):
    start = clock()
    await asyncio.sleep(seconds)
    end = clock()
    await writers.stop()
    return writers.between(start, end)


async def small_writes(system, begin, rtt_ms):
    """The cluster forms on the path, and its leaders stay wherever they were elected."""
    system.network.shape(rtt_ms)
    formed_s = await system.form()
    await begin()
    return {"formed_s": formed_s, **await measure(Writers(system, 4, SMALL, pause=0.02), 4)}


def prepare_uploads(system):
    """Prepares an upload to each follower. Existing connections keep their congestion controller."""
    system.network.set_tcp_congestion("cubic")
    return [Upload(system.network, site) for site in (2, 3)]


async def competing_upload(system, begin):
    await form_with_leaders_at_site_1(system, rtt_ms=70, mbit=20, queue_ms=200)
    uploads = prepare_uploads(system)
    await begin()
    writers = Writers(system, 4, SMALL)
    await asyncio.sleep(1)
    for upload in uploads:
        upload.start(12)
    figures = await measure(writers, 12)
    return {**figures, "upload_mb_per_s": min([await upload.bytes_per_s() for upload in uploads]) / 1e6}


async def longer_round_trip(system, begin):
    await form_with_leaders_at_site_1(system, rtt_ms=70)
    await begin()
    writers = Writers(system, 4, SMALL)
    await asyncio.sleep(1)
    system.network.set(delay_ms=105)
    return await measure(writers, 12)


async def large_values(system, begin, **path):
    await form_with_leaders_at_site_1(system, rtt_ms=70, **path)
    await begin()
    writers = Writers(system, 32, LARGE)
    await asyncio.sleep(WARM_UP_S)
    return await measure(writers, 4)


async def small_next_to_large(system, begin):
    await form_with_leaders_at_site_1(system, rtt_ms=70)
    await begin()
    terms = await system.terms()
    large, small = Writers(system, 32, LARGE), Writers(system, 8, SMALL)
    await asyncio.sleep(WARM_UP_S)
    figures, bulk = await asyncio.gather(measure(small, 5), measure(large, 5))
    return {**figures, "bulk_mb_per_s": bulk["mb_per_s"], "elections": await system.terms() - terms}


async def shared_line(system, begin):
    """Large writes start two seconds after the uploads. A share counts only the useful bytes."""
    mbit, seconds = 20, 20
    await form_with_leaders_at_site_1(system, rtt_ms=70, mbit=mbit)
    uploads = prepare_uploads(system)
    await begin()
    await asyncio.sleep(0.5)
    for upload in uploads:
        upload.start(seconds + 2)
    await asyncio.sleep(2)
    figures = await measure(Writers(system, 16, LARGE), seconds)
    line = mbit * 1e6 / 8
    # Subtract the most that an upload can have sent before the writes started.
    rate = min([await upload.bytes_per_s() for upload in uploads])
    upload_share = max(0, rate * (seconds + 2) - line * 2) / seconds / line
    return {**figures, "share_percent": 1e8 * figures["mb_per_s"] / line, "upload_percent": 100 * upload_share}


async def catch_up(system, begin, **path):
    """Site 3 is down while 200 MB are written. The time runs from the start of its process."""
    size = 16384
    await system.form()
    await system.move_leaders(1)
    system.kill(3)
    fill = Writers(system, 16, size, keys=1 << 30, count=200_000_000 // size)
    await asyncio.gather(*fill.tasks)
    if len(fill.errors) > len(fill.done) / 100:
        raise RuntimeError(f"{len(fill.errors)} writes failed before the catch-up: {fill.errors[0]}")
    await begin()
    system.network.shape(150, **path)
    await asyncio.sleep(1)
    wanted = await system.groups(1)
    missing = None

    async def caught_up():
        nonlocal missing
        have = await system.groups(3)
        missing = [leader["applied"] - (own["applied"] or 0) for own, leader in zip(have, wanted, strict=True)]
        return max(missing) <= 0

    def sent_mb():
        lines = system.network.stats()["lines"]
        return (lines["1>3"]["bytes"] + lines["2>3"]["bytes"]) / 1e6

    before = sent_mb()
    system.start(3)
    try:
        seconds = await until(caught_up, 45, "the node did not catch up")
    except RuntimeError as error:
        raise RuntimeError(f"{error}: {sent_mb() - before:.0f} MB sent, entries missing: {missing}") from None
    return {"seconds": seconds, "sent_mb": sent_mb() - before}


async def preferred_zone(system, begin):
    """Site 1 is preferred, and is then cut off for a while. etcd has no zones, so it is only measured
    at its leader."""
    system.network.shape(70)
    system.zones = isinstance(system, Kv)
    await system.form()
    await (system.prefer_leaders_at(1) if system.zones else system.move_leaders(1))
    await begin()
    figures = await measure(Writers(system, 2, SMALL), 3)
    if not system.zones:
        return figures

    def set_loss(percent):
        system.network.set(1, 0, loss_percent=percent)
        system.network.set(0, 1, loss_percent=percent)

    async def failed_over():
        return all(group["leader"] in (2, 3) for group in await system.groups(2))

    async def fast_again():
        if await system.leads_all(1):
            return (await measure(Writers(system, 2, SMALL), 1))["p50_ms"] < 85

    set_loss(100)
    await until(failed_over, 30, "the other zones did not take over")
    await asyncio.sleep(3)
    set_loss(0)
    return {**figures, "return_s": await until(fast_again, 60, "writes did not become fast again")}
