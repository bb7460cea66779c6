"""The description of the thirteen dashboards. After a change, run `deploy/monitoring/generate`."""

from grafana import Dashboard, Panel, Variable, bars, graph, stat

CLUSTER = Variable("job", "Cluster", "forebay_build_info", "job")
BALANCER = Variable("balancer", "Load balancer", "aws_applicationelb_request_count_sum", "dimension_LoadBalancer")
ECS_CLUSTER = Variable("ecs_cluster", "ECS cluster", "aws_ecs_cpuutilization_average", "dimension_ClusterName")

NODE = "{{instance}}"
SERVICE = "{{dimension_ServiceName}}"


def of(metric: str, labels: str = "") -> str:
    """The series of a metric in the chosen cluster."""
    return f'{metric}{{job="$job"{", " if labels else ""}{labels}}}'


def total(series: str, by: str = "") -> str:
    return f"sum by ({by}) ({series})" if by else f"sum({series})"


def rate(metric: str, labels: str = "", by: str = "") -> str:
    """The increase of a counter in a second, summed over the cluster."""
    return total(f"rate({of(metric, labels)}[$__rate_interval])", by)


def highest(metric: str, labels: str = "", by: str = "") -> str:
    """The highest value that any process reports. Each process has its own view of the cluster."""
    return f"max by ({by}) ({of(metric, labels)})" if by else f"max({of(metric, labels)})"


def quantile(share: float, histogram: str, by: str = "") -> str:
    """A quantile of a histogram. The comparison drops the NaN of an idle series."""
    return f"histogram_quantile({share}, {rate(f'{histogram}_bucket', by=f'le, {by}' if by else 'le')}) >= 0"


def quantiles(histogram: str) -> dict[str, str]:
    return {f"p{percent}": quantile(percent / 100, histogram) for percent in (50, 95, 99)}


def ratio(part: str, whole: str) -> str:
    """A quotient, which has no value while the divisor is 0."""
    return f"({part}) / (({whole}) > 0)"


def spread(series: str) -> str:
    """The standard deviation of the nodes' values, as a share of their mean."""
    return ratio(f"stddev({series})", f"avg({series})")


def alb(name: str) -> str:
    return f'aws_applicationelb_{name}{{dimension_LoadBalancer="$balancer"}}'


def alb_rate(name: str) -> str:
    """A sum over CloudWatch's period of 60 seconds, as a rate per second."""
    return f"sum({alb(f'{name}_sum')}) / 60"


def ecs(name: str) -> str:
    return f'aws_ecs_{name}{{dimension_ClusterName="$ecs_cluster"}}'


def tasks(state: str) -> str:
    return ecs(f"containerinsights_{state}_task_count_average")


def figure(experiment: str, name: str, title: str, unit: str, description: str, case: str = "{{case}}") -> Panel:
    """A figure of an experiment, with one bar for each case."""
    query = f'forebay_experiment_value{{experiment="{experiment}", figure="{name}"}}'
    return bars(title, unit, description, {case: query})


def verdicts(experiment: str, level: str, title: str) -> Panel:
    query = f'min by (figure) (forebay_experiment_met{{experiment="{experiment}", level="{level}"}})'
    description = f"A figure is met if each of its cases is within the limit of the {level}."
    return bars(title, "verdict", description, {"{{figure}}": query})


def limits_met(level: str, labels: str = "") -> Panel:
    query = f'avg(forebay_experiment_met{{level="{level}"{labels}}})'
    return stat(f"Limits of the {level} met", "percentunit", "The share of the limits that the figures keep.", query)


def fault_limits(name: str, title: str, unit: str) -> Panel:
    query = f'forebay_experiment_limit{{experiment="faults", figure="{name}"}}'
    return bars(title, unit, "The limits for the figure on the left.", {"{{case}}, {{level}}": query})


