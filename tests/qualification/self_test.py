#!/usr/bin/env python3
"""Tests run.py with stand-in steps in a temporary repository."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import parts
import results

# Each step runs the script in the environment variable of its name.
STAND_IN = '''
def demo(programs):
    """A stand-in."""
    shell = programs.get("sh", lambda: "/bin/sh")
    options = dict(reads_checkout=True, is_consecutive="CONSECUTIVE" in os.environ)
    return [Step(name, [shell, "-c", os.environ.get(name, "echo '2 runs, '")], SIMULATOR_COUNTS, **options) for name in "ab"]

PARTS = [demo]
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
        self.check("", 0, f"passed; 2 of 2; {self.first};.* 4 runs, 0 violations; 1;", b="false")

    def test_page_names_every_commit(self):
        self.check("demo:a", 0, "incomplete; 1 of 2")
        (self.root / "fix").touch()
        second = self.commit()
        self.check("", 0, f"{self.first} .*, {second} ")
        self.check("--again", 0, f"2 of 2; {second};")

    def test_changed_checkout_is_not_recorded(self):
        self.check("", 1, "demo; not run", a="touch change; echo '2 runs, '")
        self.check("", 1, "demo; not run")
        self.check("--trial", 0, "demo; not run")

    def test_skipping_and_empty_steps_do_not_pass(self):
        self.check("", 1, "incomplete; 1 of 2", a="echo '2 runs, '; echo 'skipped: one'")
        self.check("--again", 1, "failed; 1 of 2", a="true")

    def test_failure_restarts_consecutive_steps(self):
        self.check("", 1, "failed; 0 of 2", b="false", CONSECUTIVE="1")

    def test_two_processes_share_a_part(self):
        self.check("", 0, "passed; 2 of 2;.* 7 runs", a=f"a=false b='echo 5 runs, done' {sys.executable} run.py; echo '2 runs, '")


class PageTest(unittest.TestCase):
    def test_page_shows_the_recorded_results(self):
        self.assertEqual(results.PAGE.read_text(), results.page(parts.PARTS), "run ./test --long --page")


if __name__ == "__main__":
    unittest.main()
