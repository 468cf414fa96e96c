"""Prints benchmark results as Markdown tables, and records the missed targets."""

missed = []


def header(*columns):
    print("| " + " | ".join(columns) + " | target |\n|" + " --- |" * (len(columns) + 1), flush=True)


def row(*cells, target, is_met):
    if not is_met:
        missed.append(cells[0])
    print("| " + " | ".join(cells) + f" | {target}{'' if is_met else ': MISSED'} |", flush=True)
