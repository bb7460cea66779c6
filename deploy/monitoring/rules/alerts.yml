# Generated from tools/alerts.py by deploy/monitoring/generate.
groups:
  - name: forebay-alerts
    rules:
      - alert: ForebayNoMetrics
        expr: |-
          absent(up{job="forebay"} == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus reaches no process of Forebay."
          runbook: docs/alerts.md#forebaynometrics
      - alert: ForebayScrapeFails
        expr: |-
          up{job="forebay"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus does not reach {{ $labels.instance }}."
          runbook: docs/alerts.md#forebayscrapefails
      - alert: ForebayMemberDown
        expr: |-
          max by (job) (forebay_cluster_members{standing=~"down|lost"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A member of the cluster is down."
          runbook: docs/alerts.md#forebaymemberdown
      - alert: ForebayNoRaftLeader
        expr: |-
          sum by (job) (forebay_raft_role{role="leader"} * ignoring (role) forebay_cluster_in_touch) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster has no Raft leader with a majority."
          runbook: docs/alerts.md#forebaynoraftleader
      - alert: ForebayCutOff
        expr: |-
          forebay_cluster_in_touch == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no contact with its cluster."
          runbook: docs/alerts.md#forebaycutoff
      - alert: ForebayFrequentElections
        expr: |-
          max by (job) (changes(forebay_raft_term[15m])) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster elects leaders again and again."
          runbook: docs/alerts.md#forebayfrequentelections
      - alert: ForebaySlotsWithoutOwner
        expr: |-
          min by (job) (forebay_unsettled_slots{reason="no_owner"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Some slots have no owner, so requests for their keys fail."
          runbook: docs/alerts.md#forebayslotswithoutowner
      - alert: ForebaySlotsLackReplicas
        expr: |-
          max by (job) (forebay_unsettled_slots{reason="lacks_replicas"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Some slots have fewer replicas than they should have."
          runbook: docs/alerts.md#forebayslotslackreplicas
      - alert: ForebayReplicaFillStalled
        expr: |-
          forebay_replica_fill_stalled_seconds > 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Replicas of the slots of {{ $labels.instance }} should be filled, but make no progress."
          runbook: docs/alerts.md#forebayreplicafillstalled
      - alert: ForebayPeerCallsFail
        expr: |-
          sum by (job, peer) (rate(forebay_peer_calls_failed_total[2m])) / sum by (job, peer) (rate(forebay_peer_calls_total[2m])) > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the calls to {{ $labels.peer }} fail."
          runbook: docs/alerts.md#forebaypeercallsfail
      - alert: ForebayRequestsFail
        expr: |-
          sum by (job) (rate(forebay_errors_total{code=~"CLUSTERDOWN|ORIGINDOWN|TRYAGAIN|UNSURE|OOM|NOREPLICAS"}[2m])) / sum by (job) (rate(forebay_requests_total[2m])) > 0.01
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "More than 1 % of the requests fail for a reason that is not the client's."
          runbook: docs/alerts.md#forebayrequestsfail
      - alert: ForebayConnectionsRefused
        expr: |-
          rate(forebay_connections_refused_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses connections because of maxclients."
          runbook: docs/alerts.md#forebayconnectionsrefused
      - alert: ForebayLoginsFail
        expr: |-
          sum by (job, listener) (rate(forebay_failed_logins_total[5m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 6 logins a minute fail at the listener {{ $labels.listener }}."
          runbook: docs/alerts.md#forebayloginsfail
      - alert: ForebayCertificateExpires
        expr: |-
          forebay_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} for {{ $labels.of }} expires within a week, or has expired."
          runbook: docs/alerts.md#forebaycertificateexpires
      - alert: ForebayPanics
        expr: |-
          increase(forebay_panics_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A task or a request of {{ $labels.instance }} has failed with an internal error."
          runbook: docs/alerts.md#forebaypanics
      - alert: ForebayFileDamaged
        expr: |-
          forebay_damaged_files > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file in its data directory."
          runbook: docs/alerts.md#forebayfiledamaged
      - alert: ForebaySlotsLost
        expr: |-
          max by (job) (forebay_lost_slots) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Slots have lost their last up-to-date copy, so keys that clients wrote are gone or older."
          runbook: docs/alerts.md#forebayslotslost
      - alert: ForebayDatabasesDiffer
        expr: |-
          forebay_origin_mismatch > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} and another member reach different databases."
          runbook: docs/alerts.md#forebaydatabasesdiffer
      - alert: ForebayTableHeldBack
        expr: |-
          max by (job) (forebay_held_tables) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A new table is not served, because existing keys could be its rows."
          runbook: docs/alerts.md#forebaytableheldback
      - alert: ForebayDiskNearlyFull
        expr: |-
          forebay_disk_free_bytes < 0.1 * forebay_disk_size_bytes
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is more than 90 % full."
          runbook: docs/alerts.md#forebaydisknearlyfull
      - alert: ForebayLogFailing
        expr: |-
          forebay_disk_failing > 0 or forebay_aof_failing > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, fails or hangs, so the node cannot store writes."
          runbook: docs/alerts.md#forebaylogfailing
      - alert: ForebayLogIsSlow
        expr: |-
          rate(forebay_aof_delayed_syncs_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is too slow for its append-only log, so writes wait."
          runbook: docs/alerts.md#forebaylogisslow
      - alert: ForebaySnapshotIsOld
        expr: |-
          forebay_snapshot_age_seconds > 2 * forebay_snapshot_interval_seconds + 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has missed its snapshots, so a restart of all nodes would lose more keys."
          runbook: docs/alerts.md#forebaysnapshotisold
      - alert: ForebayMemoryAboveLimit
        expr: |-
          forebay_memory_bytes{kind="resident"} / ignoring (kind) (forebay_memory_bytes{kind="limit"} > 0) > 1.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The resident memory of {{ $labels.instance }} is more than 20 % above maxmemory."
          runbook: docs/alerts.md#forebaymemoryabovelimit
      - alert: ForebayPersistentKeysEvicted
        expr: |-
          rate(forebay_persistent_evictions_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} evicts keys that have no ttl and cannot be loaded again."
          runbook: docs/alerts.md#forebaypersistentkeysevicted
      - alert: ForebayDatabaseDown
        expr: |-
          min by (job, role, target) (forebay_origin_breaker_state{state="closed"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Database {{ $labels.target }} ({{ $labels.role }}) does not answer a node."
          runbook: docs/alerts.md#forebaydatabasedown
      - alert: ForebayDatabaseSlow
        expr: |-
          max by (job, role, target) (forebay_origin_latency_seconds) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Queries to database {{ $labels.target }} ({{ $labels.role }}) take more than 200 ms."
          runbook: docs/alerts.md#forebaydatabaseslow
      - alert: ForebayLoadsFail
        expr: |-
          sum by (job, group) (rate(forebay_group_errors_total[5m])) / sum by (job, group) (rate(forebay_group_loads_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the loads of group {{ $labels.group }} fail."
          runbook: docs/alerts.md#forebayloadsfail
      - alert: ForebayGroupFaults
        expr: |-
          forebay_groups_faults > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use a group."
          runbook: docs/alerts.md#forebaygroupfaults
      - alert: ForebayFeedStopped
        expr: |-
          max by (job, feed) (forebay_feed_following) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The change feed {{ $labels.feed }} reports no changes."
          runbook: docs/alerts.md#forebayfeedstopped
      - alert: ForebayFeedLags
        expr: |-
          max by (job, feed) (forebay_feed_lag_seconds) > 5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Changes of the feed {{ $labels.feed }} are applied more than 5 s late."
          runbook: docs/alerts.md#forebayfeedlags
      - alert: ForebayFeedRetainsLog
        expr: |-
          max by (job, feed) (forebay_feed_retained_bytes) > 3 * 2 ^ 30
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The database keeps more than 3 GiB of write-ahead log for the feed."
          runbook: docs/alerts.md#forebayfeedretainslog
      - alert: ForebayStaleValues
        expr: |-
          sum by (job) (increase(forebay_freshness_samples_total{verdict="stale", age!="100ms"}[10m])) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A node had an old value a second or more after the database had replaced it."
          runbook: docs/alerts.md#forebaystalevalues
      - alert: ForebayAuditFoundStale
        expr: |-
          sum by (job) (increase(forebay_audited_entries_total{verdict="stale"}[10m])) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "The audit has found an old value that the rules of its group have missed."
          runbook: docs/alerts.md#forebayauditfoundstale
      - alert: ForebayGroupEmptied
        expr: |-
          sum by (job, group, table) (rate(forebay_group_emptied_total[5m])) > 0.05 and on (job, group) (sum by (job, group) (rate(forebay_group_loads_total[5m])) > 1) > 0.5 * sum by (job, group) (rate(forebay_group_reads_total[5m]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Changes of {{ $labels.table }} keep emptying the group {{ $labels.group }}. forebay check prints the fix."
          runbook: docs/alerts.md#forebaygroupemptied
      - alert: ForebayWritesLag
        expr: |-
          forebay_behind_oldest_seconds > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has writes that have waited for the database for more than a minute."
          runbook: docs/alerts.md#forebaywriteslag
      - alert: ForebayWritesRefused
        expr: |-
          rate(forebay_behind_writes_refused_total[2m]) > rate(forebay_behind_writes_total[2m])
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses most write-behind writes."
          runbook: docs/alerts.md#forebaywritesrefused
      - alert: ForebayDeadLetters
        expr: |-
          increase(forebay_behind_dead_letters_total[15m]) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has acknowledged writes that will never reach the database."
          runbook: docs/alerts.md#forebaydeadletters
      - alert: ForebayTargetsUnhealthy
        expr: |-
          sum by (dimension_LoadBalancer) (aws_applicationelb_un_healthy_host_count_maximum) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Targets of {{ $labels.dimension_LoadBalancer }} fail their health check."
          runbook: docs/alerts.md#forebaytargetsunhealthy
      - alert: ForebayResponsesSlow
        expr: |-
          max by (dimension_LoadBalancer) (aws_applicationelb_target_response_time_p95) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p95 of the response times at {{ $labels.dimension_LoadBalancer }} is above 200 ms."
          runbook: docs/alerts.md#forebayresponsesslow
      - alert: ForebayTasksMissing
        expr: |-
          max by (dimension_ClusterName, dimension_ServiceName) (aws_ecs_containerinsights_desired_task_count_average - aws_ecs_containerinsights_running_task_count_average) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The ECS service {{ $labels.dimension_ServiceName }} runs fewer tasks than it should."
          runbook: docs/alerts.md#forebaytasksmissing
