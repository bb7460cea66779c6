"""Divides Postgres' CPU time by the uses of its sessions."""

from harness.servers import Postgres

from .cpu import cpu_seconds_of_children

USES = """
    SELECT pid, CASE WHEN application_name NOT LIKE 'forebay%' THEN 'The application'
        WHEN application_name = 'forebay' THEN 'Loads'
        WHEN application_name LIKE '%reverse queries' THEN 'Reverse queries' ELSE 'The feed, SYNC' END
    FROM pg_stat_activity WHERE datname IS NOT NULL AND usename IS NOT NULL
"""


class Sessions:
    """Those that are open at the start or at the end. Django replaces its own after ten minutes."""

    def __init__(self, postgres: Postgres) -> None:
        self.postgres = postgres
        self.uses: dict[int, str] = dict(postgres.execute(USES))
        self.before = cpu_seconds_of_children(postgres.process.pid)
        self.latest = dict(self.before)

    def sample(self) -> None:
        """A session that ends counts until the last call."""
        self.latest |= cpu_seconds_of_children(self.postgres.process.pid)

    def cpu_by_use(self) -> dict[str, float]:
        self.sample()
        seconds = dict.fromkeys(["The application", "Loads", "Reverse queries", "The feed, SYNC"], 0.0)
        for pid, use in (self.uses | dict(self.postgres.execute(USES))).items():
            seconds[use] += self.latest.get(pid, 0) - self.before.get(pid, 0)
        return seconds
