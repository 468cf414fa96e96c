"""The recorded results, and the page that is generated from them.

Each size and part has its own file with one line of JSON for each step, so that machines that run different parts do not
conflict. The results of a size are those of one commit.
"""

import inspect
import json
from collections import Counter
from pathlib import Path

DIRECTORY = Path("tests/qualification/results")
PAGE = Path("docs/qualification.md")
PASSED, FAILED, INCOMPLETE, NOT_RUN = "passed", "failed", "incomplete", "not run"

SIZES = {"default": "./test --long", "full": "./test --long --full"}

INTRODUCTION = """# Qualification

`./test --long` runs every part below on one commit, at a size that is meant to take 150 minutes on two cores.
With `--full`, it takes about a day. Both generate this page from their recorded results.

Only runs on a checkout without changes are recorded, and a run on another commit discards the earlier results.
Commits that change only these results, Markdown files or their plots do not count as another commit.
After a fix, `--keep` carries the results over to the new commit, and `--again` repeats the parts that the fix can affect.

A part consists of steps, such as a block of seeds or a fuzz target. It has *passed* if all of them have, and is *incomplete* if
a step has not run or has skipped something. Failed attempts include those of steps that passed later. Two parts run at a
time, and their minutes exclude most builds.
"""
HEADER = """| Part | Result | Steps passed | Last date | Minutes | Counts | Failed attempts |
| --- | --- | --- | --- | --- | --- | --- |"""


def not_run(name, commit, previous):
    """A record without a result, which keeps the failed attempts of the `previous` one."""
    return {"step": name, "commit": commit, "result": NOT_RUN, "failures": previous.get("failures", 0)}


def read(file):
    return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


def load(size, part, commit):
    """Returns the records of a part by the names of their steps."""
    return {record["step"]: record for record in read(DIRECTORY / size / f"{part}.jsonl") if record["commit"] == commit}


def save(size, part, records):
    new = DIRECTORY / size / f"{part}.new"
    new.parent.mkdir(parents=True, exist_ok=True)
    new.write_text("".join(json.dumps(record) + "\n" for record in records.values()))
    new.replace(new.with_suffix(".jsonl"))


def discard_other_commits(size, commit):
    for file in list((DIRECTORY / size).glob("*.jsonl")):
        if not load(size, file.stem, commit):
            file.unlink()


def latest_commit(size):
    """The commit of the latest result, or None. After a merge, the files can hold results of several commits."""
    records = [record for file in (DIRECTORY / size).glob("*.jsonl") for record in read(file) if record["result"] != NOT_RUN]
    return max(records, key=lambda record: record["date"])["commit"] if records else None


def carry_over(size: str, commit: str) -> None:
    """Lets the latest results count for `commit`. Each keeps the commit on which it ran."""
    earlier = latest_commit(size)
    for file in list((DIRECTORY / size).glob("*.jsonl")):
        records = load(size, file.stem, earlier)
        for name, record in records.items():
            if record["result"] in (PASSED, INCOMPLETE):
                records[name] = {"ran_on": earlier, **record, "commit": commit}
            else:
                records[name] = not_run(name, commit, record)
        save(size, file.stem, records)


def row(part, records):
    finished = [record for record in records if record["result"] != NOT_RUN]
    results = Counter(record["result"] for record in records)
    failures = sum(record["failures"] for record in records)
    if not finished:
        return [part, NOT_RUN, "", "", "", "", failures or ""]
    result = PASSED if results[PASSED] == len(records) else INCOMPLETE
    counts = Counter()
    for record in finished:
        counts.update(record["counts"])
    return [
        part,
        FAILED if results[FAILED] else result,
        f"{results[PASSED]} of {len(records)}",
        max(record["date"] for record in finished).partition("T")[0],
        round(sum(record["seconds"] for record in finished) / 60),
        ", ".join(f"{count:,} {unit}" for unit, count in counts.items()),
        failures,
    ]


def section(size, parts):
    heading = f"## {size.capitalize()} size\n"
    commit = latest_commit(size)
    if not commit:
        return [heading, f"No run of `{SIZES[size]}` is recorded."]
    table, notes, absent = [], [], []
    carried: dict[str, Counter[str]] = {}
    for part in parts:
        records = load(size, part.__name__, commit).values()
        cells = row(part.__name__, records)
        if cells[1] == NOT_RUN:
            absent.append(f"`{part.__name__}`")
            continue
        table.append("| " + " | ".join(map(str, cells)) + " |")
        for record in records:
            step = f"`{part.__name__}:{record['step']}`"
            if record.get("ran_on", commit) != commit:
                carried.setdefault(record["ran_on"], Counter())[part.__name__] += 1
            if record["result"] == FAILED:
                notes.append(f"- {step} failed.")
            notes += [f"- {step} skipped: {skip}" for skip in record.get("skips", [])]
    for earlier, counts in carried.items():
        steps = ", ".join(f"`{name}` ({count})" for name, count in counts.items())
        notes.append(f"- Steps that ran on commit {earlier}, before fixes that cannot affect them: {steps}.")
    if absent:
        notes.append(f"- Not run: {', '.join(absent)}.")
    return [heading, f"The results of `{SIZES[size]}` on commit {commit}:\n", HEADER, *table, *(["", *notes] if notes else [])]


def page(parts):
    sections = ["\n".join(section(size, parts)) + "\n" for size in SIZES]
    details = [f"- **{part.__name__}**: " + inspect.getdoc(part).replace("\n", "\n  ") for part in parts]
    return "\n".join([INTRODUCTION, *sections, "## Parts\n", *details, ""])
