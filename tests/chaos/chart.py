#!/usr/bin/env python3
"""chart.py SAMPLES OUTPUT: draws the pauses of writes that `failover.py --json SAMPLES` measured.

Needs matplotlib. The extension of OUTPUT selects the format.
"""

import json
import statistics
import sys
from pathlib import Path

import matplotlib
from matplotlib.figure import Figure

SYSTEMS = {
    "zookeeper": ("ZooKeeper", "#999999"),
    "etcd": ("etcd", "#999999"),
    "serve": ("quorate serve", "#1f77b4"),
    "member": ("quorate Member", "#1f77b4"),
    "remote": ("quorate remote client", "#1f77b4"),
}
FAULTS = ["leader killed", "leader partitioned"]


def draw(samples, output):
    # Keep text as text, and the file the same for the same samples.
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "quorate"})
    figure = Figure(figsize=(8, 2.4), layout="constrained")
    names, colors = zip(*SYSTEMS.values())
    for axes, fault in zip(figure.subplots(ncols=len(FAULTS), sharey=True), FAULTS):
        medians = [statistics.median(samples[f"writes, {fault}"][it]) for it in SYSTEMS]
        axes.bar_label(axes.barh(names, medians, color=colors), fmt="%.2f", padding=3)
        axes.set(title=fault, xlabel="pause of writes in seconds", xlim=(0, 1.2 * max(medians)))
        axes.yaxis.set_inverted(True)
        axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(output, metadata={"Date": None})


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    draw(json.loads(Path(sys.argv[1]).read_text()), sys.argv[2])
