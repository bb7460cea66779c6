"""The places of the files that the tools read and write."""

from pathlib import Path

MONITORING = Path(__file__).resolve().parent.parent
ROOT = MONITORING.parent.parent
DASHBOARD_FILES = MONITORING / "dashboards"
RULE_FILES = MONITORING / "rules"
CLOUDWATCH_CONFIG = MONITORING / "cloudwatch.yml"
