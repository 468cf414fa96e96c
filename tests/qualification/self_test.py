#!/usr/bin/env python3
"""Tests run.py with stand-in steps in a temporary repository."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import parts
import results
import run

# Each step runs the script in the environment variable of its name.
STAND_IN = '''
def demo(programs, options):
    """A stand-in."""
    shell = programs.get("sh", lambda: "/bin/sh")
    fields = dict(reads_checkout=True, is_consecutive="CONSECUTIVE" in os.environ)
    names = [f"seed{options.first_seed}"] if options.seeds else "ab"
    return [Step(name, [shell, "-c", os.environ.get(name, "echo '2 runs, '")], SIMULATOR_COUNTS, **fields) for name in names]

def other(programs, options):
    """A stand-in in the second lane."""
    return [Step("c", ["sh", "-c", os.environ.get("c", "true")], {})]

LANES = [[demo], [other]]
'''


class RunTest(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        for file in Path(__file__).parent.glob("*.py"):
            (self.root / file.name).write_text(file.read_text() + (STAND_IN if file.name == "parts.py" else ""))
        (self.root / "docs").mkdir()
        (self.root / ".gitignore").write_text("target\n__pycache__\n")
        self.git("init", "--quiet")
        self.first = self.commit()

    def git(self, *arguments):
        settings = "-c user.name=test -c user.email=test@example.com -c commit.gpgSign=false -c core.hooksPath=/dev/null"
        return parts.output_of("git", "-C", self.root, *settings.split(), *arguments)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--message", "test")
        return self.git("rev-parse", "HEAD")[:8]

    def check(self, arguments, code, expected, **scripts):
        environment = {**os.environ, "CARGO_TARGET_DIR": "target", **scripts}
        process = subprocess.run([sys.executable, "run.py", *arguments.split()], cwd=self.root, env=environment, capture_output=True)
        self.assertEqual(process.returncode, code, process)
        self.assertNotIn(b"Traceback", process.stderr)
        self.assertRegex((self.root / results.PAGE).read_text().replace(" |", ";"), expected)

    def test_another_machine_repeats_only_the_failed_step(self):
        self.check("", 1, "failed; 1 of 2", a="false")
        self.commit()
        shutil.rmtree(self.root / "target")
        self.check("", 0, f"(?s)commit {self.first}:.*demo; passed; 2 of 2;.* 4 runs, 0 violations; 1;", b="false")

    def test_results_of_another_commit_do_not_count(self):
        self.check("", 0, "other; passed")
        (self.root / "fix").touch()
        second = self.commit()
        self.check("demo:a", 0, f"(?s)commit {second}:.*demo; incomplete; 1 of 2.*Not run: `other`")
        self.assertFalse((self.root / results.DIRECTORY / "default/other.jsonl").exists())

    def test_kept_results_name_the_commit_on_which_they_ran(self):
        self.check("", 1, "failed; 1 of 2", a="false")
        (self.root / "fix").touch()
        second = self.commit()
        self.check("--keep", 0, f"(?s)commit {second}:.*demo; incomplete; 1 of 2")
        self.check("", 0, rf"(?s)demo; passed; 2 of 2;.* 1;.*commit {self.first}, .*`demo` \(1\), `other` \(1\)\.", b="false")
        self.check("other --again", 0, r": `demo` \(1\)\.")

    def test_markdown_commit_keeps_the_results(self):
        self.check("", 0, "demo; passed")
        (self.root / "docs/limits.md").touch()
        (self.root / "docs/slice.svg").touch()
        self.commit()
        self.check("", 0, f"commit {self.first}:", a="false")

    def test_sizes_have_separate_results(self):
        self.check("", 0, "No run of `./test --long --full`")
        self.check("--full", 1, "(?s)demo; passed.*Full size.*demo; failed", a="false")

    def test_further_seeds_add_to_the_results(self):
        self.check("", 0, "passed; 2 of 2")
        self.check("demo --first-seed 7 --seeds 1", 0, "passed; 3 of 3;.* 6 runs")
        self.check("", 0, "passed; 3 of 3")

    def test_lanes_run_at_the_same_time(self):
        meet = "touch target/{}; timeout 60 sh -c 'until [ -e target/{} ]; do sleep 0.1; done' && echo '2 runs, '"
        self.check("", 0, "other; passed", a=meet.format("a", "c"), c=meet.format("c", "a"))
        self.check("--again", 1, "other; failed", c="false")

    def test_changed_checkout_is_not_recorded(self):
        self.check("demo", 1, "No run of `./test --long` ", a="touch change; echo '2 runs, '")
        self.check("", 1, "No run of `./test --long` ")
        self.check("--trial", 0, "No run of `./test --long` ")

    def test_skipping_and_empty_steps_do_not_pass(self):
        self.check("", 1, "incomplete; 1 of 2", a="echo '2 runs, '; echo 'skipped: one'")
        self.check("--again", 1, "failed; 1 of 2", a="true")

    def test_failure_restarts_consecutive_steps(self):
        self.check("", 1, "failed; 0 of 2", b="false", CONSECUTIVE="1")

    def test_two_processes_share_a_part(self):
        self.check("", 0, "passed; 2 of 2;.* 7 runs", a=f"a=false b='echo 5 runs, done' {sys.executable} run.py demo; echo '2 runs, '")


class PartsTest(unittest.TestCase):
    def test_every_system_test_is_in_one_step(self):
        names = []
        for file in Path("tests/system").rglob("*.rs"):
            module = "::".join(file.relative_to("tests/system").with_suffix("").parts).removesuffix("::mod")
            names += [f"{module}::{name}" for name in re.findall(r"^#\[test\]\n(?:#.*\n)*fn (\w+)", file.read_text(), re.MULTILINE)]
        self.assertTrue(names)
        for full in False, True:
            with mock.patch("parts.release_broker"):
                selected = parts.system, parts.clients, parts.faults, parts.upgrade
                words = [word for part in selected for step in part(None, SimpleNamespace(full=full)) for word in step.command]
            filters = [re.compile(word.removeprefix("TEST_FILTER=")) for word in words if word.startswith("TEST_FILTER=")]
            for name in names:
                self.assertEqual(sum(bool(pattern.search(name)) for pattern in filters), 1, name)


class PageTest(unittest.TestCase):
    def test_page_shows_the_recorded_results(self):
        self.assertEqual(results.PAGE.read_text(), results.page(run.PARTS), "run ./test --long --page")


if __name__ == "__main__":
    unittest.main()
