#!/usr/bin/env python3
"""Runs the steps of the given parts, or of all, that have failed or not run on this commit, and records the results in
docs/qualification.md. All parts together are meant to take 150 minutes on two cores.

Several processes may run at once, also on the same part. The exit code is 0 if all selected steps have passed, apart from
those that another process is running.
"""

import argparse
import fcntl
import multiprocessing
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from fnmatch import fnmatch

import results
from parts import FIRST_SEED, LANES, OUTPUT, output_of
from results import FAILED, INCOMPLETE, NOT_RUN, PASSED

PARTS = [part for lane in LANES for part in lane]
SOURCES = ["--", ".", f":!{results.DIRECTORY}", f":!{results.PAGE}"]
STEP_TIMEOUT = "4h"


def current_commit():
    """The last commit that changed more than the results, Markdown files and their plots, or None if the checkout has changes."""
    if output_of("git", "--no-optional-locks", "status", "--porcelain", "--untracked-files=all", *SOURCES):
        return None
    return output_of("git", "log", "-1", "--format=%H", *SOURCES, ":!*.md", ":!docs/*.svg")[:8]


@contextmanager
def lock(name, flags=0):
    with open(OUTPUT / "locks" / name, "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX | flags)
        yield


class Programs:
    """Copies of the programs of one commit, which later builds and checkouts leave alone. A trial has no commit."""

    def __init__(self, commit):
        self.commit = commit
        self.directory = OUTPUT / "programs" / (commit or "trial")
        self.built = set()

    def is_built(self, copy):
        """A trial builds each program once, because a copy from an earlier trial may be outdated."""
        return copy.exists() if self.commit else copy in self.built

    def check_checkout(self):
        if self.commit and current_commit() != self.commit:
            sys.exit(f"The checkout is no longer commit {self.commit}. Commit the changes, and start again.")

    def get(self, name, build):
        """Returns the path of a copy. `build` returns that of the original."""
        copy = self.directory / name
        if self.is_built(copy):
            return copy
        with lock("build"):
            if not self.is_built(copy):
                original = build()
                self.check_checkout()
                self.directory.mkdir(parents=True, exist_ok=True)
                shutil.copy(original, copy.with_suffix(".new")).replace(copy)
                self.built.add(copy)
        return copy


def execute(step, log):
    """Runs a step, and returns the fields of its record."""
    started_at = time.monotonic()
    # `timeout` also passes signals on to all processes of the step.
    command = ["timeout", "--kill-after=1m", STEP_TIMEOUT, *map(str, step.command)]
    with open(log, "w") as file, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file) as process:
        try:
            process.wait()
        finally:
            process.terminate()
    text = log.read_text(errors="replace")
    counts = {
        unit: sum(int(match[1]) if match.groups() else 1 for match in re.finditer(pattern, text, re.MULTILINE))
        for unit, pattern in step.counts.items()
    }
    skips = [] if step.may_skip else sorted(set(re.findall(r"^skipped: (.*)", text, re.MULTILINE)))
    if process.returncode != 0:
        result = FAILED
    elif skips:
        result = INCOMPLETE
    else:
        has_done_nothing = next(iter(counts.values()), None) == 0
        result = FAILED if has_done_nothing else PASSED
    seconds = round(time.monotonic() - started_at)
    return {"result": result, "date": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), "seconds": seconds, "counts": counts, "skips": skips}


@contextmanager
def changed_records(size, part, commit):
    with lock("results"):
        results.discard_other_commits(size, commit)
        records = results.load(size, part, commit)
        yield records
        results.save(size, part, records)
        results.PAGE.write_text(results.page(PARTS))


def run_step(size, part, step, programs):
    """Returns the step's result, which may be that of an earlier run."""
    earlier = results.load(size, part, programs.commit).get(step.name, {}).get("result")
    if earlier in (PASSED, INCOMPLETE):
        print(f"{part}:{step.name}: {earlier} earlier", flush=True)
        return earlier
    log = OUTPUT / "logs" / (re.sub(r"\W+", "-", f"{part} {step.name}") + time.strftime("-%m%d-%H%M%S"))
    print(f"{part}:{step.name}: started", flush=True)
    outcome = execute(step, log)
    print(f"{part}:{step.name}: {outcome['result']} in {outcome['seconds']} s; see {log}", flush=True)
    has_failed = outcome["result"] == FAILED
    if has_failed:
        subprocess.run(["tail", "-n", "30", log])
    if step.reads_checkout:
        programs.check_checkout()
    if programs.commit:
        with changed_records(size, part, programs.commit) as records:
            if has_failed and step.is_consecutive:
                records.update({name: results.not_run(name, programs.commit, record) for name, record in records.items()})
            record = records.setdefault(step.name, results.not_run(step.name, programs.commit, {}))
            record.update(outcome, failures=record["failures"] + has_failed)
    return outcome["result"]


