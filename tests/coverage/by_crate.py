"""Summarises line coverage from an lcov file, by crate and by file.

Test code is excluded: everything from the `#[cfg(test)]` before a `mod tests {` onwards, and every
file that is only compiled for tests.
"""

import os
import re
import sys

CRATES = ("identity", "certs", "transport", "storage", "manager", "admin", "quicraft")
# The `testing` module of the `quicraft` crate is public, unlike those of the other crates.
TESTS_ONLY = re.compile(r"/(tests|golden|golden_table|heartbeat_golden|explored|(?<!quicraft/src/)testing|\w+_tests)(\.rs|/)")
BELOW = 95


def files(path):
    """Yields each file's name and the execution count of each of its lines."""
    name, counts = None, {}
    for row in open(path, encoding="utf-8"):
        if row.startswith("SF:"):
            name, counts = row[3:].strip(), {}
        elif row.startswith("DA:"):
            line, count = row[3:].split(",")[:2]
            counts[int(line)] = max(counts.get(int(line), 0), int(count))
        elif row.startswith("end_of_record") and name:
            yield name, counts


def without_tests(name, counts):
    with open(name, encoding="utf-8") as source:
        text = source.read()
    at = text.find("#[cfg(test)]\nmod tests {")
    if at < 0:
        return counts
    end = text.count("\n", 0, at)
    return {line: count for line, count in counts.items() if line <= end}


def main():
    top = os.getcwd() + os.sep
    known = {}
    for name, counts in files(sys.argv[1]):
        if not name.startswith(top):
            continue
        path = name[len(top):]
        if path.split(os.sep)[0] not in CRATES or "/src/" not in path or TESTS_ONLY.search(path):
            continue
        of = known.setdefault(path, {})
        for line, count in without_tests(name, counts).items():
            of[line] = max(of.get(line, 0), count)
    reached = {path: sum(1 for count in of.values() if count) for path, of in known.items()}
    for crate in CRATES:
        paths = [path for path in known if path.startswith(crate + os.sep)]
        lines, hit = sum(len(known[path]) for path in paths), sum(reached[path] for path in paths)
        if lines:
            print(f"{crate:<12}{hit:6} of {lines:6} lines  {100 * hit / lines:5.1f} %")
    print(f"\nfiles below {BELOW} %:")
    for path in sorted(known, key=lambda path: reached[path] / max(1, len(known[path]))):
        share = 100 * reached[path] / max(1, len(known[path]))
        if known[path] and share < BELOW:
            print(f"{share:6.1f} %  {len(known[path]) - reached[path]:4} missed  {path}")
    if "--lines" in sys.argv:
        print("\nlines that no test reaches:")
        for path in sorted(known):
            missed = [line for line, count in sorted(known[path].items()) if not count]
            if missed:
                print(f"{path}: {', '.join(map(str, missed))}")


main()