REQUESTS = rate("forebay_requests_total")
HITS = f"{rate('forebay_hits_total')} + {rate('forebay_absent_hits_total')}"
MISSES = rate("forebay_misses_total")
LOADS = rate("forebay_loads_total")
COALESCED = rate("forebay_coalesced_requests_total")
QUERIES = rate("forebay_origin_queries_total")
CALLS = rate("forebay_peer_calls_total")
MEMBERS_UP = f"""min({of("forebay_cluster_members", 'standing="up"')})"""
IS_LEADER = of("forebay_raft_role", 'role="leader"')
OWNED_SLOTS = of("forebay_slots", 'role="owner"')
OWNED_ENTRIES = of("forebay_owned_entries")
RUN_TIME = "forebay_request_duration_seconds"
ROUND_TRIP = "forebay_peer_call_duration_seconds"
COST = "sum(forebay:cost:usd_per_hour)"


def memory(kind: str) -> str:
    return total(of("forebay_memory_bytes", f'kind="{kind}"'), "instance")


def log_index(entry: str) -> str:
    return total(of("forebay_raft_log_index", f'entry="{entry}"'), "instance")


def connections(state: str) -> str:
    return total(of("forebay_origin_connections", f'state="{state}"'), "instance, target")


def unsettled(reason: str) -> str:
    return highest("forebay_unsettled_slots", f'reason="{reason}"')


def run_time(percent: int) -> Panel:
    description = "Time in the node that the client is connected to, without waits for a load or for the key's owner."
    query = quantile(percent / 100, RUN_TIME, "command")
    return graph(f"Run time by command, p{percent}", "s", description, {"{{command}}": query})


# fmt: off
OVERVIEW = Dashboard("overview", "Cache Overview", "Traffic, hits, errors and freshness of one cluster.", [CLUSTER], [
    [
        stat("Requests", "reqps", "Commands of RESP and HTTP clients.", REQUESTS),
        stat("Hit ratio", "percentunit", "Reads that were answered from memory, with keys known to be absent.",
             ratio(HITS, f"{HITS} + {MISSES}")),
        stat("Entries", "short", "Entries at their owners. Replicas are not counted.", total(OWNED_ENTRIES)),
        stat("Members up", "none", "The lowest number that any process reports.", MEMBERS_UP),
    ],
    [
        graph("Requests by command", "reqps", "A forwarded request counts once, at the client's node.",
              {"{{command}}": rate("forebay_requests_total", by="command")}),
        graph("Hits and misses", "ops", "Reads of keys. A miss of a group's key causes a load, or joins one.",
              {"hits": HITS, "misses": MISSES}),
    ],
    [
        graph("Error replies", "reqps", "By the first word of the error. Empty until the first error.",
              {"{{code}}": rate("forebay_errors_total", by="code")}),
        graph("Connections", "short", "Open RESP connections.", {NODE: of("forebay_connections")}),
        graph("Processor use", "percentunit", "100 % is one core.",
              {NODE: rate("forebay_cpu_seconds_total", by="instance")}),
    ],
    [
        graph("Client traffic", "Bps", "Bytes of RESP connections.",
              {"received": rate("forebay_received_bytes_total"), "sent": rate("forebay_sent_bytes_total")}),
        graph("Freshness samples", "ops", "A stale sample is a cached value that the database had replaced.",
              {"{{verdict}}": rate("forebay_freshness_samples_total", by="verdict")}),
        graph("Failed logins", "ops", "Wrong passwords at RESP and HTTP, and peers without the cluster's secret.",
              {"{{listener}}": rate("forebay_failed_logins_total", by="listener")}),
    ],
])

SINGLEFLIGHT = Dashboard("singleflight", "Singleflight Efficiency", "How many misses share one query.", [CLUSTER], [
    [
        stat("Coalesced", "percentunit", "Of the requests that needed a load, the share that joined one under way.",
             ratio(COALESCED, f"{COALESCED} + {LOADS}")),
        stat("Keys in a batch", "short", "The mean number of missing keys that are loaded together.",
             ratio(rate("forebay_batch_keys_sum"), rate("forebay_batch_keys_count"))),
        stat("Misses for each query", "short", "Without coalescing and batches, each load would be one query.",
             ratio(f"{COALESCED} + {LOADS}", QUERIES)),
    ],
    [
        graph("From misses to queries", "ops", "Requests join loads, and loads are batched into queries.",
              {"requests that need a load": f"{COALESCED} + {LOADS}", "loads": LOADS, "queries": QUERIES}),
        graph("Waiting requests", "short", "Requests that wait for a load at the moment of the scrape.",
              {NODE: of("forebay_waiting_requests")}),
    ],
    [
        graph("Batch size by group, p95", "short", "Keys in a batch of loads.",
              {"{{group}}": quantile(0.95, "forebay_batch_keys", "group")}),
        graph("Results of loads", "ops", "A fenced value was not stored, because its key changed during the load.",
              {"stored": rate("forebay_fills_total"), "fenced": rate("forebay_fenced_fills_total"),
               "failed": rate("forebay_failed_loads_total")}),
        graph("Reads at replicas", "reqps", "Requests for other nodes' keys that were answered from a replica.",
              {NODE: rate("forebay_replica_reads_total", by="instance")}),
    ],
])

