"""Writes the dashboards and the alert rules from their descriptions."""

import json
import textwrap
from pathlib import Path

from advice import description
from alerts import ALERTS, Alert
from paths import DASHBOARD_FILES, RULE_FILES

from dashboards import DASHBOARDS
from grafana import dashboard_json

RULES_HEAD = """\
# Generated from tools/alerts.py and docs/alerts.md by deploy/monitoring/generate.
groups:
  - name: forebay-alerts
    rules:
"""


def generated_files() -> dict[Path, str]:
    files = {
        DASHBOARD_FILES / f"{dashboard.name}.json": json.dumps(dashboard_json(dashboard), indent=2) + "\n"
        for dashboard in DASHBOARDS
    }
    return files | {RULE_FILES / "alerts.yml": RULES_HEAD + "".join(map(rule, ALERTS))}


def runbook(alert: Alert) -> str:
    return f"docs/alerts.md#{alert.name.lower()}"


def rule(alert: Alert) -> str:
    return f"""\
      - alert: {alert.name}
        expr: |-
          {alert.query}
        for: {alert.wait}
        labels:
          severity: {alert.severity}
        annotations:
          summary: {json.dumps(alert.summary)}
          description: |-
{textwrap.indent(description(alert.name), " " * 12)}
          runbook: {runbook(alert)}
"""


def main() -> None:
    files = generated_files()
    for path in set(DASHBOARD_FILES.glob("*.json")) - set(files):
        path.unlink()
    for path, text in files.items():
        path.write_text(text)
    print(f"wrote {len(DASHBOARDS)} dashboards and {len(ALERTS)} alerts")


if __name__ == "__main__":
    main()
