"""Summarizes the results of all runs as a Markdown table."""
import contextlib, statistics

from cases import CASES

# These figures are added up over all runs, so that a median cannot hide one.
TOTALS = ("failed", "elections")
BEGIN, END = "<!-- figures: wide-area -->", "<!-- end -->"


def summarize(runs):
    """Returns the median of each figure, or None if there is no run or one of them failed."""
    if not runs or any("error" in run for run in runs):
        return None
    names = [name for name, value in runs[0].items() if isinstance(value, (int, float))]
    return {name: (sum if name in TOTALS else statistics.median)(run[name] for run in runs) for name in names}


def cell(case, runs):
    figures = summarize(runs)
    if figures is None:
        return f"{sum('error' in run for run in runs)} of {len(runs)} runs failed" if runs else "not run"
    parts = []
    for part in case.shown.split(", "):
        with contextlib.suppress(KeyError):  # etcd has no figures for features that it lacks.
            parts.append(part.format(**figures))
    return ", ".join(parts)


def is_met(case, runs):
    """Returns whether the target is met, or None if the figures that it needs are missing."""
    kv, etcd = (summarize(runs.get(system)) for system in ("kv", "etcd"))
    if kv is None:
        return False if runs.get("kv") else None
    try:
        return case.is_met(kv, etcd or {})
    except KeyError:
        return None


def table(results: dict, with_targets: bool = True) -> str:
    """Formats the results. The documentation shows only the measurements, without the targets."""
    columns = ["Case", "`kv`", "etcd", *(["Target", "Met"] if with_targets else [])]
    lines = [f"| {' | '.join(columns)} | CPU |", f"|{' --- |' * len(columns)} ---: |"]
    settings = set()
    for case in CASES:
        if result := results.get(case.name):
            runs = result["runs"]
            cpu = max((run.get("cpu_percent", 0) for of_system in runs.values() for run in of_system), default=0)
            met = {True: "yes", False: "**no**", None: "unknown"}[result["met"]]
            cells = [case.title, cell(case, runs.get("kv")), cell(case, runs.get("etcd")), case.target, met]
            lines.append(f"| {' | '.join(cells[:len(columns)])} | {cpu:.0f}% |")
            settings.add(result["setting"])
    return "\n".join([*lines, "", *sorted(settings)])


def update_page(path, text):
    """Replaces the marked section of the page at `path` with `text`."""
    before, rest = path.read_text().split(BEGIN)
    path.write_text(f"{before}{BEGIN}\n\n{text}\n\n{rest[rest.index(END):]}")
