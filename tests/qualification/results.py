"""The recorded results, and the page that is generated from them.

Each part has its own file with one line of JSON for each step, so that machines that run different parts do not conflict.
"""

import inspect
import json
from collections import Counter
from pathlib import Path

DIRECTORY = Path("tests/qualification/results")
PAGE = Path("docs/qualification.md")
PASSED, FAILED, INCOMPLETE, NOT_RUN = "passed", "failed", "incomplete", "not run"

INTRODUCTION = """# Qualification

`./test --long` generates this page from its recorded results. It records only runs on a checkout without changes.

A part consists of steps, such as a block of seeds or a fuzz target. It has *passed* if all of them have, and is *incomplete* if
a step has not run or has skipped something. Failed attempts include those of steps that passed later.

| Part | Result | Steps passed | Commits | Last date | Minutes | Counts | Failed attempts |
| --- | --- | --- | --- | --- | --- | --- | --- |"""


def not_run(name, previous):
    """A record without a result, which keeps the failed attempts of the `previous` one."""
    return {"step": name, "result": NOT_RUN, "failures": previous.get("failures", 0)}


def load(part):
    """Returns the records of a part by the names of their steps."""
    file = DIRECTORY / f"{part}.jsonl"
    lines = file.read_text().splitlines() if file.exists() else []
    return {record["step"]: record for record in map(json.loads, lines)}


def save(part, records):
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    new = DIRECTORY / f"{part}.new"
    new.write_text("".join(json.dumps(record) + "\n" for record in records.values()))
    new.replace(new.with_suffix(".jsonl"))


def row(part, records):
    finished = [record for record in records if record["result"] != NOT_RUN]
    results = Counter(record["result"] for record in records)
    failures = sum(record["failures"] for record in records)
    if not finished:
        return [part, NOT_RUN, "", "", "", "", "", failures or ""]
    result = PASSED if results[PASSED] == len(records) else INCOMPLETE
    counts = Counter()
    for record in finished:
        counts.update(record["counts"])
    commits = Counter(record["commit"] for record in finished)
    return [
        part,
        FAILED if results[FAILED] else result,
        f"{results[PASSED]} of {len(records)}",
        ", ".join(commit if len(commits) == 1 else f"{commit} ({steps} of the steps)" for commit, steps in commits.items()),
        max(record["date"] for record in finished),
        round(sum(record["seconds"] for record in finished) / 60),
        ", ".join(f"{count:,} {unit}" for unit, count in counts.items()),
        failures,
    ]


def page(parts):
    table, details = [], []
    for part in parts:
        records = load(part.__name__).values()
        table.append("| " + " | ".join(map(str, row(part.__name__, records))) + " |")
        details.append(f"- **{part.__name__}**: " + inspect.getdoc(part).replace("\n", "\n  "))
        for record in records:
            if record["result"] == FAILED:
                details.append(f"  - `{record['step']}` failed.")
            details += [f"  - `{record['step']}` skipped: {skip}" for skip in record.get("skips", [])]
    return "\n".join([INTRODUCTION, *table, "", "## Parts", "", *details, ""])
