"""Runs the queries of the dashboards' files and of the alerts, and prints their values."""

import json
import math
import re

import promql
from alerts import ALERTS
from paths import DASHBOARD_FILES
from prometheus import Prometheus, Refused, Sample

from dashboards import DASHBOARDS
from grafana import Json

# The most series of one query that are printed. All are checked.
SHOWN = 12


def print_panels(prometheus: Prometheus, rate_interval: str) -> list[bool]:
    """Returns for each query whether it has data."""
    results = []
    for described in DASHBOARDS:
        dashboard = json.loads((DASHBOARD_FILES / f"{described.name}.json").read_text())
        values = first_choices(prometheus, dashboard)
        print(f"\n{dashboard['title']}", *(f"{name}={value}" for name, value in values.items()), sep="   ")
        for panel in dashboard["panels"]:
            title = f"{panel['title']} [{panel['fieldConfig']['defaults']['unit']}]"
            for target in panel["targets"]:
                query = promql.filled(target["expr"], {**values, "__rate_interval": rate_interval})
                results.append(
                    print_query(prometheus, title, query, target["legendFormat"].replace(panel["title"], ""))
                )
    return results


def first_choices(prometheus: Prometheus, dashboard: Json) -> dict[str, str]:
    """The value that each variable has when the dashboard is opened."""
    values = {}
    for variable in dashboard["templating"]["list"]:
        if source := re.fullmatch(r"label_values\((\w+), (\w+)\)", variable["query"]):
            choices = [sample.labels.get(source[2], "") for sample in prometheus.query(source[1])]
            values[variable["name"]] = min(choices, default="")
    return values


def print_alert_inputs(prometheus: Prometheus) -> list[bool]:
    """The tests of the alerts use made-up series. This shows that real series have the same names and labels."""
    print("\nSeries that the alerts read")
    selectors = sorted({selector for alert in ALERTS for selector in promql.fixed_selectors_in(alert.query)})
    return [print_query(prometheus, selector, f"count({selector})", "series") for selector in selectors]


def print_query(prometheus: Prometheus, title: str, query: str, legend: str) -> bool:
    try:
        samples = prometheus.query(query)
        fault = fault_of(samples, legend)
    except Refused as refusal:
        samples, fault = [], f"refused ({refusal})"
    if fault:
        print(f"  FAIL {title:<50} {fault}: {query}")
        return False
    shown = [f"{named(legend, sample)} {sample.value:.6g}".strip() for sample in samples[:SHOWN]]
    print(f"  ok   {title:<50} {'; '.join(shown)}{f'; {len(samples) - SHOWN} more' if len(samples) > SHOWN else ''}")
    return True


def fault_of(samples: list[Sample], legend: str) -> str | None:
    if not samples:
        return "no data"
    if not all(math.isfinite(sample.value) for sample in samples):
        return "NaN or infinite"
    if any(label not in sample.labels for sample in samples for label in re.findall(r"\{\{(\w+)\}\}", legend)):
        return f"the legend {legend} names a missing label"
    return None


def named(legend: str, sample: Sample) -> str:
    return re.sub(r"\{\{(\w+)\}\}", lambda label: sample.labels[label[1]], legend)
