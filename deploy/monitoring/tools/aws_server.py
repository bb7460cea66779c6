"""moto as a server, with two features of CloudWatch that moto lacks: percentiles, and the protocol CBOR."""

import math
from threading import Thread
from typing import Any

import boto3
import cbor2
from botocore import xform_name
from moto.cloudwatch.models import Statistics
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import make_server

# A request in CBOR has this path, and then the name of its operation.
CBOR_PATH = "/service/GraniteServiceVersion20100801/operation/"


def start_server(port: int) -> str:
    """Serves in the background, and returns the URL."""
    add_percentiles()
    url = f"http://127.0.0.1:{port}"
    moto, cloudwatch = DomainDispatcherApplication(create_backend_app), boto3.client("cloudwatch", endpoint_url=url)

    def application(environment: dict[str, Any], start_response: Any) -> Any:
        is_cbor = environment["PATH_INFO"].startswith(CBOR_PATH)
        handler = translated(Request(environment), cloudwatch) if is_cbor else moto
        return handler(environment, start_response)

    Thread(target=make_server("127.0.0.1", port, application, threaded=True).serve_forever, daemon=True).start()
    return url


def translated(request: Request, cloudwatch: Any) -> Response:
    """Passes a request of YACE on to moto by boto3, whose protocol moto knows."""
    operation = getattr(cloudwatch, xform_name(request.path.removeprefix(CBOR_PATH)))
    result = operation(**cbor2.loads(request.get_data()))
    del result["ResponseMetadata"]
    body = cbor2.dumps(result, datetime_as_timestamp=True)
    return Response(body, content_type="application/cbor", headers={"smithy-protocol": "rpc-v2-cbor"})


def add_percentiles() -> None:
    """Adds the statistics p50, p95 and so on, by the nearest rank."""
    original = Statistics.get_statistics_for_type

    def statistic(self: Statistics, name: str) -> Any:
        if not name.startswith("p"):
            return original(self, name)
        values = sorted(self.metric_single_values_list)
        return values[math.ceil(len(values) * float(name[1:]) / 100) - 1]

    Statistics.get_statistics_for_type = statistic
