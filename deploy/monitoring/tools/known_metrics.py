"""The names of the metrics that exist, read from the sources that define them."""

import re

from paths import CLOUDWATCH_CONFIG, ROOT, RULE_FILES

# The gauges that the experiments write to docs/experiments/*.prom.
EXPERIMENTS = {"forebay_experiment_value", "forebay_experiment_limit", "forebay_experiment_met"}


def all_metrics() -> set[str]:
    histograms = set(re.findall(r'histograms\(\s*"(\w+)"', server_code()))
    parts = {f"{name}_{part}" for name in histograms for part in ("bucket", "sum", "count")}
    return (server_metrics() - histograms) | parts | cloudwatch_metrics() | recorded_metrics() | EXPERIMENTS


def server_metrics() -> set[str]:
    return set(re.findall(r'"(forebay_\w+)"', server_code()))


def server_code() -> str:
    """The code that defines the metrics, without its tests."""
    folder = ROOT / "server/src/observe/report"
    files = [folder / "metrics.rs", *(folder / "metrics").glob("*.rs")]
    return "".join(file.read_text().split("#[cfg(test)]")[0] for file in files)


def recorded_metrics() -> set[str]:
    return set(re.findall(r"record: (\S+)", (RULE_FILES / "cost.yml").read_text()))


def cloudwatch_metrics() -> set[str]:
    names = set()
    for job in CLOUDWATCH_CONFIG.read_text().split("- type: ")[1:]:
        namespace = job.split()[0].removeprefix("AWS/").lower().replace("/", "_")
        for metric, statistics in re.findall(r"name: (\w+), statistics: \[(.*?)\]", job):
            names |= {f"aws_{namespace}_{yace_name(metric)}_{name.lower()}" for name in statistics.split(", ")}
    return names


def yace_name(metric: str) -> str:
    """YACE begins a word at each capital letter that follows a small letter or a digit."""
    return re.sub(r"([a-z0-9])([A-Z])", r"\1_\2", metric).lower()