RAFT = Dashboard("raft", "Raft Cluster Health", "The leader, the members and their leases.", [CLUSTER], [
    [
        stat("Leaders", "none", "Leaders that have a lease, and so a majority. A healthy cluster has one.",
             total(f"{IS_LEADER} * ignoring (role) {of('forebay_cluster_in_touch')}")),
        stat("Voters", "none", "The cluster serves while more than half of them are up.",
             highest("forebay_raft_voters")),
        stat("Members up", "none", "The lowest number that any process reports.", MEMBERS_UP),
        stat("Processes cut off", "none", "Members without a lease, and frontends that get no states.",
             total(f"1 - {of('forebay_cluster_in_touch')}")),
    ],
    [
        graph("Leader", "none", "The leader's member number as each node knows it, or 0.",
              {NODE: of("forebay_raft_leader")}),
        graph("Term", "none", "The term rises with each election.", {NODE: of("forebay_raft_term")}),
        graph("Members by standing", "none", "The standings of `forebay cluster status`.",
              {"{{standing}}": highest("forebay_cluster_members", by="standing")}),
    ],
    [
        graph("Epoch", "none", "The version of the agreed state. All processes should have the same.",
              {NODE: of("forebay_cluster_epoch")}),
        graph("Log entries not applied", "short", "Entries in a node's Raft log that it has not applied yet.",
              {NODE: f"{log_index('last')} - {log_index('applied')}"}),
        graph("Rest of the lease", "s", "A node stops serving at 0. The lease of a single node has no end.",
              {NODE: of("forebay_lease_remaining_seconds")}),
    ],
])

LATENCY = Dashboard("latency", "Request Latency", "The run time of commands, and the waits beside it.", [CLUSTER], [
    [run_time(50), run_time(95), run_time(99)],
    [
        graph("Run time by node, p99", "s", "All commands, without waits.",
              {NODE: quantile(0.99, RUN_TIME, "instance")}),
        graph("Wait for the owner", "s", "The round trip of a forwarded request, with the owner's loads.",
              quantiles(ROUND_TRIP)),
        graph("Wait for the database", "s", "The moving average of the query times. A miss waits about as long.",
              {"{{role}} {{target}}": highest("forebay_origin_latency_seconds", by="role, target")}),
    ],
])

DATABASE = Dashboard("database", "Database Load", "The queries, writes and change feeds of the cluster.", [CLUSTER], [
    [
        stat("Queries", "ops", "Queries that the databases answered.", QUERIES),
        stat("Queries for each request", "short", "Without a cache, each request would be a query.",
             ratio(QUERIES, REQUESTS)),
        stat("Connections", "none", "Open connections of all pools. The change feeds have a few more.",
             total(of("forebay_origin_connections", 'state=~"in_use|idle"'))),
        stat("Breakers not closed", "none", "Pairs of node and database whose queries are stopped or limited.",
             total(of("forebay_origin_breaker_state", 'state!="closed"'))),
    ],
    [
        graph("Queries by database", "ops", "A failure is a lost connection or a timeout.",
              {"{{role}} {{target}}": rate("forebay_origin_queries_total", by="role, target"),
               "failures": rate("forebay_origin_failures_total")}),
        graph("Loads by group", "ops", "One query can serve several loads.",
              {"{{group}}": rate("forebay_group_loads_total", by="group")}),
        graph("Pools in use", "percentunit", "Busy connections as a share of `--origin-pool-size`.",
              {"{{instance}} to {{target}}": ratio(connections("in_use"), connections("limit"))}),
    ],
    [
        graph("Writes", "ops", "Writes of groups with `write`.",
              {"through and around": rate("forebay_origin_writes_total"),
               "behind": rate("forebay_behind_flushed_total"),
               "dead letters": rate("forebay_behind_dead_letters_total")}),
        graph("Oldest pending write", "s", "The age of the oldest write-behind entry.",
              {NODE: of("forebay_behind_oldest_seconds")}),
    ],
    [
        graph("Delay of changes", "s", "From a commit until the key's owner receives the change.",
              quantiles("forebay_change_delay_seconds")),
        graph("Feed lag", "s", "The age of the oldest change that the cluster has not applied.",
              {"{{feed}}": highest("forebay_feed_lag_seconds", by="feed")}),
        graph("Retained log", "bytes", "Write-ahead log that the database keeps for the feed.",
              {"{{feed}}": highest("forebay_feed_retained_bytes", by="feed")}),
    ],
])

