#!/usr/bin/env python3
"""Checks the files that are not written in Rust. Usage: run.py DIRECTORY

DIRECTORY is where `tests/install DIRECTORY linters` has put the tools. Linters check every file that exempt.txt does not list and
.gitignore does not ignore. Type checkers also leave out tests. With CORELOG_UPDATE=1, the formatters rewrite the files.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
EXEMPT = {Path(line) for line in (HERE / "exempt.txt").read_text().splitlines() if line and not line.startswith("#")}
SHOULD_REWRITE = os.getenv("CORELOG_UPDATE") == "1"
ABSENT_LIBRARY = re.compile(r"TS2307: Cannot find module '([^.]|[./]*vendor/)")
# For each language, the suffixes of its files and the interpreters of its scripts.
LANGUAGES = {
    "Python": (r"\.pyi?", r"python[\d.]*"),
    "JavaScript": (r"\.[cm]?[jt]sx?", "node"),
    "Go": (r"\.go", "go"),
    "shell": (r"\.(ba)?sh", "(ba|da)?sh"),
}


def is_exempt(file: Path) -> bool:
    return file in EXEMPT or not EXEMPT.isdisjoint(file.parents)


def is_source(file: Path) -> bool:
    return "tests" not in file.parts and not re.fullmatch(r"test_.*|.*[._]test", file.stem)


def all_files() -> list[Path]:
    """Lists the files as seen from an empty repository, so that the result does not depend on the history or the index."""
    with tempfile.TemporaryDirectory() as empty:
        git = ["git", "--git-dir", empty, "--work-tree", "."]
        subprocess.run([*git, "init", "--quiet"], check=True)
        listing = subprocess.check_output([*git, "ls-files", "-z", "--others", "--exclude-standard"], text=True)
    target = Path(os.getenv("CARGO_TARGET_DIR", "target")).resolve()
    files = (Path(name) for name in listing.split("\0"))
    return [file for file in files if file.is_file() and not (ROOT / file).is_relative_to(target)]


def language_of(file: Path) -> str | None:
    with file.open(errors="replace") as text:
        first_line = text.readline(200)
    for language, (suffix, interpreter) in LANGUAGES.items():
        if re.fullmatch(suffix, file.suffix) or re.match(rf"#!.*[/ ]{interpreter}\s", first_line):
            return language
    return None


def by_directory(files: Iterable[Path]) -> dict[Path, list[Path]]:
    groups = defaultdict(list)
    for file in files:
        groups[file.parent].append(file)
    return groups


class Checks:
    def __init__(self, tools: Path) -> None:
        self.linters = tools / "linters"
        directories = [self.linters / "python/bin", self.linters / "node_modules/.bin", tools / "bin"]
        self.path = os.pathsep.join([*map(str, directories), os.environ["PATH"]])
        self.failed: list[str] = []

    def run(self, program: str, *arguments: str | Path) -> tuple[bool, str]:
        """Returns whether the program failed, and its output."""
        executable = shutil.which(program, path=self.path)
        if executable is None:
            print(f"skipped: some lints (requires {program})")
            return False, ""
        result = subprocess.run(
            [executable, *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        return result.returncode != 0, result.stdout

    def report(self, name: str, has_failed: bool, output: str) -> None:
        if has_failed:
            print(output, end="")
            self.failed.append(name)

    def python(self, files: list[Path]) -> None:
        ruff = ["--no-cache", "--config", HERE / "ruff.toml", *files]
        self.report("ruff check", *self.run("ruff", "check", *(["--fix"] if SHOULD_REWRITE else []), *ruff))
        self.report("ruff format", *self.run("ruff", "format", *([] if SHOULD_REWRITE else ["--diff"]), *ruff))
        # Programs in different directories may have the same module name.
        for sources in by_directory(filter(is_source, files)).values():
            options = ["--config-file", HERE / "mypy.ini", "--cache-dir", self.linters / "mypy-cache"]
            self.report("mypy", *self.run("mypy", *options, *sources))

    def javascript(self, files: list[Path]) -> None:
        # Both tools know a file's language only by its suffix.
        for file in files:
            self.report("oxlint", not file.suffix, f"{file}: the script cannot be checked without a suffix; name it {file}.mjs\n")
        if files := [file for file in files if file.suffix]:
            self.report("oxlint", *self.run("oxlint", "--config", HERE / "oxlint.json", "--deny-warnings", *files))
        if sources := list(filter(is_source, files)):
            self.types(sources)

    def types(self, sources: list[Path]) -> None:
        options = "--noEmit --pretty false --strict --allowJs --checkJs --skipLibCheck --allowImportingTsExtensions"
        platform = "--target esnext --module preserve --moduleDetection force --lib esnext,dom --types node --typeRoots"
        arguments = [*options.split(), *platform.split(), self.linters / "node_modules/@types", *sources]
        # tsc infers wrong types from minified code, so it gets a copy of the tree without the libraries.
        with tempfile.TemporaryDirectory() as copy:
            for file in all_files():
                if re.fullmatch(LANGUAGES["JavaScript"][0], file.suffix) and "vendor" not in file.parts:
                    (copy / file.parent).mkdir(parents=True, exist_ok=True)
                    shutil.copy(file, copy / file)
            with contextlib.chdir(copy):
                has_failed, output = self.run("tsc", *arguments)
        errors = re.findall(r"^\S.*\n(?: .*\n)*", output, re.MULTILINE)
        # tsc also checks the exempt files that a new one imports.
        relevant = [
            error for error in errors if not is_exempt(Path(error.partition("(")[0])) and not ABSENT_LIBRARY.search(error)
        ]
        self.report("tsc", bool(relevant) or (has_failed and not errors), "".join(relevant))

    def go(self, files: list[Path]) -> None:
        self.report("gofmt", *self.run("gofmt", "-w" if SHOULD_REWRITE else "-d", *files))
        for package in by_directory(files):
            self.report("go vet", *self.run("go", "vet", "-C", package, "."))

    def shell(self, files: list[Path]) -> None:
        self.report("shellcheck", *self.run("shellcheck", "--external-sources", "--source-path=SCRIPTDIR", *files))


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    checks = Checks(Path(sys.argv[1]).resolve())
    os.chdir(ROOT)
    languages = {file: language_of(file) for file in all_files() if not is_exempt(file)}
    for language, check in {
        "Python": checks.python,
        "JavaScript": checks.javascript,
        "Go": checks.go,
        "shell": checks.shell,
    }.items():
        files = [file for file, found in languages.items() if found == language]
        print(f"{language} files to check: {len(files)}")
        if files:
            check(files)
    if checks.failed:
        names = ", ".join(dict.fromkeys(checks.failed))
        sys.exit(
            f"failed: {names}; correct the files above, or run `CORELOG_UPDATE=1 ./test lints` if only their format is wrong"
        )


if __name__ == "__main__":
    main()
