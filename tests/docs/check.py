#!/usr/bin/env python3
"""Checks the documentation. Usage: check.py [--words | BOOK]

Without an argument, it checks the Markdown files:
- their links and anchors, the table of contents, and the pages and anchors that other files name;
- that a code block after `<!-- PATH -->` equals that file, which CORELOG_UPDATE=1 copies again;
- that the paths, commands, flags, settings, metrics and other names in code spans and blocks exist. Commands and flags
  must appear in the `--help` of CORELOG_BIN, by default the debug build.

With --words, it counts the words of the Markdown files, without generated regions and embedded files.
With the directory of the built book, it checks the links and anchors of the HTML pages.
"""

import collections
import functools
import itertools
import os
import pathlib
import re
import subprocess
import sys
import urllib.parse

ROOT = pathlib.Path(__file__).resolve().parents[2]
SUMMARY = ROOT / "docs/SUMMARY.md"
EMBEDDED_FILE = re.compile(r"^(<!-- (\S+/\S+) -->\n```\w+\n).*?^```$", re.MULTILINE | re.DOTALL)
CODE_BLOCK = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
GENERATED_REGION = re.compile(r"^<!-- generated: .*?^<!-- end -->$", re.MULTILINE | re.DOTALL)
CORELOG = os.getenv("CORELOG_BIN", ROOT / os.getenv("CARGO_TARGET_DIR", "target") / "debug/corelog")
# Names in the blocks of other languages are the reader's own, or are checked by compiling the block.
CHECKED_LANGUAGES = ("", "sh", "toml")
# Names that the code does not use, because they belong to the reader or to other software.
FOREIGN_NAMES = (
    r".*\.(db|html|json|key|pem|py|toml|ts)",  # files
    r"net\.ipv.*|libgcc_s|f_bfree",  # Linux
    r"batch\.size|retry\.backoff\.ms|broker\.session\.timeout\.ms|.*\.security\.protocol|bootstrap_uri",  # Kafka and its tools
    r"(image|monitoring|resources)\..*",  # nested Helm values
    r"account_(key|name)|(sas|session)_token|service_account_path",  # options of object stores
)


@functools.cache
def files():
    found = []
    for directory, children, names in os.walk(ROOT):
        children[:] = [name for name in children if name not in ("target", "node_modules", "__pycache__", ".git", ".venv")]
        found += (pathlib.Path(directory, name) for name in names)
    return sorted(found)


def markdown_files():
    return [file for file in files() if file.suffix == ".md"]


@functools.cache
def sources():
    return {file: file.read_text(errors="ignore") for file in files() if file.suffix != ".md"}


def written_text(page):
    return GENERATED_REGION.sub("", EMBEDDED_FILE.sub("", page.read_text()))


def links(page):
    text = page.read_text()
    if page.suffix == ".html":
        return re.findall(r'<\w+ [^>]*?\b(?:href|src)="([^"]*)"', text)
    prose = re.sub(r"`[^`]*`", "", CODE_BLOCK.sub("", text))
    return re.findall(r"\]\(([^)\s]+)\)", prose)


@functools.cache
def anchors(page):
    """The ids of an HTML page, or those that GitHub gives to the headings of a Markdown file."""
    text = page.read_text()
    if page.suffix == ".html":
        return set(re.findall(r'\bid="([^"]*)"', text))
    headings = re.findall(r"^#+ (.*)", CODE_BLOCK.sub("", text), re.MULTILINE)
    counts = collections.Counter(re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings)
    return {f"{name}-{index}" if index else name for name, count in counts.items() for index in range(count)}


def broken_links(page, root):
    for link in links(page):
        url = urllib.parse.urlsplit(link)
        if url.scheme:
            continue
        target = (page.parent / url.path).resolve() if url.path else page
        if not (target.is_relative_to(root) and target.exists()):
            yield f"{page}: the target of {link} does not exist"
        elif url.fragment and url.fragment not in anchors(target):
            yield f"{page}: the anchor of {link} does not exist"


def stale_code(page):
    text = page.read_text()
    current = EMBEDDED_FILE.sub(lambda block: f"{block[1]}{(ROOT / block[2]).read_text()}```", text)
    if current == text:
        return
    if os.getenv("CORELOG_UPDATE") == "1":
        page.write_text(current)
    else:
        yield f"{page}: a code block differs from its file; run `CORELOG_UPDATE=1 tests/docs/check.py`"


def code(page):
    """Yields the code spans, and the lines of code blocks."""
    text = written_text(page)
    for block in CODE_BLOCK.findall(text):
        language, *lines, _ = block.replace("\\\n", " ").splitlines()
        if language.strip(" `") in CHECKED_LANGUAGES:
            yield from lines
    for span in re.findall(r"`([^`]+)`", CODE_BLOCK.sub("", text)):
        yield " ".join(span.split())


def missing_paths(page, line):
    for path in re.findall(r"(?:^|(?<=[\s=]))(?:\./)?([\w.-]+/[\w./*-]*)(?=$|[\s:#])", line):
        top = path.split("/")[0]
        # `text` is also the first part of a media type.
        if top in ("target", "..", ".") or path == "text/plain" or any(next(base.glob(path), None) for base in (ROOT, page.parent)):
            continue
        # The guides also name the directories of a broker. The top-level pages may give only the end of a path.
        is_directory_gone = page.parent == ROOT and path.endswith("/") and not any(f"/{path}" in str(file) for file in files())
        if (ROOT / top).is_dir() or path.endswith((".rs", ".py")) or is_directory_gone:
            yield f"the path {path}"