RING = Dashboard("ring", "Consistent Hash Distribution", "How evenly the nodes share the slots.", [CLUSTER], [
    [
        stat("Deviation of slots", "percentunit", "Standard deviation over the mean. Unequal weights raise it.",
             spread(OWNED_SLOTS)),
        stat("Deviation of entries", "percentunit", "Standard deviation over the mean. Hash tags can raise it.",
             spread(OWNED_ENTRIES)),
        stat("Slots without owner", "none", "Requests for these slots wait, and then fail.", unsettled("no_owner")),
        stat("Slots that lack replicas", "none", "Slots on fewer nodes than `--copies`.", unsettled("lacks_replicas")),
    ],
    [
        bars("Owned slots", "none", "The cluster has 16,384 slots.", {NODE: OWNED_SLOTS}),
        bars("Replicated slots", "none", "Slots of other owners, of which the node has a complete replica.",
             {NODE: of("forebay_slots", 'role="replica"')}),
        graph("Owned entries", "short", "Keys, and markers of keys that the database lacks.", {NODE: OWNED_ENTRIES}),
    ],
    [
        graph("Unsettled slots", "none", "All lines return to 0 after a node has joined, left or been replaced.",
              {"{{reason}}": highest("forebay_unsettled_slots", by="reason")}),
        graph("Reads by node", "ops", "Hits in the node's own store. A hot key shows as one high line.",
              {NODE: rate("forebay_hits_total", by="instance")}),
    ],
])

ALB = Dashboard("alb", "ALB Metrics", "The load balancer for HTTP, from CloudWatch.", [BALANCER], [
    [
        stat("Requests", "reqps", "Requests that the balancer passed to a target.", alb_rate("request_count")),
        stat("Healthy targets", "none", "The lowest number within a minute.", total(alb("healthy_host_count_minimum"))),
        stat("Unhealthy targets", "none", "The highest number within a minute.",
             total(alb("un_healthy_host_count_maximum"))),
    ],
    [
        graph("Responses", "reqps", "A 404 is a key that does not exist. A class is missing until it first occurs.",
              {"2xx": alb_rate("httpcode_target_2_xx_count"), "4xx": alb_rate("httpcode_target_4_xx_count"),
               "5xx of targets": alb_rate("httpcode_target_5_xx_count"),
               "5xx of the balancer": alb_rate("httpcode_elb_5_xx_count")}),
        graph("Response time of targets", "s", "The whole time of a request in Forebay, with all waits.",
              {f"p{percent}": alb(f"target_response_time_p{percent}") for percent in (50, 95, 99)}),
    ],
    [
        graph("Active connections", "short", "Connections of clients and to targets within a minute.",
              {"connections": alb("active_connection_count_sum")}),
        graph("Traffic", "Bps", "Bytes from and to clients.", {"processed": alb_rate("processed_bytes")}),
    ],
])

