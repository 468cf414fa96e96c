"""The parts of `./test --long`.

A part is a function that builds what it needs and returns its steps. Its docstring appears in docs/qualification.md.
At the default size, all parts and their builds must fit into 150 minutes on two cores.
"""

import os
import platform
import re
import shutil
import subprocess
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
OUTPUT = TARGET / "qualification"
TOOLS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "corelog-tools"

# Development uses low seeds. Raise this for each release.
FIRST_SEED = 200_000_000
SEEDS_PER_STEP = 500
CLIENT_GROUPS = ["kafka", "kafka_tools", "languages", "native_client", "openapi", "real_clients"]
FAULT_GROUPS = ["fault_matrix", "crashes", "faults", "power_cut", "zone_faults"]
UPGRADE_TESTS = "zones::upgrade::|directories::directories_of_releases|.*previous_release"
# The long variants of these groups take half an hour.
COSTLY_GROUPS = ["request_costs", "size_limits"]
# The searches of the model checker that take more than a minute.
COSTLY_SEARCHES = "5 epochs|2 changes|3 voters and 1 more|silent write loss"
# Steps that only compute give way to those with brokers, which have timeouts.
LOW_PRIORITY = ["nice", "-n", "19"]
# For steps that must make progress on a busy machine.
MEDIUM_PRIORITY = ["nice", "-n", "10"]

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


def release_program(programs, package, name, priority=()):
    def build():
        output_of(*priority, "cargo", "build", "--release", "--locked", "--package", package, "--bin", name)
        return TARGET / "release" / name

    return programs.get(name, build)


def release_broker(programs):
    """`corelog`, with the programs that it and the system tests expect beside it."""
    broker = release_program(programs, "corelog", "corelog")
    release_program(programs, "corelog-bench", "corelog-bench")
    with suppress(FileExistsError):
        broker.with_name("examples").symlink_to(TARGET / "debug/examples")
    return broker


def simulator(programs):
    return release_program(programs, "corelog-simulator", "sim", MEDIUM_PRIORITY)


def seed_block(sim, first, count, brokers, *options):
    command = [*LOW_PRIORITY, sim, "--all", "--brokers", brokers, "--seed", first, "--seeds", count, *options]
    return Step(f"{first}+{count} on {brokers}", command, SIMULATOR_COUNTS)


def test_step(name, part, *variables, counts=TEST_COUNTS):
    logs = OUTPUT / "test-logs" / name
    command = ["env", "CORELOG_LONG=1", f"TEST_LOGS={logs}", *variables, "./test", part]
    return Step(name, command, counts, reads_checkout=True)


def system_step(programs, options, name, part, *variables):
    """The system tests are themselves a debug build, and start the release build."""
    sizes = [] if options.full else ["CORELOG_ROUNDS=3", "CORELOG_CRASHES=30"]
    return test_step(name, part, f"TEST_BROKER={release_broker(programs)}", *sizes, *variables)


def source_of(group):
    directory = Path("tests/system")
    return "".join(file.read_text() for file in [*directory.glob(f"{group}.rs"), *directory.glob(f"{group}/**/*.rs")])


def system_steps(programs, options, is_selected):
    """The steps for some of the modules in tests/system/."""
    steps = []

    def add(name, pattern, *variables):
        steps.append(system_step(programs, options, name, "system", f"TEST_FILTER={pattern}", *variables))

    for group in re.findall(r"\bmod (\w+);", Path("tests/system/main.rs").read_text()):
        source = source_of(group)
        if not is_selected(group) or "test]" not in source:
            continue
        pattern = f"^(?!{UPGRADE_TESTS}){group}::"
        if group == "real_clients":
            # One of these tests starts many clients at once, and several such tests starve the JVMs of a small machine.
            add(group, pattern, "RUST_TEST_THREADS=2")
        elif group in COSTLY_GROUPS and not options.full:
            # These tests have no short variant.
            if only_long := "|".join(re.findall(r"fn (\w+)\(\) \{\n +if !.*is_long\(\) \{\n +return;", source)):
                add(f"{group}-long", f"{pattern}(.*::)?({only_long})$")
                pattern += f"(?!(.*::)?({only_long})$)"
            add(group, pattern, "CORELOG_LONG=0")
        else:
            add(group, pattern)
    return steps


