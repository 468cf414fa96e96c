"""Checks what the workers of any system have handled against what was published."""

import collections
import typing


class Message(typing.NamedTuple):
    key: int
    is_poison: bool = False
    # The Unix time in microseconds at which the message was due to be published, if it is part of a stream.
    due_us: int = 0


def healthy(messages):
    """Returns the numbers of the messages whose key has no poison."""
    poisoned = {message.key for message in messages if message.is_poison}
    return [number for number, message in enumerate(messages) if message.key not in poisoned]


def check(messages, log):
    """Checks a log with a line `NUMBER TIME_US` for each call of a handler. NUMBER is an index into `messages`.

    A message is finished at its first call, and poison at its last. Returns those times by number, and these counts:
    - published: all messages
    - lost: messages without a call, except the held ones
    - held: messages without a call that follow poison of their key
    - duplicated: further calls for messages that are not poison
    - out_of_order: messages that finished before an earlier message of their key
    - poison, poison_attempts: the poison messages with a call, and their calls
    """
    calls = collections.defaultdict(list)
    for line in log.splitlines():
        number, time_us = line.split()
        calls[int(number)].append(int(time_us))
    counts, finished_us, latest_us, poisoned = collections.Counter(published=len(messages)), {}, {}, set()
    for number, (key, is_poison, _) in enumerate(messages):
        if times := calls.pop(number, None):
            finished_us[number] = max(times) if is_poison else min(times)
            if is_poison:
                counts.update(poison=1, poison_attempts=len(times))
            else:
                counts["duplicated"] += len(times) - 1
            counts["out_of_order"] += finished_us[number] < latest_us.get(key, 0)
            latest_us[key] = max(finished_us[number], latest_us.get(key, 0))
        else:
            counts["held" if key in poisoned else "lost"] += 1
        if is_poison:
            poisoned.add(key)
    assert not calls, f"{len(calls)} messages were handled but not published"
    return finished_us, counts