SCALING = Dashboard("ecs", "ECS Auto-scaling", "Tasks, and the figures that scale them.", [ECS_CLUSTER, BALANCER], [
    [
        stat("Running tasks", "none", "Frontends and nodes.", total(tasks("running"))),
        stat("Desired tasks", "none", "The number that ECS tries to run.", total(tasks("desired"))),
        stat("Pending tasks", "none", "Tasks that are starting.", total(tasks("pending"))),
    ],
    [
        graph("Tasks by service", "none", "The running tasks follow the desired ones within a minute or two.",
              {f"{SERVICE} running": tasks("running"), f"{SERVICE} desired": tasks("desired")}),
        graph("Processor use", "percent", "Of the reserved processors. Frontends are added above 70 %.",
              {SERVICE: ecs("cpuutilization_average")}),
    ],
    [
        graph("Response time, p95", "s", "At the load balancer. Frontends are added above 200 ms.",
              {"p95": alb("target_response_time_p95")}),
        graph("Memory use", "percent", "Of the reserved memory. ECS stops a task at 100 %.",
              {SERVICE: ecs("memory_utilization_average")}),
    ],
])

MEMORY = Dashboard("memory", "Memory Pressure", "Memory, its limit, and evictions.", [CLUSTER], [
    [
        stat("Fullest node", "percentunit", "Allocated memory over `maxmemory`. A full cache is normal.",
             f"max({ratio(memory('allocated'), memory('limit'))})"),
        stat("Resident memory", "bytes", "All processes together.",
             total(of("forebay_memory_bytes", 'kind="resident"'))),
        stat("Evictions", "ops", "Entries removed because memory was short.", rate("forebay_evictions_total")),
    ],
    [
        graph("Allocated memory", "bytes", "`maxmemory` limits this figure. A limit of 0 means none.",
              {NODE: memory("allocated"), "highest limit": f"max({memory('limit')})"}),
        graph("Resident over allocated memory", "short", "The program's code and fragmentation raise it above 1.",
              {NODE: ratio(memory("resident"), memory("allocated"))}),
    ],
    [
        graph("Evictions by node", "ops", "Add memory if the hit ratio falls while these lines rise.",
              {NODE: rate("forebay_evictions_total", by="instance")}),
        graph("Other removals", "ops", "Entries that expired, or that a change in the database invalidated.",
              {"expired": rate("forebay_expirations_total"),
               "invalidated": rate("forebay_invalidated_entries_total")}),
        graph("Keys with replicas", "short", "All keys in a node's memory, whichever node owns them.",
              {NODE: total(of("forebay_keys"), "instance")}),
    ],
])

GRPC = Dashboard("grpc", "gRPC Performance", "Forwarded requests and replication between nodes.", [CLUSTER], [
    [
        stat("Calls", "ops", "A call carries one forwarded request, or several of one pipeline.", CALLS),
        stat("Calls in a message", "short", "Calls share messages under load. A large call takes several.",
             ratio(CALLS, rate("forebay_peer_messages_total", 'direction="sent"'))),
        stat("Failed calls", "percentunit", "Calls without a reply. The node repeats those that are safe to repeat.",
             ratio(rate("forebay_peer_calls_failed_total"), CALLS)),
        stat("Forwarded requests", "reqps", "Cluster clients need no forwarding.",
             rate("forebay_forwarded_requests_total")),
    ],
    [
        graph("Round trip", "s", "A sample of the calls, with the owner's loads and the waits of BLPOP.",
              quantiles(ROUND_TRIP)),
        graph("Round trip by called node, p99", "s", "One high line points to a slow node or network path.",
              {"{{peer}}": quantile(0.99, ROUND_TRIP, "peer")}),
        graph("Pending calls", "short", "Calls that wait for the reply of a node.",
              {"{{peer}}": total(of("forebay_peer_pending_calls"), "peer")}),
    ],
    [
        graph("Messages", "ops", "Calls are sent, and replies are received.",
              {"{{direction}}": rate("forebay_peer_messages_total", by="direction")}),
        graph("Bytes", "Bps", "The content of calls and replies, without replication.",
              {"{{direction}}": rate("forebay_peer_bytes_total", by="direction")}),
        graph("Failures", "ops", "A broken call may have run. The others have not.",
              {"{{reason}}": rate("forebay_peer_calls_failed_total", by="reason")}),
    ],
    [
        graph("Replication", "ops", "Each replica of a slot applies each change.",
              {"changes": rate("forebay_replication_changes_total"),
               "applied by replicas": rate("forebay_replication_applied_total")}),
        graph("Full syncs", "ops", "Slots are sent whole when they move, and when a replica has diverged or lags.",
              {"slots sent": rate("forebay_replication_full_syncs_total"),
               "repairs": rate("forebay_replication_repairs_total"),
               "disconnected replicas": rate("forebay_replication_disconnects_total")}),
    ],
])