def seeds(programs, options):
    """Simulator seeds with random combinations of all features, each on one, three or four brokers: 1,500, or 50,000 at full size."""
    sim = simulator(programs)
    end = options.first_seed + (options.seeds or (50_000 if options.full else 1_500))
    return [
        seed_block(sim, first, min(SEEDS_PER_STEP, end - first), (3, 4, 1)[first // SEEDS_PER_STEP % 3])
        for first in range(options.first_seed, end, SEEDS_PER_STEP)
    ]


def sweeps(programs, options):
    """Simulator runs of only logs and consumer groups, on one, three and four brokers: 3,500, or 300,000 at full size.
    Ten seeds of every scripted scenario."""
    sim = simulator(programs)
    steps = [Step("scenarios", [*LOW_PRIORITY, sim, "--all", "--scenario", "all", "--seeds", 10], SIMULATOR_COUNTS)]
    counts = {1: 20_000, 3: 5_000, 4: 5_000} if options.full else {1: 2_000, 3: 1_000, 4: 500}
    for block in range(10 if options.full else 1):
        for brokers, count in counts.items():
            steps.append(seed_block(sim, options.first_seed + count * block, count, brokers, "--basic"))
    return steps


def mutants(programs, _options):
    """Each defect of a disk or a process, and each disabled rule of the engine, must violate the invariant that is listed for it."""

    def step(name, test, function):
        def build():
            options = "--release --locked --no-run --package corelog-simulator --features broken-rules".split()
            messages = output_of(*MEDIUM_PRIORITY, "cargo", "test", *options, "--message-format=json-render-diagnostics", "--test", test)
            return re.search(rf'"executable":"([^"]*/out/{test}-\w+)"', messages)[1]

        return Step(name, [*LOW_PRIORITY, programs.get(test, build), "--nocapture", function], {"detected": "detected by "})

    return [step("defects", "simulator", "every_mutant"), step("rules", "broken_rules", "every_broken_rule")]


def model(programs, options):
    """The smaller searches of the model checker, or all at full size, each to its end. A counterexample for each disabled rule."""
    checker = release_program(programs, "corelog-model", "model", MEDIUM_PRIORITY)
    counts = {"states": r"(\d+) states +\d+ deep", "complete searches": "complete, invariants hold", "counterexamples": r"\d+ steps: "}
    names = [name for name in output_of(checker, "--checks").splitlines() if options.full or not re.search(COSTLY_SEARCHES, name)]
    return [Step(name, [*LOW_PRIORITY, checker, "--check", name], counts) for name in names]


def fuzz(programs, options):
    """Fuzzing of every decoder and of recovery, for seven minutes without instrumentation.
    At full size, libFuzzer has ten minutes of CPU time for each target."""
    if options.full:
        return libfuzzer_steps(programs)

    def build():
        # The wrapper and the features are those of ./test, whose build this reuses.
        output_of("env", "RUSTC_WORKSPACE_WRAPPER=clippy-driver", "cargo", "test", "--workspace", "--no-run", "--test", "fuzz")
        return TARGET / "debug/fuzz"

    arguments = ["--seconds", 420, "--threads", 1, "--seed", options.first_seed, "--failures", OUTPUT / "fuzz-failures"]
    return [Step(f"seed {options.first_seed}", [programs.get("fuzz", build), *arguments], {"inputs": r"(\d+) executions, "})]


def libfuzzer_steps(programs):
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
        command = [*MEDIUM_PRIORITY, *ten_minutes, "env", f"FUZZ_TARGET={name}", fuzzer, *options, OUTPUT / "corpus" / name]
        return Step(name, command, {"inputs": r"^stat::number_of_executed_units: *(\d+)"})

    fuzzer = programs.get("libfuzzer", build)
    with tempfile.TemporaryDirectory() as samples:
        output_of("env", f"FUZZ_SAMPLES={samples}", fuzzer)
        shutil.copytree(samples, OUTPUT / "corpus", dirs_exist_ok=True)
        return [step(name) for name in sorted(os.listdir(samples))]


def clients(programs, options):
    """All third-party clients, tools and applications, and comparisons with Apache Kafka."""
    return system_steps(programs, options, lambda group: group in CLIENT_GROUPS)


def faults(programs, options):
    """All rows of the [fault matrix](fault-matrix.md), damaged disks, 30 kills, 30 power cuts and 3 rounds of each network fault.
    At full size, 500 kills, 500 power cuts and 20 rounds."""
    return system_steps(programs, options, lambda group: group in FAULT_GROUPS)


def upgrade(programs, options):
    """Rolling upgrades and rollbacks of three brokers under load, from 0.2.0 and to an imitated next version.
    Also the examples of 0.2.0, and the data directories that releases have written."""
    return [system_step(programs, options, "upgrade", "system", f"TEST_FILTER=^({UPGRADE_TESTS})")]


def system(programs, options):
    """The long variants of the system tests that are not in `faults`, `upgrade` or `clients`, and some tests again with epoll.
    Those of request costs and size limits use their largest inputs only at full size."""
    steps = system_steps(programs, options, lambda group: group not in [*CLIENT_GROUPS, *FAULT_GROUPS, "previous_release"])
    return [*steps, system_step(programs, options, "epoll", "epoll")]


def unit(_programs, options):
    """The long variants of the handler tests, and at full size of the unit and simulator tests."""
    return [test_step(part, part) for part in (["handlers", "unit", "simulator"] if options.full else ["handlers"])]


def soak(programs, options):
    """A [soak](fault-matrix.md#soak) of 21 minutes, or two hours at full size.
    It fails on any violation, and if memory or file descriptors grow."""
    reports = OUTPUT / "soak"
    arguments = ["--soak", "2h" if options.full else "21m", "--report-dir", reports, "--data-dir", reports / "data"]
    counts = {"rounds": r"^\d+ of (\d+) runs? passed", "violations": r"passed, with (\d+) violation"}
    return [Step("soak", [release_broker(programs), "bench", "faults", *arguments], counts)]


def cost(programs, _options):
    """The instructions and cache misses of whole brokers for a request must stay within their budgets."""
    output_of("tests/install", TOOLS, "valgrind")
    command = ["benches/request_cost.py", "--corelog", release_broker(programs), "--directory", OUTPUT / "cost"]
    return [Step("requests", command, {"budgets": r"\| at most "}, reads_checkout=True)]


def docs(_programs, _options):
    """The book, the API documentation and its examples, the listing of the client's API, and the lints of examples and benchmarks."""
    return [test_step("docs", "docs"), test_step("examples", "examples", counts={})]


def licenses(_programs, _options):
    """The licenses, sources and security advisories of all dependencies."""
    return [test_step("licenses", "licenses", counts={})]


def artifacts(programs, options):
    """The Debian package of the release build, the systemd units, the alert rules and the benchmark scripts.
    At full size, also the release's files and `cargo install`, with the README's tour and the quick start."""
    steps = [test_step("tools", "tools", f"TEST_BROKER={release_broker(programs)}", counts={})]
    return [*steps, *(test_step(part, part, counts={}) for part in ("artifacts", "cargo"))] if options.full else steps


def suite(_programs, options):
    """`./test`. At full size, three times in a row, each in a fresh clone: as it is, beside a CPU hog, and as an ordinary user.
    As a user, it skips the tests that need root."""
    if options.full:
        commands = {name: ["tests/qualification/fresh-clone", name] for name in ("plain", "hog", "user")}
    else:
        commands = {"plain": ["env", "CORELOG_LONG=0", f"TEST_LOGS={OUTPUT}/test-logs/suite", "./test"]}
    return [Step(name, command, TEST_COUNTS, reads_checkout=True, may_skip=True, is_consecutive=True) for name, command in commands.items()]


# The lanes run at the same time, and the parts of a lane in order. The second uses the CPU time in which the first waits for
# brokers. It reaches the soak after the first has finished its builds.
LANES = [
    [suite, system, faults, upgrade, unit, clients, artifacts, cost],
    [model, soak, seeds, sweeps, mutants, docs, licenses, fuzz],
]
