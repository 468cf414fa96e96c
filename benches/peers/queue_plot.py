#!/usr/bin/env python3
"""Plots the results of `../delivery.py --only compare`.

    benches/peers/queue_plot.py FILE.json    # draws FILE.svg again
"""

import plot


def draw(panels):
    """`panels` maps a title to its bars, each of which is a system, its value and a label."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9, 1.5 * len(panels)), layout="constrained")
    for axes, (title, bars) in zip(figure.subplots(len(panels)), panels.items()):
        systems, values, labels = zip(*bars)
        colors = [plot.COLORS.get(system, "#999999") for system in systems]
        axes.bar_label(axes.barh(systems, values, color=colors), labels, padding=4, fontsize=9)
        # The labels need the space to the right of the bars.
        axes.set(xlim=(0, 1.5 * max(values)), xticks=[])
        axes.invert_yaxis()
        axes.set_title(title, loc="left", fontsize=11)
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    return figure


if __name__ == "__main__":
    plot.main(draw, __file__, __doc__)
