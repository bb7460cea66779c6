"""The cases, with one module for each topic of docs/writing-an-adapter.md."""

from . import failures, protocol, results, sessions, shadow, transactions, writes

__all__ = ["failures", "protocol", "results", "sessions", "shadow", "transactions", "writes"]
