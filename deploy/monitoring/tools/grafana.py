"""The parts of a dashboard, and their form in Grafana's JSON."""

from dataclasses import dataclass
from typing import Any, Literal

Json = dict[str, Any]

# Grafana's grid has 24 columns. A row of the grid is 30 pixels high.
GRID_WIDTH = 24
HEIGHTS = {"stat": 4, "timeseries": 8, "bargauge": 8}

DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}


@dataclass(frozen=True)
class Panel:
    kind: Literal["stat", "timeseries", "bargauge"]
    title: str
    # The id of a unit in Grafana, or "verdict" for 1 (met) and 0 (missed).
    unit: str
    description: str
    # PromQL by legend.
    queries: dict[str, str]


@dataclass(frozen=True)
class Variable:
    """A choice among the values that a label of a metric has."""

    name: str
    title: str
    metric: str
    label: str


@dataclass(frozen=True)
class Dashboard:
    name: str
    title: str
    description: str
    variables: list[Variable]
    # The panels of a row share its width equally.
    rows: list[list[Panel]]


def stat(title: str, unit: str, description: str, query: str) -> Panel:
    """One present value."""
    return Panel("stat", title, unit, description, {title: query})


def graph(title: str, unit: str, description: str, queries: dict[str, str]) -> Panel:
    """Values over time."""
    return Panel("timeseries", title, unit, description, queries)


def bars(title: str, unit: str, description: str, queries: dict[str, str]) -> Panel:
    """Present values side by side."""
    return Panel("bargauge", title, unit, description, queries)


def dashboard_json(dashboard: Dashboard) -> Json:
    datasource = {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"}
    return {
        "uid": f"forebay-{dashboard.name}",
        "title": dashboard.title,
        "description": dashboard.description,
        "tags": ["forebay"],
        "schemaVersion": 39,
        "editable": False,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "links": [
            {"type": "dashboards", "title": "Forebay", "tags": ["forebay"], "asDropdown": True, "keepTime": True}
        ],
        "templating": {"list": [datasource, *map(variable_json, dashboard.variables)]},
        "panels": laid_out(dashboard.rows),
    }


def variable_json(variable: Variable) -> Json:
    on_change_of_time_range, alphabetically = 2, 1
    return {
        "name": variable.name,
        "label": variable.title,
        "type": "query",
        "datasource": DATASOURCE,
        "query": f"label_values({variable.metric}, {variable.label})",
        "refresh": on_change_of_time_range,
        "sort": alphabetically,
    }


def laid_out(rows: list[list[Panel]]) -> list[Json]:
    panels: list[Json] = []
    top = 0
    for row in rows:
        width, height = GRID_WIDTH // len(row), max(HEIGHTS[panel.kind] for panel in row)
        for column, panel in enumerate(row):
            place = {"x": column * width, "y": top, "w": width, "h": height}
            panels.append({"id": len(panels) + 1, "gridPos": place, **panel_json(panel)})
        top += height
    return panels


def panel_json(panel: Panel) -> Json:
    is_instant = panel.kind != "timeseries"
    targets = [
        {
            "refId": chr(ord("A") + index),
            "datasource": DATASOURCE,
            "expr": query,
            "legendFormat": legend,
            "instant": is_instant,
            "range": not is_instant,
        }
        for index, (legend, query) in enumerate(panel.queries.items())
    ]
    return {
        "type": panel.kind,
        "title": panel.title,
        "description": panel.description,
        "datasource": DATASOURCE,
        "fieldConfig": {"defaults": field_defaults(panel), "overrides": []},
        "options": options(panel),
        "targets": targets,
    }


def field_defaults(panel: Panel) -> Json:
    if panel.unit == "verdict":
        verdicts = {"0": {"text": "missed", "color": "red"}, "1": {"text": "met", "color": "green"}}
        return {"unit": "none", "min": 0, "max": 1, "mappings": [{"type": "value", "options": verdicts}]}
    if panel.kind == "timeseries":
        custom = {"fillOpacity": 10, "showPoints": "never", "axisSoftMin": 0}
        return {"unit": panel.unit, "color": {"mode": "palette-classic"}, "custom": custom}
    # Grafana's default colours turn red at 80, whatever the unit is.
    return {"unit": panel.unit, "min": 0, "color": {"mode": "fixed", "fixedColor": "blue"}}


def options(panel: Panel) -> Json:
    last_value = {"calcs": ["lastNotNull"], "fields": "", "values": False}
    match panel.kind:
        case "stat":
            return {"reduceOptions": last_value, "graphMode": "none", "textMode": "value"}
        case "bargauge":
            return {"reduceOptions": last_value, "orientation": "horizontal", "displayMode": "basic"}
        case "timeseries":
            legend = {"showLegend": True, "displayMode": "list", "placement": "bottom"}
            return {"legend": legend, "tooltip": {"mode": "multi", "sort": "desc"}}
