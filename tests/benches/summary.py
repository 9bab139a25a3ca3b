"""The tables and the plot of `compare`. `python3 -m doctest summary.py` runs the examples."""

import math
from collections import namedtuple
from statistics import median

# One measurement. `per_s` and `p99_ms` refer to the last step of the row's path.
Sample = namedtuple(
    "Sample",
    "system row round steal_percent per_s p99_ms ack_p99_ms cpu_us problems jit_percent",
    defaults=[0],
)
METRICS = {
    "per_s": "Messages per second",
    "p99_ms": "p99 latency, ms",
    "cpu_us": "CPU time of the servers per message, µs",
}
# The Okabe-Ito palette for colour-blind readers.
COLORS = ["#000000", "#0072b2", "#56b4e9", "#d55e00", "#e69f00", "#cc79a7"]


def sample(record):
    """Converts a line of results.jsonl. A failed run stays in the results, with the worst values.

    >>> sample(dict(system="a", row="r", round=1, steal_percent=0, result={"failure": "busy"}))[4:]
    (0, inf, inf, inf, ['busy'], 0)
    """
    result = record["result"]
    if "failure" in result:
        per_s, last, ack, problems = 0, {}, {}, [result["failure"]]
    elif "codes" in result:
        per_s, last, ack = result["messages_per_s"], result["latency"], result["latency"]
        counts = {f"code {code}": count for code, count in result["codes"].items() if code != "0"}
        counts |= result["errors"] | {"unanswered sends": result["unanswered"]}
        problems = [f"{what}: {count:,}" for what, count in counts.items() if count]
    else:
        per_s, ack, problems = result["achieved_per_s"], result["ack"], result["problems"]
        last = result["consumed"] or result["end_to_end"] or ack
    costs = last.get("p99_ms"), ack.get("p99_ms"), result.get("cpu_us_per_message")
    costs = [cost if per_s and cost is not None else math.inf for cost in costs]
    return Sample(
        *(record[name] for name in Sample._fields[:4]),
        per_s,
        *costs,
        problems,
        record.get("jit_percent", 0),
    )


def spread(values):
    """Formats the median and the range.

    >>> spread([1200, 900, 5000]), spread([0.5, math.inf, 12.34]), spread([])
    ('1,200 (900–5,000)', '12.3 (0.50–inf)', '')
    """

    def number(value):
        return f"{value:,.{(value < 100) + (value < 10)}f}"

    if not values:
        return ""
    return f"{number(median(values))} ({number(min(values))}–{number(max(values))})"


def ratios(values, bases):
    """Divides the values of equal rounds, which cancels slow changes of the machine's speed.

    >>> ratios([20, 200, 7, 9], [10, 100, 0])
    [2.0, 2.0]
    """
    return [value / base for value, base in zip(values, bases) if 0 < base < math.inf]


