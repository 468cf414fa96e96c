#!/usr/bin/env python3
"""Tests the statistics, the delivery checker and CPU assignment. Has no dependencies: benches/peers/self_test.py"""

import unittest
from collections import Counter

import queues
from deliveries import Message, check
from processes import cpu_list, split_cpus
from report import interval, check_targets, is_improving, is_rising, panels, table


def result(records_per_s, p99_us=3_000):
    return {
        "large": {"records_per_s": records_per_s, "broker_cpu_s_per_gb": 2.0},
        "same_rate": {"ack_us": {"p99": p99_us}},
    }


class SelfTest(unittest.TestCase):
    def test_interval_trims_extremes_only_with_enough_runs(self):
        self.assertEqual(interval([3, 1, 2]), (2, 1, 3))
        self.assertEqual(interval([5, 1, 2, 3, 4]), (3, 1, 5))
        self.assertEqual(interval(range(1, 9)), (4.5, 2, 7))

    def test_ratios_use_paired_runs(self):
        checks = check_targets([result(300), result(900), result(30)] * 2, [result(100), result(200), result(10)] * 2)
        by_name = {label: (median, low, high, is_met) for label, _, median, low, high, is_met in checks}
        self.assertEqual(by_name["records/s, batches of 100 kB, 3 of 3 in sync"], (3, 3, 4.5, True))
        self.assertEqual(by_name["CPU per GB, batches of 100 kB, 3 of 3 in sync"], (1, 1, 1, False))

    def test_brief_plateau_does_not_end_warm_up(self):
        # Kafka, on a busy machine.
        rates = [248, 1510, 2228, 2376, 2772, 3242, 3712, 3589, 3638, 3787, 4257, 4059, 4628, 5544]
        self.assertTrue(all(is_rising(rates[:count]) for count in range(1, len(rates) + 1)))
        self.assertFalse(is_rising([50, 64, 61, 54, 60, 62]))

    def test_warm_up_continues_while_only_latency_or_cpu_improves(self):
        def rounds(latencies, costs):
            return [{"records_per_s": 100, "ack_p99_us": latency, "cpu_per_record": cpu} for latency, cpu in zip(latencies, costs)]

        flat, falling = [50] * 6, [90, 80, 70, 60, 50, 40]
        self.assertTrue(is_improving(rounds(falling, flat)))
        self.assertTrue(is_improving(rounds(flat, falling)))
        self.assertFalse(is_improving(rounds(flat, falling[::-1])))

    def test_plot_includes_and_marks_the_rows_that_corelog_loses(self):
        ours = {"A": {"records_per_s": 9}, "C": {"ack_us": {"p99": 9_000}}, "D": {"ack_us": {"p99": 1_000}}}
        theirs = {"A": {"records_per_s": 5}, "B": {"records_per_s": 5}, "C": {"ack_us": {"p99": 5_000}}, "D": {"ack_us": {"p99": 5_000}}}
        lost = {label: is_lost for _, rows in panels({"corelog": [ours, {}], "kafka": [theirs]}) for label, _, is_lost in rows}
        self.assertEqual(lost, {"A": False, "B": True, "C": True, "D": False})

    def test_too_few_runs_give_no_verdict(self):
        self.assertEqual({is_met for *_, is_met in check_targets([result(900)] * 4, [result(1)] * 4)}, {None})

    def test_latency_target_is_one_third(self):
        quick, slow = [result(1, 1_000)] * 5, [result(1, 2_900)] * 5
        is_met = {label: met for label, *_, met in check_targets(quick, slow)}
        self.assertFalse(is_met["p99 ack latency at the same rate, 3 of 3 in sync"])

    def test_table_omits_missing_measurements(self):
        text = table({"one": "One", "two": "Two"}, {"one": [result(1_000)], "two": [{}]})
        self.assertIn("batches of 100 kB: records/s | 1,000 |  |", text)
        self.assertIn("ack latency, p99 ms | 3.00 |", text)
        self.assertNotIn("catch-up", text)

    def test_cpus_are_split_between_brokers_and_load_generator(self):
        self.assertEqual(split_cpus([4], 3), ([[4]] * 3, [4]))
        self.assertEqual(split_cpus([0, 1, 2, 3], 3), ([[0, 1, 2, 3]] * 3, [0, 1, 2, 3]))
        self.assertEqual(split_cpus(cpu_list("0-7"), 3), ([[0, 1], [2, 3], [4, 5]], [6, 7]))
        self.assertEqual(cpu_list("0-2,8"), [0, 1, 2, 8])

    def test_work_queue_cells_have_the_median_round_and_the_most_faults(self):
        clean = Counter(published=100, poison=1, poison_attempts=3)
        rates = [(900, clean), (100, clean + Counter(duplicated=2)), (200, clean)]
        trials = {"backlog": rates, "busy key": rates, "poison": rates, "kill": [(30, clean)],
                  "stream": [((20, 14), clean), ((90, 11), clean), ((30, 12), clean)]}
        rows = queues.rows({"one": trials})
        self.assertEqual(rows["Backlog: messages/s"], [("one", 200, "200; 2 duplicated")])
        self.assertEqual(rows["Healthy stream: p99 latency, ms"], [("one", 30, "30 (median 12)")])

    def test_checker_counts_lost_duplicated_and_reordered_messages(self):
        messages = [Message(key) for key in (1, 1, 1, 2, 2, 3)]
        finished_us, counts = check(messages, b"0 30\n1 10\n2 20\n3 5\n4 6\n3 7\n4 8\n")
        self.assertEqual(+counts, {"published": 6, "out_of_order": 2, "duplicated": 2, "lost": 1})
        self.assertEqual(finished_us[3], 5)

    def test_checker_lets_a_key_wait_for_poison_but_not_overtake_its_retry(self):
        messages = [Message(1, True), Message(1), Message(2, True), Message(2), Message(3, True), Message(3)]
        _, counts = check(messages, b"0 1\n0 2\n2 1\n3 2\n2 3\n4 1\n4 2\n5 3\n")
        self.assertEqual(+counts, {"published": 6, "poison": 3, "poison_attempts": 6, "held": 1, "out_of_order": 1})


if __name__ == "__main__":
    unittest.main()
