"""The parts of `./test --long`.

A part is a function that builds what it needs and returns its steps. Its docstring appears in docs/qualification.md.
"""

import os
import platform
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
OUTPUT = TARGET / "qualification"
TOOLS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "corelog-tools"

# Development uses low seeds. Raise this for each release.
FIRST_SEED = 100_000_000
CLIENT_GROUPS = ["kafka", "kafka_tools", "languages", "native_client", "openapi", "real_clients"]
FAULT_GROUPS = ["fault_matrix", "crashes", "faults", "power_cut", "zone_faults"]
# Steps that only compute give way to those with brokers, which have timeouts.
LOW_PRIORITY = ["nice", "-n", "19"]

SIMULATOR_COUNTS = {"runs": r"^(\d+) runs, ", "violations": r" events, (\d+) violations$"}
TEST_COUNTS = {
    "passed": r"^(\d+) passed, \d+ failed, ",
    "failed": r"^\d+ passed, (\d+) failed, ",
    "skipped": r" failed, (\d+) skipped in ",
}


@dataclass
class Step:
    """A command whose result is recorded on its own."""

    name: str
    command: list
    # Patterns for the output, by unit. A match counts as its group, or else as one. The first unit must not stay at zero.
    counts: dict
    # Whether the command reads the checkout, and not only programs that were built before.
    reads_checkout: bool = False
    # Whether the step is complete although it skips tests.
    may_skip: bool = False
    # Whether a failure discards the results of the part's other steps.
    is_consecutive: bool = False


def output_of(*command):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE).stdout


def release_program(programs, package, name):
    def build():
        output_of("cargo", "build", "--release", "--locked", "--package", package, "--bin", name)
        return TARGET / "release" / name

    return programs.get(name, build)


def seed_block(sim, first, count, brokers, *options):
    command = [*LOW_PRIORITY, sim, "--all", "--brokers", brokers, "--seed", first, "--seeds", count, *options]
    return Step(f"{first}+{count} on {brokers}", command, SIMULATOR_COUNTS)


def test_step(name, part, *variables, counts=TEST_COUNTS):
    logs = OUTPUT / "test-logs" / name
    command = ["env", "CORELOG_LONG=1", f"TEST_LOGS={logs}", *variables, "./test", part]
    return Step(name, command, counts, reads_checkout=True)


def broker_variable(programs):
    """Makes the system tests, which are themselves a debug build, start the release build."""
    broker = release_program(programs, "corelog", "corelog")
    examples = broker.with_name("examples")
    if not examples.is_symlink():
        examples.symlink_to(TARGET / "debug/examples")
    return f"TEST_BROKER={broker}"


def system_steps(programs, groups):
    broker = broker_variable(programs)

    def step(group):
        # One of these tests starts many clients at once, and several such tests starve the JVMs of a small machine.
        threads = ["RUST_TEST_THREADS=2"] if group == "real_clients" else []
        return test_step(group, "system", broker, *threads, f"TEST_FILTER=^(?!zones::upgrade::){group}::")

    return [step(group) for group in groups]


def seeds(programs):
    """50,000 new simulator seeds with random combinations of all features. Each runs on one, three or four brokers."""
    sim = release_program(programs, "corelog-simulator", "sim")
    return [seed_block(sim, FIRST_SEED + 1000 * block, 1000, (3, 4, 1)[block % 3]) for block in range(50)]


def sweeps(programs):
    """Simulator runs of only logs and consumer groups: 200,000 on one broker, and 50,000 each on three and four.
    Ten seeds of every scripted scenario."""
    sim = release_program(programs, "corelog-simulator", "sim")
    steps = [Step("scenarios", [*LOW_PRIORITY, sim, "--all", "--scenario", "all", "--seeds", 10], SIMULATOR_COUNTS)]
    for block in range(10):
        for brokers, count in (1, 20_000), (3, 5_000), (4, 5_000):
            steps.append(seed_block(sim, FIRST_SEED + count * block, count, brokers, "--basic"))
    return steps


def mutants(programs):
    """Each defect of a disk or a process, and each disabled rule of the engine, must violate the invariant that is listed for it."""

    def step(name, test, function):
        def build():
            options = "--release --locked --no-run --package corelog-simulator --features broken-rules".split()
            messages = output_of("cargo", "test", *options, "--message-format=json-render-diagnostics", "--test", test)
            return re.search(rf'"executable":"([^"]*/deps/{test}-\w+)"', messages)[1]

        return Step(name, [*LOW_PRIORITY, programs.get(test, build), "--nocapture", function], {"detected": "detected by "})

    return [step("defects", "simulator", "every_mutant"), step("rules", "broken_rules", "every_broken_rule")]


