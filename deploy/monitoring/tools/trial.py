"""Runs the query of every panel, prints its value, and fails if a query returns nothing or NaN.

Without --prometheus, it starts Postgres, three nodes of the program in FOREBAY_BIN, Prometheus, and the CloudWatch
exporter in front of a stand-in for AWS. It puts the nodes under a light load, and ends all servers afterwards.
"""

import argparse
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from launcher import Failure
from load import run_load
from panel_values import print_alert_inputs, print_panels
from paths import MONITORING, ROOT
from prometheus import Prometheus
from stack import Stack

# The load lasts a little longer than the range of the rates.
LOAD_SECONDS = 25
OWN_RATE_INTERVAL = "20s"
# Long enough for any usual scrape interval.
FOREIGN_RATE_INTERVAL = "5m"

ENDING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def main() -> int:
    parser = argparse.ArgumentParser(prog="trial", description=__doc__)
    parser.add_argument("--prometheus", metavar="URL", help="query this Prometheus, and start nothing")
    parser.add_argument(
        "--experiments",
        metavar="DIR",
        type=Path,
        default=ROOT / "docs/experiments",
        help="the folder with the experiments' .prom files (default: docs/experiments)",
    )
    options = parser.parse_args()
    for ending in ENDING_SIGNALS:
        signal.signal(ending, interrupt)
    try:
        results = query_foreign(options.prometheus) if options.prometheus else query_own(options.experiments.resolve())
    except Failure as failure:
        print(f"trial: {failure}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("trial: interrupted. Its servers have ended, so you can start it again.", file=sys.stderr)
        return 130
    print(f"\n{results.count(True)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


def interrupt(*_: object) -> None:
    """Ends the trial. Further signals are ignored, so that they cannot interrupt the clean-up."""
    for ending in ENDING_SIGNALS:
        signal.signal(ending, signal.SIG_IGN)
    raise KeyboardInterrupt


def query_foreign(url: str) -> list[bool]:
    if not url.startswith(("http://", "https://")):
        raise Failure(f"{url} is not an HTTP URL. Give one such as http://127.0.0.1:9090.")
    prometheus = Prometheus(url)
    return print_panels(prometheus, FOREIGN_RATE_INTERVAL) + print_alert_inputs(prometheus)


def query_own(experiments: Path) -> list[bool]:
    forebay = Path(os.environ.get("FOREBAY_BIN", "")).resolve()
    if not (forebay.is_file() and os.access(forebay, os.X_OK)):
        raise Failure("Set FOREBAY_BIN to the program, such as target/debug/forebay after `cargo build -p forebay`.")
    if not any(experiments.glob("*.prom")):
        raise Failure(f"{experiments} has no .prom files. Run the experiments, or name a folder with --experiments.")
    if subprocess.run([MONITORING / "setup", "trial"], check=False).returncode != 0:
        raise Failure("A program could not be installed. Correct the fault above, and start the trial again.")
    os.environ["no_proxy"] = "127.0.0.1"
    with ExitStack() as cleanup:
        print("trial: starting the servers", file=sys.stderr)
        stack = Stack(cleanup)
        prometheus = stack.start(forebay, experiments)
        print(f"trial: {LOAD_SECONDS} s of load; Prometheus is at {prometheus.url}", file=sys.stderr)
        run_load(stack.client_ports, LOAD_SECONDS, stack.run_sql)
        results = print_panels(prometheus, OWN_RATE_INTERVAL) + print_alert_inputs(prometheus)
        return [*results, print_rule_health(prometheus)]


def print_rule_health(prometheus: Prometheus) -> bool:
    """Returns True if Prometheus has evaluated all rules without an error."""
    rules = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
    broken = [f"{rule['name']} ({rule.get('lastError')})" for rule in rules if rule["health"] != "ok"]
    active = [f"{rule['name']} ({rule['state']})" for rule in rules if rule.get("alerts")]
    print(f"\nRules\n  {'FAIL' if broken else 'ok  '} {len(rules)} evaluated; errors: {', '.join(broken) or 'none'}")
    print(f"       active alerts: {', '.join(active) or 'none'}")
    return not broken


if __name__ == "__main__":
    sys.exit(main())