def run_part(define_steps, pattern, programs, options):
    """Returns whether the steps that match the pattern have passed."""
    part = define_steps.__name__
    size = "full" if options.full else "default"
    programs.check_checkout()
    try:
        steps = define_steps(programs, options)
    except subprocess.CalledProcessError as error:
        print(f"{part}: not run: {error}", flush=True)
        return False
    selected = [step for step in steps if fnmatch(step.name, pattern)]
    if not selected:
        sys.exit(f"No step of {part} matches {pattern!r}. It has:\n" + "\n".join(step.name for step in steps))
    if programs.commit:
        with changed_records(size, part, programs.commit) as records:
            earlier = records.copy()
            records.clear()
            # The results of other seeds still count.
            records.update({name: record for name, record in earlier.items() if record["result"] != NOT_RUN})
            for step in steps:
                if step.name not in records or (options.again and step in selected):
                    records[step.name] = results.not_run(step.name, programs.commit, earlier.get(step.name, {}))
    has_passed = True
    for step in selected:
        try:
            with lock(f"{part} {step.name}", fcntl.LOCK_NB):
                has_passed &= run_step(size, part, step, programs) == PASSED
        except BlockingIOError:
            print(f"{part}:{step.name}: another process is running it", flush=True)
        if step.is_consecutive and not has_passed:
            break
    return has_passed


def run_lane(selections, programs, options):
    """Runs pairs of a part and a pattern, and exits with their result."""
    passed = [run_part(part, pattern, programs, options) for part, pattern in selections]
    sys.exit(0 if all(passed) else 1)


def main():
    parts = {part.__name__: part for part in PARTS}
    parser = argparse.ArgumentParser(prog="./test --long", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART[:STEP]", help=f"{', '.join(parts)}; STEP may contain *")
    parser.add_argument("--full", action="store_true", help="use the full sizes, which take about a day")
    parser.add_argument("--first-seed", type=int, default=FIRST_SEED, metavar="SEED", help="for the simulator; default: %(default)s")
    parser.add_argument("--seeds", type=int, metavar="COUNT", help="the size of the part `seeds`; adds to the results of other seeds")
    parser.add_argument("--again", action="store_true", help="discard the earlier results of these steps first")
    recording = parser.add_mutually_exclusive_group()
    recording.add_argument("--keep", action="store_true", help="only carry the results over to this commit, after a fix")
    recording.add_argument("--trial", action="store_true", help="neither read nor record results; allows uncommitted changes")
    parser.add_argument("--page", action="store_true", help="only generate the page, as is needed after a merge")
    arguments = parser.parse_args()
    selections = [text.partition(":") for text in arguments.parts or parts]
    if unknown := [name for name, _, _ in selections if name not in parts]:
        parser.error(f"unknown part {unknown[0]}; choose from {', '.join(parts)}")
    if arguments.page:
        results.PAGE.write_text(results.page(PARTS))
        return 0
    commit = None if arguments.trial else current_commit()
    if not commit and not arguments.trial:
        sys.exit("The checkout has changes, so no result could be recorded. Commit them, or use --trial.")
    if arguments.keep and commit:
        results.carry_over("full" if arguments.full else "default", commit)
        results.PAGE.write_text(results.page(PARTS))
        return 0
    for directory in "locks", "logs":
        (OUTPUT / directory).mkdir(parents=True, exist_ok=True)
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: sys.exit("Interrupted. Run the command without --again to continue."))
    started_at = time.monotonic()
    processes = []
    for lane in LANES:
        selected = [(parts[name], pattern or "*") for name, _, pattern in selections if parts[name] in lane]
        # When this process exits, it terminates its daemons.
        process = multiprocessing.get_context("fork").Process(target=run_lane, args=(selected, Programs(commit), arguments), daemon=True)
        process.start()
        processes.append(process)
    for process in processes:
        process.join()
    has_passed = all(process.exitcode == 0 for process in processes)
    print(f"{'Passed' if has_passed else 'Not all steps have passed'} after {(time.monotonic() - started_at) / 60:.0f} minutes.")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
