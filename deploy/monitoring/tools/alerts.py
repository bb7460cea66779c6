"""The description of the alerts, each with the scenario of its test.

After a change, run `deploy/monitoring/generate`. Each alert needs a section in docs/alerts.md, which becomes its
`description` annotation.
"""

from dataclasses import dataclass
from typing import Literal

from scenario import counter, gauge, steady

Labels = dict[str, str]


@dataclass(frozen=True)
class Alert:
    name: str
    severity: Literal["critical", "warning"]
    query: str
    # How long the query must have a result before the alert fires.
    wait: str
    summary: str
    # The labels that the alert has in its scenario.
    labels: Labels
    # The scenario: samples by series.
    series: dict[str, list[float]]


def on(metric: str, labels: str = "", node: str = "a") -> str:
    """A series of one node."""
    return f'{metric}{{job="forebay", instance="{node}"{", " if labels else ""}{labels}}}'


CLUSTER = {"job": "forebay"}
NODE = {**CLUSTER, "instance": "a"}
FEED = {**CLUSTER, "feed": "wal"}
PRIMARY = 'target="0", role="primary"'
BALANCER = {"dimension_LoadBalancer": "app/a"}
SERVICE = {"dimension_ClusterName": "a", "dimension_ServiceName": "b"}
OF_BALANCER = '{dimension_LoadBalancer="app/a"}'
OF_SERVICE = '{dimension_ClusterName="a", dimension_ServiceName="b"}'
TASKS = "aws_ecs_containerinsights_{}_task_count_average"
GIB = 1 << 30

