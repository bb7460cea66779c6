"""The checks of `deploy/monitoring/test`. Each check yields the faults that it finds."""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path

import advice
import promql
from alerts import ALERTS, Alert
from generate import generated_files, runbook
from known_metrics import all_metrics, server_metrics
from paths import DASHBOARD_FILES, MONITORING, ROOT, RULE_FILES
from scenario import end_of_phase

from dashboards import DASHBOARDS
from grafana import DATASOURCE, GRID_WIDTH, Json

Faults = Iterator[str]

# The ids of the units of Grafana that the panels use. Grafana prints an unknown id as a suffix.
UNITS = {"none", "short", "s", "bytes", "Bps", "ops", "reqps", "percent", "percentunit", "currencyUSD"}


def generated_files_are_current() -> Faults:
    files = generated_files()
    for path in sorted({*files, *DASHBOARD_FILES.glob("*.json")}):
        if not path.exists() or path.read_text() != files.get(path):
            yield f"{path.relative_to(ROOT)} is out of date: run deploy/monitoring/generate"


def names_are_unique() -> Faults:
    for names in ([d.name for d in DASHBOARDS], [d.title for d in DASHBOARDS], [alert.name for alert in ALERTS]):
        yield from (f"{name} exists twice" for name in set(names) if names.count(name) > 1)


def dashboard_is_valid(dashboard: Json) -> Faults:
    variables = {variable["name"] for variable in dashboard["templating"]["list"]} | {"__rate_interval"}
    if "datasource" not in variables:
        yield "there is no variable for the data source"
    for first, second in combinations(dashboard["panels"], 2):
        if overlap(first["gridPos"], second["gridPos"]) or first["id"] == second["id"]:
            yield f"{first['title']} and {second['title']} share a place or an id"
    for panel in dashboard["panels"]:
        yield from (f"{panel['title']}: {fault}" for fault in panel_is_valid(panel, variables))
    yield from queries_are_valid([target["expr"] for panel in dashboard["panels"] for target in panel["targets"]])


def overlap(first: Json, second: Json) -> bool:
    return all(
        first[start] < second[start] + second[size] and second[start] < first[start] + first[size]
        for start, size in (("x", "w"), ("y", "h"))
    )


def panel_is_valid(panel: Json, variables: set[str]) -> Faults:
    if not (panel["title"] and panel["description"] and panel["targets"]):
        yield "it needs a title, a description and a query"
    if panel["fieldConfig"]["defaults"].get("unit") not in UNITS:
        yield "its unit is unknown"
    if panel["gridPos"]["x"] + panel["gridPos"]["w"] > GRID_WIDTH:
        yield "it lies outside the grid"
    if any(part["datasource"] != DATASOURCE for part in [panel, *panel["targets"]]):
        yield "it does not use the variable for the data source"
    for query in (target["expr"] for target in panel["targets"]):
        yield from (f"there is no variable {name}" for name in promql.variables_in(query) - variables)
        if re.search(r"_total\b(?!(\{[^}]*\})?\[\$__rate_interval\])", query):
            yield "it uses a counter without a rate over $__rate_interval"


def queries_are_valid(queries: list[str]) -> Faults:
    """Each query parses, and names only metrics that exist."""
    named = {name for query in queries for name in promql.metrics_in(query)}
    yield from (f"there is no metric {name}" for name in sorted(named - all_metrics()))
    # A duration is valid both as a range and as the value of a label.
    filled = [promql.filled(query, dict.fromkeys(promql.variables_in(query), "1m")) for query in queries]
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(filled)]
    yield from promtool_on({"groups": [{"name": "queries", "rules": rules}]}, "check", "rules")


def rules_name_existing_metrics() -> Faults:
    named = {name for file in RULE_FILES.glob("*.yml") for name in promql.metrics_in(file.read_text())}
    yield from (f"there is no metric {name}" for name in sorted(named - all_metrics()))


def alert_fires_and_clears(alert: Alert) -> Faults:
    summary = re.sub(r"\{\{ \$labels\.(\w+) \}\}", lambda label: alert.labels[label[1]], alert.summary)
    firing = {
        "exp_labels": {**alert.labels, "severity": alert.severity},
        "exp_annotations": {"summary": summary, "description": advice.description(alert.name), "runbook": runbook(alert)},
    }
    series = [
        {"series": name, "values": " ".join(f"{value:f}" for value in values)} for name, values in alert.series.items()
    ]
    expected = [
        {"alertname": alert.name, "eval_time": end_of_phase(phase), "exp_alerts": alerts}
        for phase, alerts in ((1, []), (2, [firing]), (3, []))
    ]
    test = {"interval": "1m", "input_series": series, "alert_rule_test": expected}
    yield from promtool_on({"rule_files": [str(RULE_FILES / "alerts.yml")], "tests": [test]}, "test", "rules")


def alerts_are_documented() -> Faults:
    sections = advice.sections()
    names = {alert.name for alert in ALERTS}
    yield from (f"there is no alert {name}" for name in sorted(set(sections) - names))
    yield from (f"the section {name} needs a command" for name, section in sections.items() if "```sh" not in section)
    # A section is also its alert's description, and a relative link leads nowhere from a pager.
    linking = [name for name, section in sections.items() if "](" in section]
    yield from (f"the section {name} must give its advice without links" for name in linking)


def dashboards_and_metrics_are_documented() -> Faults:
    pages = {
        "docs/monitoring.md": [f"| {dashboard.title} |" for dashboard in DASHBOARDS],
        "docs/metrics.md": [f"`{name}`" for name in sorted(server_metrics())],
    }
    for page, wanted in pages.items():
        text = (ROOT / page).read_text()
        yield from (f"{page} lacks {name}" for name in wanted if name not in text)


def promtool_on(content: Json, *command: str) -> Faults:
    """Runs promtool on a file with this content. JSON is a form of YAML."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "input.yml"
        file.write_text(json.dumps(content))
        yield from promtool(*command, file)


def promtool(*arguments: str | Path) -> Faults:
    run = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    if run.returncode != 0:
        yield run.stdout + run.stderr


def checks() -> Iterator[tuple[str, Faults]]:
    yield "generated files are current", generated_files_are_current()
    yield "names are unique", names_are_unique()
    for file in sorted(DASHBOARD_FILES.glob("*.json")):
        dashboard = json.loads(file.read_text())
        yield f"dashboard {dashboard['title']}: {len(dashboard['panels'])} panels", dashboard_is_valid(dashboard)
    yield "prometheus.yml and its rules are valid", promtool("check", "config", ROOT / "deploy/prometheus.yml")
    yield "rules name existing metrics", rules_name_existing_metrics()
    yield "cost rules compute the cost", promtool("test", "rules", MONITORING / "tools/cost_test.yml")
    for alert in ALERTS:
        yield f"alert {alert.name} is quiet, fires and clears", alert_fires_and_clears(alert)
    yield "each alert has its section in the docs", alerts_are_documented()
    yield "each dashboard and metric is in the docs", dashboards_and_metrics_are_documented()


def main() -> int:
    passed = failed = 0
    for name, check in checks():
        faults = list(check)
        print("FAIL" if faults else "ok  ", name, *(f"\n       {fault}" for fault in faults), flush=True)
        passed, failed = passed + (not faults), failed + bool(faults)
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
