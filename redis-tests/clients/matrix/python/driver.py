"""The driver for redis-py. README.md in the folder above describes the requests."""

import sys
import threading
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import redis
from redis.cluster import ClusterNode

IS_RELEASE_5 = redis.VERSION[0] == 5

clients: dict[str, Any] = {}
printing = threading.Lock()


class NotOffered(Exception):
    """The library does not have the feature."""


def connect(kind: str, feature: str, urls: list[str]) -> Any:
    options = {"decode_responses": True} | options_for(feature)
    if kind == "plain":
        return redis.Redis.from_url(urls[0], **options)
    seeds = [urlsplit(url) for url in urls]
    return redis.RedisCluster(
        startup_nodes=[ClusterNode(seed.hostname, seed.port) for seed in seeds],
        password=seeds[0].password,
        ssl=seeds[0].scheme == "rediss",
        **options,
    )


def options_for(feature: str) -> dict[str, Any]:
    if feature == "none":
        return {}
    if IS_RELEASE_5:
        if feature == "replicas":
            return {"read_from_replicas": True}
    elif feature == "replicas":
        from redis.cluster import LoadBalancingStrategy

        return {"load_balancing_strategy": LoadBalancingStrategy.ROUND_ROBIN_REPLICAS}
    elif feature == "cache":
        from redis.cache import CacheConfig

        # redis-py caches only with servers from version 7.4 on, and Forebay reports 7.2.
        redis.connection.CacheProxyConnection.MIN_ALLOWED_VERSION = "7.2.0"
        return {"protocol": 3, "cache_config": CacheConfig()}
    raise NotOffered


def transaction(client: Any, first: str, second: str) -> str:
    if IS_RELEASE_5 and isinstance(client, redis.RedisCluster):
        raise NotOffered
    counts = client.pipeline(transaction=True).incr(first).incr(second).execute()
    return " ".join(map(str, counts))


VERBS: dict[str, Callable[..., Any]] = {
    "set": lambda client, key, value: client.set(key, value),
    "get": lambda client, key: client.get(key),
    "transaction": transaction,
    "info": lambda client: client.info("everything")["redis_version"],
    "close": lambda client: client.close(),
}


def run(verb: str, name: str = "", *arguments: str) -> Any:
    if verb == "version":
        return redis.__version__
    if verb == "open":
        clients[name] = connect(arguments[0], arguments[1], list(arguments[2:]))
        return ""
    return VERBS[verb](clients[name], *arguments)


def answer(number: str, *request: str) -> None:
    try:
        result = run(*request)
        reply = f"ok {'nil' if result is None else result}"
    except NotOffered:
        reply = "not-offered"
    except Exception as error:  # noqa: BLE001 - the test judges every error
        reply = f"error {type(error).__name__}: {error}"
    with printing:
        print(number, " ".join(reply.split()), flush=True)


for line in sys.stdin:
    threading.Thread(target=answer, args=line.split(), daemon=True).start()