# fmt: off
ALERTS = [
    Alert("ForebayNoMetrics", "critical", 'absent(up{job="forebay"} == 1)', "1m",
          "Prometheus reaches no process of Forebay.",
          {}, {on("up"): gauge(1, 0), on("up", node="b"): steady(0)}),
    Alert("ForebayScrapeFails", "warning", 'up{job="forebay"} == 0', "2m",
          "Prometheus does not reach {{ $labels.instance }}.",
          NODE, {on("up"): gauge(1, 0), on("up", node="b"): steady(1)}),
    Alert("ForebayMemberDown", "warning", 'max by (job) (forebay_cluster_members{standing=~"down|lost"}) > 0', "2m",
          "A member of the cluster is down.",
          CLUSTER, {on("forebay_cluster_members", 'standing="lost"'): gauge(0, 1),
                    on("forebay_cluster_members", 'standing="up"'): gauge(3, 2)}),
    # The lease shows that the leader has a majority.
    Alert("ForebayNoRaftLeader", "critical",
          'sum by (job) (forebay_raft_role{role="leader"} * ignoring (role) forebay_cluster_in_touch) == 0', "30s",
          "The cluster has no Raft leader with a majority.",
          CLUSTER, {on("forebay_raft_role", 'role="leader"'): steady(1),
                    on("forebay_cluster_in_touch"): gauge(1, 0),
                    on("forebay_cluster_in_touch", node="b"): steady(1),
                    on("forebay_raft_role", 'role="leader"', "b"): steady(0),
                    on("forebay_raft_role", 'role="follower"', "b"): steady(1)}),
    Alert("ForebayCutOff", "critical", "forebay_cluster_in_touch == 0", "1m",
          "{{ $labels.instance }} has no contact with its cluster.",
          NODE, {on("forebay_cluster_in_touch"): gauge(1, 0)}),
    Alert("ForebayFrequentElections", "warning", "max by (job) (changes(forebay_raft_term[15m])) > 5", "5m",
          "The cluster elects leaders again and again.",
          CLUSTER, {on("forebay_raft_term"): counter(0, 1)}),
    Alert("ForebaySlotsWithoutOwner", "critical",
          'min by (job) (forebay_unsettled_slots{reason="no_owner"}) > 0', "30s",
          "Some slots have no owner, so requests for their keys fail.",
          CLUSTER, {on("forebay_unsettled_slots", 'reason="no_owner"'): gauge(0, 5461),
                    on("forebay_unsettled_slots", 'reason="no_owner"', "starting"): steady(16384)}),
    Alert("ForebaySlotsLackReplicas", "warning",
          'max by (job) (forebay_unsettled_slots{reason="lacks_replicas"}) > 0', "10m",
          "Some slots have fewer replicas than they should have.",
          CLUSTER, {on("forebay_unsettled_slots", 'reason="lacks_replicas"'): gauge(0, 100),
                    on("forebay_unsettled_slots", 'reason="moving"'): steady(100)}),
    Alert("ForebayReplicaFillStalled", "warning", "forebay_replica_fill_stalled_seconds > 60", "1m",
          "Replicas of the slots of {{ $labels.instance }} should be filled, but make no progress.",
          NODE, {on("forebay_replica_fill_stalled_seconds"): gauge(5, 120)}),
    Alert("ForebayPeerCallsFail", "warning",
          "sum by (job, peer) (rate(forebay_peer_calls_failed_total[2m]))"
          " / sum by (job, peer) (rate(forebay_peer_calls_total[2m])) > 0.01", "5m",
          "More than 1 % of the calls to {{ $labels.peer }} fail.",
          {**CLUSTER, "peer": "b:8001"},
          {on("forebay_peer_calls_failed_total", 'peer="b:8001", reason="broken"'): counter(9, 11),
           on("forebay_peer_calls_total", 'peer="b:8001"'): counter(1000, 1000)}),
    Alert("ForebayRequestsFail", "critical",
          'sum by (job) (rate(forebay_errors_total{code=~"CLUSTERDOWN|ORIGINDOWN|TRYAGAIN|UNSURE|OOM|NOREPLICAS"}[2m]))'
          " / sum by (job) (rate(forebay_requests_total[2m])) > 0.01", "2m",
          "More than 1 % of the requests fail for a reason that is not the client's.",
          CLUSTER, {on("forebay_errors_total", 'code="CLUSTERDOWN"'): counter(9, 11),
                    on("forebay_errors_total", 'code="WRONGTYPE"'): counter(500, 500),
                    on("forebay_requests_total", 'command="get"'): counter(1000, 1000)}),
    Alert("ForebayConnectionsRefused", "warning", "rate(forebay_connections_refused_total[5m]) > 0", "1m",
          "{{ $labels.instance }} refuses connections because of maxclients.",
          NODE, {on("forebay_connections_refused_total"): counter(0, 1)}),
    Alert("ForebayLoginsFail", "warning",
          "sum by (job, listener) (rate(forebay_failed_logins_total[5m])) > 0.1", "5m",
          "More than 6 logins a minute fail at the listener {{ $labels.listener }}.",
          {**CLUSTER, "listener": "resp"},
          {on("forebay_failed_logins_total", 'listener="resp"'): counter(2, 4),
           on("forebay_failed_logins_total", 'listener="resp"', "b"): counter(3, 3),
           on("forebay_failed_logins_total", 'listener="peer"'): counter(5, 5)}),
    # The scenario's clock begins at 0.
    Alert("ForebayCertificateExpires", "warning",
          "forebay_certificate_expiry_timestamp_seconds - time() < 7 * 86400", "1m",
          "The certificate of {{ $labels.instance }} for {{ $labels.of }} expires within a week, or has expired.",
          {**NODE, "of": "clients"},
          {on("forebay_certificate_expiry_timestamp_seconds", 'of="clients"'): gauge(8 * 86400, 6 * 86400)}),
    Alert("ForebayPanics", "warning", "increase(forebay_panics_total[5m]) > 0", "1m",
          "A task or a request of {{ $labels.instance }} has failed with an internal error.",
          NODE, {on("forebay_panics_total"): counter(0, 1)}),
    Alert("ForebayFileDamaged", "warning", "forebay_damaged_files > 0", "1m",
          "{{ $labels.instance }} has found a damaged file in its data directory.",
          NODE, {on("forebay_damaged_files"): gauge(0, 1)}),
    Alert("ForebaySlotsLost", "critical", "max by (job) (forebay_lost_slots) > 0", "1m",
          "Slots have lost their last up-to-date copy, so keys that clients wrote are gone or older.",
          CLUSTER, {on("forebay_lost_slots"): gauge(0, 100)}),
    Alert("ForebayDatabasesDiffer", "critical", "forebay_origin_mismatch > 0", "1m",
          "{{ $labels.instance }} and another member reach different databases.",
          NODE, {on("forebay_origin_mismatch"): gauge(0, 1)}),
    Alert("ForebayTableHeldBack", "warning", "max by (job) (forebay_held_tables) > 0", "1m",
          "A new table is not served, because existing keys could be its rows.",
          CLUSTER, {on("forebay_held_tables"): gauge(0, 1)}),
    Alert("ForebayDiskNearlyFull", "warning", "forebay_disk_free_bytes < 0.1 * forebay_disk_size_bytes", "1m",
          "The disk of {{ $labels.instance }} is more than 90 % full.",
          NODE, {on("forebay_disk_free_bytes"): gauge(0.11 * GIB, 0.09 * GIB),
                 on("forebay_disk_size_bytes"): steady(GIB)}),
    Alert("ForebayLogFailing", "critical", "forebay_disk_failing > 0 or forebay_aof_failing > 0", "1m",
          "The disk of {{ $labels.instance }} is full, fails or hangs, so the node cannot store writes.",
          NODE, {on("forebay_disk_failing"): gauge(0, 1), on("forebay_aof_failing"): steady(0)}),
    Alert("ForebayLogIsSlow", "warning", "rate(forebay_aof_delayed_syncs_total[5m]) > 0", "10m",
          "The disk of {{ $labels.instance }} is too slow for its append-only log, so writes wait.",
          NODE, {on("forebay_aof_delayed_syncs_total"): counter(0, 1)}),
    Alert("ForebaySnapshotIsOld", "warning",
          "forebay_snapshot_age_seconds > 2 * forebay_snapshot_interval_seconds + 300", "1m",
          "{{ $labels.instance }} has missed its snapshots, so a restart of all nodes would lose more keys.",
          NODE, {on("forebay_snapshot_age_seconds"): gauge(410, 430),
                 on("forebay_snapshot_interval_seconds"): steady(60)}),
    Alert("ForebayMemoryAboveLimit", "warning",
          'forebay_memory_bytes{kind="resident"} / ignoring (kind) (forebay_memory_bytes{kind="limit"} > 0) > 1.2',
          "10m", "The resident memory of {{ $labels.instance }} is more than 20 % above maxmemory.",
          NODE, {on("forebay_memory_bytes", 'kind="resident"'): gauge(1.15 * GIB, 1.22 * GIB),
                 on("forebay_memory_bytes", 'kind="limit"'): steady(GIB),
                 on("forebay_memory_bytes", 'kind="resident"', "unlimited"): steady(GIB),
                 on("forebay_memory_bytes", 'kind="limit"', "unlimited"): steady(0)}),
    Alert("ForebayPersistentKeysEvicted", "warning", "rate(forebay_persistent_evictions_total[5m]) > 0", "1m",
          "{{ $labels.instance }} evicts keys that have no ttl and cannot be loaded again.",
          NODE, {on("forebay_persistent_evictions_total"): counter(0, 1)}),
    Alert("ForebayDatabaseDown", "critical",
          'min by (job, role, target) (forebay_origin_breaker_state{state="closed"}) == 0', "1m",
          "Database {{ $labels.target }} ({{ $labels.role }}) does not answer a node.",
          {**CLUSTER, "target": "0", "role": "primary"},
          {on("forebay_origin_breaker_state", f'{PRIMARY}, state="closed"'): gauge(1, 0),
           on("forebay_origin_breaker_state", f'{PRIMARY}, state="open"'): gauge(0, 1)}),
    Alert("ForebayDatabaseSlow", "warning", "max by (job, role, target) (forebay_origin_latency_seconds) > 0.2", "10m",
          "Queries to database {{ $labels.target }} ({{ $labels.role }}) take more than 200 ms.",
          {**CLUSTER, "target": "0", "role": "primary"},
          {on("forebay_origin_latency_seconds", PRIMARY): gauge(0.19, 0.21)}),
    Alert("ForebayLoadsFail", "warning",
          "sum by (job, group) (rate(forebay_group_errors_total[5m]))"
          " / sum by (job, group) (rate(forebay_group_loads_total[5m])) > 0.05", "5m",
          "More than 5 % of the loads of group {{ $labels.group }} fail.",
          {**CLUSTER, "group": "product"},
          {on("forebay_group_errors_total", 'group="product"'): counter(4, 6),
           on("forebay_group_loads_total", 'group="product"'): counter(100, 100)}),
    Alert("ForebayGroupFaults", "warning", "forebay_groups_faults > 0", "2m",
          "{{ $labels.instance }} cannot use a group.",
          NODE, {on("forebay_groups_faults"): gauge(0, 1)}),
    Alert("ForebayFeedStopped", "critical", "max by (job, feed) (forebay_feed_following) == 0", "1m",
          "The change feed {{ $labels.feed }} reports no changes.",
          FEED, {on("forebay_feed_following", 'feed="wal"'): gauge(1, 0)}),
    Alert("ForebayFeedLags", "warning", "max by (job, feed) (forebay_feed_lag_seconds) > 5", "2m",
          "Changes of the feed {{ $labels.feed }} are applied more than 5 s late.",
          FEED, {on("forebay_feed_lag_seconds", 'feed="wal"'): gauge(4, 6)}),
    Alert("ForebayFeedRetainsLog", "warning", "max by (job, feed) (forebay_feed_retained_bytes) > 3 * 2 ^ 30", "2m",
          "The database keeps more than 3 GiB of write-ahead log for the feed.",
          FEED, {on("forebay_feed_retained_bytes", 'feed="wal"'): gauge(2.9 * GIB, 3.1 * GIB)}),
    Alert("ForebayStaleValues", "warning",
          'sum by (job) (increase(forebay_freshness_samples_total{verdict="stale", age!="100ms"}[10m])) > 0', "0s",
          "A node had an old value a second or more after the database had replaced it.",
          CLUSTER, {on("forebay_freshness_samples_total", 'verdict="stale", age="1s"'): counter(0, 1),
                    on("forebay_freshness_samples_total", 'verdict="stale", age="100ms"'): counter(1, 1),
                    on("forebay_freshness_samples_total", 'verdict="fresh", age="1s"'): counter(900, 900)}),
    Alert("ForebayAuditFoundStale", "warning",
          'sum by (job) (increase(forebay_audited_entries_total{verdict="stale"}[10m])) > 0', "0s",
          "The audit has found an old value that the rules of its group have missed.",
          CLUSTER, {on("forebay_audited_entries_total", 'verdict="stale"'): counter(0, 1),
                    on("forebay_audited_entries_total", 'verdict="undefined"'): counter(1, 1)}),
    Alert("ForebayGroupEmptied", "warning",
          "sum by (job, group, table) (rate(forebay_group_emptied_total[5m])) > 0.05 and on (job, group) "
          "(sum by (job, group) (rate(forebay_group_loads_total[5m])) > 1) "
          "> 0.5 * sum by (job, group) (rate(forebay_group_reads_total[5m]))", "5m",
          "Changes of {{ $labels.table }} keep emptying the group {{ $labels.group }}.",
          {**CLUSTER, "group": "page", "table": "public.reviews"},
          {on("forebay_group_emptied_total", 'group="page", table="public.reviews"'): counter(60, 60),
           on("forebay_group_loads_total", 'group="page"'): counter(400, 900),
           on("forebay_group_reads_total", 'group="page"'): counter(1000, 1000)}),
    Alert("ForebayWritesLag", "warning", "forebay_behind_oldest_seconds > 60", "2m",
          "{{ $labels.instance }} has writes that have waited for the database for more than a minute.",
          NODE, {on("forebay_behind_oldest_seconds"): gauge(59, 61)}),
    Alert("ForebayWritesRefused", "critical",
          "rate(forebay_behind_writes_refused_total[2m]) > rate(forebay_behind_writes_total[2m])", "2m",
          "{{ $labels.instance }} refuses most write-behind writes.",
          NODE, {on("forebay_behind_writes_refused_total"): counter(1, 100),
                 on("forebay_behind_writes_total"): counter(100, 0)}),
    Alert("ForebayDeadLetters", "critical", "increase(forebay_behind_dead_letters_total[15m]) > 0", "0s",
          "{{ $labels.instance }} has acknowledged writes that will never reach the database.",
          NODE, {on("forebay_behind_dead_letters_total"): counter(0, 1)}),
    Alert("ForebayTargetsUnhealthy", "warning",
          "sum by (dimension_LoadBalancer) (aws_applicationelb_un_healthy_host_count_maximum) > 0", "5m",
          "Targets of {{ $labels.dimension_LoadBalancer }} fail their health check.",
          BALANCER, {f"aws_applicationelb_un_healthy_host_count_maximum{OF_BALANCER}": gauge(0, 1)}),
    Alert("ForebayResponsesSlow", "warning",
          "max by (dimension_LoadBalancer) (aws_applicationelb_target_response_time_p95) > 0.2", "10m",
          "The p95 of the response times at {{ $labels.dimension_LoadBalancer }} is above 200 ms.",
          BALANCER, {f"aws_applicationelb_target_response_time_p95{OF_BALANCER}": gauge(0.19, 0.21)}),
    Alert("ForebayTasksMissing", "warning",
          "max by (dimension_ClusterName, dimension_ServiceName)"
          f" ({TASKS.format('desired')} - {TASKS.format('running')}) > 0", "10m",
          "The ECS service {{ $labels.dimension_ServiceName }} runs fewer tasks than it should.",
          SERVICE, {TASKS.format("desired") + OF_SERVICE: steady(2), TASKS.format("running") + OF_SERVICE: gauge(2, 1)}),
]
# fmt: on
