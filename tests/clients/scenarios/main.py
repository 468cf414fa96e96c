"""Runs third-party software against a cluster and checks its results. Usage: main.py BROKERS DIRECTORY SCENARIO [ARGUMENT]

The caller controls the brokers. The scenario prints `kill INDEX` or `restart`, and waits for a line on standard input.
CORELOG_CLIENTS names the directory of the launchers that tests/clients/install writes. Their logs go to DIRECTORY.
"""

import os
import pathlib
import sys

# First in the path, because the kafka-python package has the same name as kafka.py.
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "benches/peers"))

from cluster import Cluster
from debezium import debezium
from migration import migration
from processes import progress
from transform import transform
from word_count import word_count, word_count_after_cutover

_, brokers, directory, name, *arguments = sys.argv
scenarios = {scenario.__name__: scenario for scenario in (debezium, migration, transform, word_count, word_count_after_cutover)}
os.chdir(directory)
try:
    scenarios[name](Cluster(brokers), *arguments)
except BaseException:
    for log in pathlib.Path().glob("*.log"):
        progress(f"--- {log}\n{log.read_text(errors='replace')[-6_000:]}")
    raise