def model(programs):
    """Every search of the model checker to its end, and a counterexample for each disabled rule."""
    checker = release_program(programs, "corelog-model", "model")
    counts = {"states": r"(\d+) states +\d+ deep", "complete searches": "complete, invariants hold", "counterexamples": r"\d+ steps: "}
    return [Step(name, [*LOW_PRIORITY, checker, "--check", name], counts) for name in output_of(checker, "--checks").splitlines()]


def fuzz(programs):
    """Coverage-guided fuzzing, with ten minutes of CPU time for each decoder and for recovery."""

    def build():
        triple = f"{platform.machine()}-unknown-linux-gnu"
        output_of("tests/install", TOOLS, "cargo-fuzz")
        # The dependencies must have the same versions as in the broker.
        shutil.copy("Cargo.lock", "tests/fuzz")
        options = "--fuzz-dir tests/fuzz --sanitizer none --codegen-units 16".split()
        output_of(TOOLS / "bin/cargo-fuzz", "build", *options, "--target", triple, "--target-dir", TARGET / "fuzz")
        return TARGET / "fuzz" / triple / "release/libfuzzer"

    def step(name):
        options = ["-timeout=120", "-print_final_stats=1", f"-artifact_prefix={OUTPUT}/{name}-"]
        ten_minutes = ["tests/qualification/stop-after-cpu", 600]
        # At the lowest priority, a busy machine would not grant them within the step's timeout.
        command = ["nice", "-n", "10", *ten_minutes, "env", f"FUZZ_TARGET={name}", fuzzer, *options, OUTPUT / "corpus" / name]
        return Step(name, command, {"inputs": r"^stat::number_of_executed_units: *(\d+)"})

    fuzzer = programs.get("libfuzzer", build)
    with tempfile.TemporaryDirectory() as samples:
        output_of("env", f"FUZZ_SAMPLES={samples}", fuzzer)
        shutil.copytree(samples, OUTPUT / "corpus", dirs_exist_ok=True)
        return [step(name) for name in sorted(os.listdir(samples))]


def clients(programs):
    """All third-party clients, tools and applications, and comparisons with Apache Kafka."""
    return system_steps(programs, CLIENT_GROUPS)


def faults(programs):
    """All rows of the [fault matrix](fault-matrix.md), and repeated kills, power cuts, network faults and damaged disks."""
    return system_steps(programs, FAULT_GROUPS)


def upgrade(programs):
    """A rolling upgrade of three brokers under load from commit 0e0298d4, their rollback, and a second upgrade."""
    return [test_step("upgrade", "system", broker_variable(programs), "TEST_FILTER=^zones::upgrade::")]


def system(programs):
    """The long variants of all other system tests, some of which also run against Apache Kafka."""
    groups = re.findall(r"^mod (\w+);", Path("tests/system/main.rs").read_text(), re.MULTILINE)
    groups = [group for group in groups if group not in CLIENT_GROUPS + FAULT_GROUPS and has_tests(group)]
    return [*system_steps(programs, groups), test_step("epoll", "epoll", broker_variable(programs))]


def has_tests(group):
    directory = Path("tests/system")
    files = [*directory.glob(f"{group}.rs"), *directory.glob(f"{group}/**/*.rs")]
    return any("test]" in file.read_text() for file in files)


def unit(_programs):
    """The long variants of the unit and handler tests."""
    return [test_step(part, part) for part in ("unit", "handlers")]


def soak(programs):
    """A [soak](fault-matrix.md#soak) of two hours. It fails on any violation, and if memory or file descriptors grow."""
    broker, reports = release_program(programs, "corelog", "corelog"), OUTPUT / "soak"
    command = [broker, "bench", "faults", "--soak", "2h", "--report-dir", reports, "--data-dir", reports / "data"]
    counts = {"rounds": r"^\d+ of (\d+) runs? passed", "violations": r"passed, with (\d+) violation"}
    return [Step("soak", command, counts)]


def licenses(_programs):
    """The licenses, sources and security advisories of all dependencies."""
    return [test_step("licenses", "licenses", counts={})]


def artifacts(_programs):
    """The build of the release's files, and the quick start against the image and the package."""
    return [test_step("artifacts", "artifacts", counts={})]


def suite(_programs):
    """`./test` three times in a row, each in a fresh clone: alone, beside a CPU hog, and as an ordinary user.
    It skips the tests of the other parts, and as a user those that need root."""
    return [
        Step(name, ["tests/qualification/fresh-clone", name], TEST_COUNTS, reads_checkout=True, may_skip=True, is_consecutive=True)
        for name in ("plain", "hog", "user")
    ]


PARTS = [seeds, sweeps, mutants, model, fuzz, clients, faults, upgrade, system, unit, soak, licenses, artifacts, suite]