COSTS = Dashboard("cost", "Cost", "An estimate for Fargate and the ALB, with the prices in rules/cost.yml.", [], [
    [
        stat("An hour", "currencyUSD", "Fargate and the ALB. RDS, EFS, the NLB and traffic are not included.", COST),
        stat("A month", "currencyUSD", "730 hours at the present size.", f"{COST} * 730"),
        stat("A million requests", "currencyUSD", "The present cost over the present rate of all requests.",
             "forebay:cost:usd_per_million_requests"),
    ],
    [
        graph("An hour, by item", "currencyUSD", "Spot tasks are counted at the full price.",
              {"{{item}}": total("forebay:cost:usd_per_hour", "item")}),
        graph("An hour, by service", "currencyUSD", "The processors and the memory of each ECS service.",
              {SERVICE: total('forebay:cost:usd_per_hour{item=~"fargate_.*"}', "dimension_ServiceName")}),
        bars("Prices", "currencyUSD", "The constants in rules/cost.yml, each for one hour.",
             {"{{unit}}": "forebay:price:usd_per_hour"}),
    ],
])

FAULTS = Dashboard("faults", "Fault Injection Results", "The last run of the experiment `faults`.", [], [
    [limits_met("hypothesis", ', experiment="faults"'), limits_met("goal", ', experiment="faults"')],
    [verdicts("faults", "hypothesis", "Hypothesis"), verdicts("faults", "goal", "Goal")],
    [
        figure("faults", "failed_ratio", "Failed requests", "percentunit", "The share of requests that failed."),
        fault_limits("failed_ratio", "Limits of failed requests", "percentunit"),
    ],
    [
        figure("faults", "recovery_seconds", "Recovery", "s", "The time until requests are answered again."),
        fault_limits("recovery_seconds", "Limits of recovery", "s"),
    ],
    [
        figure("faults", "healed_seconds", "Healing", "s", "The time until the cluster is complete again."),
        figure("faults", "minority_writes", "Writes in the minority", "none", "A minority must accept none."),
        figure("faults", "leaders", "Leaders", "none", "A partition must not cause a second leader."),
    ],
])

NODES = "{{case}} nodes"
COMPARISON = Dashboard("experiments", "Experiment Comparison", "The last runs of all three experiments.", [], [
    [limits_met("hypothesis"), limits_met("goal")],
    [verdicts(experiment, "goal", f"Goal of {experiment}") for experiment in ("scale", "stampede", "faults")],
    [
        figure("stampede", "queries", "Stampede: queries", "short", "Queries that reached the database."),
        figure("stampede", "slowest_seconds", "Stampede: slowest request", "s", "The longest wait of a client."),
        figure("stampede", "connections", "Stampede: connections", "short", "Connections to the database."),
    ],
    [
        figure("scale", "key_deviation_ratio", "Scale: deviation of keys", "percentunit",
               "How unevenly the nodes share the keys.", NODES),
        figure("scale", "cpu_seconds_per_request", "Scale: processor time of a request", "s",
               "If it stays constant, the capacity grows with the number of nodes.", NODES),
    ],
    [
        figure("scale", "converged_seconds", "Scale: convergence", "s",
               "The time until all slots are in place after a node has joined.", NODES),
        figure("scale", "hit_ratio_drop", "Scale: drop of the hit ratio", "percentunit",
               "The loss of hits while slots move.", NODES),
    ],
])

DASHBOARDS = [
    OVERVIEW, SINGLEFLIGHT, RAFT, LATENCY, DATABASE, RING, ALB, SCALING, MEMORY, GRPC, COSTS, FAULTS, COMPARISON,
]
# fmt: on
