"""Schemathesis hooks that shorten waits and apply constraints that the schema cannot express."""

import schemathesis

# Valid timeouts up to the maximum are replaced with the short value. LEASE_MS is the minimum lease.
LEASE_MS, LEASE_MS_MAX = 500, 1_800_000
WAIT_MS, WAIT_MS_MAX = 10, 300_000


def normalize_integers(value):
    """Converts floats such as 7.0 to integers. JSON Schema treats them as integers, but the broker does not."""
    if isinstance(value, dict):
        return {name: normalize_integers(member) for name, member in value.items()}
    if isinstance(value, list):
        return [normalize_integers(member) for member in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def is_within(value, minimum, maximum):
    return value is None or (type(value) is int and minimum <= value <= maximum)


@schemathesis.hook
def before_call(context, case, kwargs):
    case.body = normalize_integers(case.body)
    if not isinstance(case.body, dict):
        return
    if case.operation.path.endswith("members:join"):
        for name in ("session_timeout_ms", "rebalance_timeout_ms"):
            if is_within(case.body.get(name), LEASE_MS, LEASE_MS_MAX):
                case.body[name] = LEASE_MS
    if is_within(case.body.get("max_wait_ms", ""), 0, WAIT_MS_MAX):
        case.body["max_wait_ms"] = WAIT_MS
