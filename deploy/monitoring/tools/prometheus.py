"""A client of the HTTP API of Prometheus."""

import http.client
import json
import urllib.error
import urllib.parse
import urllib.request
from typing import Any, NamedTuple

from launcher import Failure

TIMEOUT_SECONDS = 20


class Sample(NamedTuple):
    labels: dict[str, str]
    value: float


class Refused(Failure):
    """Prometheus has answered with an error."""


class Prometheus:
    def __init__(self, url: str) -> None:
        self.url = url.rstrip("/")

    def query(self, query: str) -> list[Sample]:
        results = self.get("query", query=query)["result"]
        return [Sample(result["metric"], float(result["value"][1])) for result in results]

    def get(self, path: str, **parameters: str) -> Any:
        try:
            answer = json.loads(self.body(f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))
            if answer["status"] != "success":
                raise Refused(answer["error"])
            return answer["data"]
        except (OSError, http.client.HTTPException) as error:
            reason = getattr(error, "reason", error)
            raise Failure(
                f"Prometheus does not answer at {self.url} ({reason}). "
                "Start it or correct the URL. Without --prometheus, the trial starts its own."
            ) from error
        except (ValueError, KeyError, TypeError) as error:
            raise Failure(
                f"{self.url} is not the URL of a Prometheus that answers without a login. "
                "Give one such as http://127.0.0.1:9090."
            ) from error

    @staticmethod
    def body(url: str) -> bytes:
        try:
            with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
                return bytes(response.read())
        except urllib.error.HTTPError as refusal:
            return refusal.read()