class Summary:
    """The results of a run.

    >>> rates = {"quorumlog": [5, 6, 99], "RocketMQ": [8, 8, 8], "Floor": [9, 9, 9]}
    >>> Summary([Sample(system, "send", round, 0, rate, 1, 1, 1, []) for system in rates
    ...          for round, rate in enumerate(rates[system])]).losses()
    ['- send. Messages per second: 6.00 (5.00–99.0) against 8.00 (8.00–8.00) for RocketMQ']
    """

    def __init__(self, samples):
        self.samples = samples
        self.systems = list(dict.fromkeys(each.system for each in samples))
        rows = ([each.row for each in samples if each.system == name] for name in self.systems)
        by_coverage = sorted(rows, key=lambda rows: -len(set(rows)))
        self.rows = list(dict.fromkeys(row for rows in by_coverage for row in rows))

    def values(self, system, row, metric):
        return [getattr(each, metric) for each in self.samples if each[:2] == (system, row)]

    def table(self, metric, pairs):
        """Returns a column for each system, and a column with the ratio of each pair of systems."""

        def cells(row):
            values = {system: self.values(system, row, metric) for system in self.systems}
            marks = [" †" * any(self.values(system, row, "problems")) for system in self.systems]
            return [
                row,
                *(spread(each) + mark for each, mark in zip(values.values(), marks)),
                *(spread(ratios(values[one], values[base])) for one, base in pairs),
            ]

        heading = ["Workload", *self.systems, *(f"{one} ÷ {base}" for one, base in pairs)]
        lines = [heading, ["---"] * len(heading), *map(cells, self.rows)]
        return [f"| {' | '.join(line)} |" for line in lines]

    def losses(self):
        """Lists the medians in which the best RocketMQ system is more than 2 % ahead."""
        lines = []
        for row in self.rows:
            for metric, title in METRICS.items():
                sign = -1 if metric == "per_s" else 1
                values = {system: self.values(system, row, metric) for system in self.systems}
                costs = {system: sign * median(each) for system, each in values.items() if each}
                rivals = [system for system in costs if system.startswith("RocketMQ")]
                best = min(rivals, key=costs.get, default=None)
                if best and costs.get("quorumlog", -math.inf) > costs[best] * 1.02**sign:
                    lines.append(
                        f"- {row}. {title}: {spread(values['quorumlog'])} against "
                        f"{spread(values[best])} for {best}"
                    )
        return lines

    def conditions(self, system):
        rows = [rates for row in self.rows if (rates := self.values(system, row, "per_s"))]
        drift = ratios([rates[-1] for rates in rows], [rates[0] for rates in rows])
        steal = [each.steal_percent for each in self.samples if each.system == system]
        jit = [each.jit_percent for each in self.samples if each.system == system]
        return (
            f"- {system}: throughput of the last round ÷ the first {spread(drift)}, "
            f"CPU steal {spread(steal)} %, JIT compilers {spread(jit)} % of a core"
        )

    def markdown(self, is_paired):
        pairs = [
            (system, self.systems[0])
            for system in self.systems[1:]
            if is_paired or (system, self.systems[0]) == ("quorumlog", "Floor")
        ]
        metrics = METRICS | ({"ack_p99_ms": "p99 latency of the sends, ms"} if is_paired else {})
        sections = {title: self.table(metric, pairs) for metric, title in metrics.items()}
        if "quorumlog" in self.systems and any("RocketMQ" in name for name in self.systems):
            sections["Rows in which RocketMQ is ahead"] = self.losses()
        sections["Problems (†)"] = [
            f"- {each.system}, {each.row}, round {each.round}: {'; '.join(each.problems)}"
            for each in self.samples
            if each.problems
        ]
        sections["Conditions"] = list(map(self.conditions, self.systems))
        return "\n".join(
            "\n".join([f"### {title}\n", *(lines or ["None."]), ""])
            for title, lines in sections.items()
        )

    def plot(self, file):
        """Draws the median and the range of the throughput and of the latency."""
        import matplotlib
        from matplotlib.figure import Figure

        matplotlib.rcParams["svg.fonttype"] = "none"
        figure = Figure(figsize=(12, 1.8 + 0.5 * len(self.rows)), layout="constrained")
        panels = figure.subplots(1, 2, sharey=True)
        for panel, metric, better in zip(panels, METRICS, ["higher", "lower"]):
            panel.set(xscale="log", xlabel=f"{METRICS[metric]} ({better} is better)")
            panel.xaxis.set_major_formatter("{x:,.10g}")
            panel.grid(axis="x", which="both", alpha=0.2)
            for at in range(0, len(self.rows), 2):
                panel.axhspan(at - 0.5, at + 0.5, color="#f0f0f0", zorder=0)
            self.draw(panel, metric)
        panels[0].set_yticks(range(len(self.rows)), self.rows)
        panels[0].set_ylim(len(self.rows) - 0.5, -0.5)
        figure.suptitle("\n\n")  # Reserves the space of the legend.
        figure.legend(
            *panels[0].get_legend_handles_labels(), loc="upper center", ncol=3, frameon=False
        )
        figure.supxlabel(
            "Median and range of the rounds. Zero and infinity are not drawn.", size="small"
        )
        figure.savefig(file, metadata={"Date": None})

    def draw(self, panel, metric):
        for number, (system, color, marker) in enumerate(zip(self.systems, COLORS, "xoDs^v")):
            shift = 0.8 * ((number + 0.5) / len(self.systems) - 0.5)
            rows = {
                at + shift: [pick(each) or math.inf for pick in (min, median, max)]
                for at, row in enumerate(self.rows)
                if (each := self.values(system, row, metric))
            }
            for height, values in rows.items():
                panel.plot(values, [height] * 3, color=color, linewidth=1)
            panel.plot(
                [values[1] for values in rows.values()],
                list(rows),
                marker,
                color=color,
                markersize=5,
                label=system,
            )