@functools.cache
def command_help(*command):
    """Returns the subcommands, with their aliases, and the flags of a command."""
    text = subprocess.run([CORELOG, *command, "--help"], capture_output=True, text=True, check=True).stdout
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    subcommands = " ".join(re.findall(r"^  \S+|(?<=\[alias: ).*(?=])|(?<=\[aliases: ).*(?=])", listing, re.MULTILINE))
    flags = " ".join(re.findall(r"^ {2,6}(?:-\w, )?-[\w-]+|\[alias.*", text, re.MULTILINE))
    return set(re.findall(r"[\w-]+", subcommands)), set(re.findall(r"-[\w-]+", flags))


def missing_commands(line):
    line = re.sub(r"'[^']*'|\"[^\"]*\"", "VALUE", line)
    for arguments in re.findall(r"(?:^\s*|[|;&(`]\s*|=\S* |sudo |release/|bin/)corelog(?:-bench)? ([^|;&#<>`)]*)", line):
        command = []
        # These flags may precede the command.
        words = re.sub(r"^((-b|--profile|--output) \S+ |--json )*", "", arguments).split()
        while words and command_help(*command)[0] and re.fullmatch(r"[a-z][a-z-]*", words[0]):
            if words[0] not in command_help(*command)[0]:
                yield f"the command `corelog {' '.join([*command, words[0]])}`"
                return
            command.append(words.pop(0))
        for flag in re.findall(r"(?<!\S)(--[a-z][\w-]*|-[a-zA-Z])", " ".join(words)):
            if flag not in command_help(*command)[1]:
                yield f"the flag {flag} of `corelog {' '.join(command)}`"


@functools.cache
def source_names():
    """The names of files and the words in them. For `a.b.c`, these are also `a.b`, `a`, `b` and `c`."""
    names = {file.name for file in files()}
    for word in set(re.findall(r"\w[\w.]*", "\n".join(sources().values()), re.ASCII)):
        parts = word.split(".")
        names.update(parts, itertools.accumulate(parts, "{}.{}".format))
    return names


@functools.cache
def reference_names(*pages):
    """The names in the first column of the tables of these pages."""
    text = "".join((ROOT / f"docs/{page}.md").read_text() for page in pages)
    return set(re.findall(r"`(.*?)`", "".join(re.findall(r"^\|[^|]*", text, re.MULTILINE))))


def missing_names(line):
    settings = reference_names("configuration", "topics")
    if line.lstrip().startswith("corelog "):
        for name in re.findall(r"(?: -c|--config|--set|config set) ([\w.]+)=", line):
            if name not in settings:
                yield f"the setting {name}"
    for name in re.findall(r"(?<![\w/-])corelog_\w+\b(?![*:/.])", line):
        if re.sub("_(bucket|count|sum)$", "", name) not in reference_names("metrics", "canary", "mirror", "handlers"):
            yield f"the metric {name}"
    for name in re.findall(r"\bCORELOG_\w+\b(?!\*)", line):
        if name.removeprefix("CORELOG_").lower() not in settings and name not in source_names():
            yield f"the variable {name}"
    # A name on its own or with a value may be a setting, a field, an error or a function. It must occur in the code.
    if name := re.match(r"(?!corelog_)([a-z][a-z0-9]*(?:[._][a-z0-9]+)+)(?:$| ?=)", line):
        if name[1] not in source_names() and not re.fullmatch("|".join(FOREIGN_NAMES), name[1]):
            yield f"the name {name[1]} (see FOREIGN_NAMES in check.py)"


def broken_references():
    """Checks the pages and anchors that error messages, comments, alerts and the console name."""
    for file, text in sources().items():
        for path, anchor in set(re.findall(r"\b(docs/[\w/-]+\.md)(#[\w-]+)?", text)):
            if not (ROOT / path).exists() or anchor and anchor[1:] not in anchors(ROOT / path):
                yield f"{file}: {path}{anchor} does not exist"


def check_markdown():
    yield from broken_references()
    listed = {SUMMARY, *(SUMMARY.parent / link for link in links(SUMMARY))}
    for page in markdown_files():
        yield from broken_links(page, ROOT)
        yield from stale_code(page)
        for line in dict.fromkeys(code(page)):
            for missing in (*missing_paths(page, line), *missing_commands(line), *missing_names(line)):
                yield f"{page}: {missing} does not exist"
        if page.is_relative_to(SUMMARY.parent) and page not in listed:
            yield f"{page}: the page is missing from {SUMMARY}"


def check_book(book):
    if not any(book.glob("searchindex*")):
        yield f"{book}: the book has no search index"
    for page in book.rglob("*.html"):
        # The links of the error page depend on where the book is hosted.
        if page.name != "404.html":
            yield from broken_links(page, book)


def print_words():
    counts = {page.relative_to(ROOT): len(written_text(page).split()) for page in markdown_files()}
    for name, count in [*counts.items(), ("total", sum(counts.values()))]:
        print(f"{count:7} {name}")


if sys.argv[1:] == ["--words"]:
    print_words()
else:
    problems = check_book(pathlib.Path(sys.argv[1]).resolve()) if sys.argv[1:] else check_markdown()
    sys.exit("\n".join(problems) or None)
