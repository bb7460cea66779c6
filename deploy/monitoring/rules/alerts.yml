# Generated from tools/alerts.py and docs/alerts.md by deploy/monitoring/generate.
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
          description: |-
            Prometheus has not scraped any process for a minute. Either all processes are down, or Prometheus cannot find or reach them. Most other alerts cannot fire meanwhile.

                curl http://HOST:2112/metrics    # from the Prometheus host
                redis-cli -h HOST PING

            If the node answers, look for the error on Prometheus' `/targets` page, and check that the job's name is `forebay`. If it does not answer, start the nodes with their data directories.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaynometrics
      - alert: ForebayScrapeFails
        expr: |-
          up{job="forebay"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus does not reach {{ $labels.instance }}."
          description: |-
            Prometheus has discovered a process, but has failed to scrape it for 2 minutes.

                curl http://HOST:2112/ready    # from the Prometheus host

            Start the process, or open port 2112 to Prometheus.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayscrapefails
      - alert: ForebayMemberDown
        expr: |-
          max by (job) (forebay_cluster_members{standing=~"down|lost"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A member of the cluster is down."
          description: |-
            A member has been `down` or `lost` for 2 minutes. Other nodes serve its keys, but another failure may cost the cluster its majority.

                forebay cluster status --node HOST:8001         # shows which member it is
                forebay cluster remove NODE --node HOST:8001    # only if the node will never return

            Restart the node with its data directory. If the nodes run with `--remove-after`, the cluster removes a node that was replaced or scaled away, which ends the alert.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaymemberdown
      - alert: ForebayNoRaftLeader
        expr: |-
          sum by (job) (forebay_raft_role{role="leader"} * ignoring (role) forebay_cluster_in_touch) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster has no Raft leader with a majority."
          description: |-
            For 30 s, no node that Prometheus reaches has been a Raft leader with a majority. Without a leader, all nodes stop serving. Usually at least half of the voters are down or cut off. Do not restart the nodes that still run, because their memory may have the only copy of recent writes.

                forebay cluster status --node HOST:8001    # on each node: the `raft` column shows the voters

            Start the missing voters with their data directories, and open ports 7000 and 8001 between the nodes.

            If most voters have lost their disks for good, make one surviving node a new cluster. First make sure that all other nodes are stopped, or you end up with two clusters that both accept writes. Keys and pending writes that the survivor lacks are lost.

                forebay cluster recover --node SURVIVOR:8001

            Then start the other nodes with empty data directories and `--join SURVIVOR:8001`, and restart the frontends.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaynoraftleader
      - alert: ForebayCutOff
        expr: |-
          forebay_cluster_in_touch == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no contact with its cluster."
          description: |-
            A node or frontend has had no contact with its cluster for a minute. Its clients get `-CLUSTERDOWN`.

                curl http://HOST:2112/ready    # says what the process waits for

            Restore its connections to ports 7000 and 8001 of the other nodes. The process then rejoins by itself.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaycutoff
      - alert: ForebayFrequentElections
        expr: |-
          max by (job) (changes(forebay_raft_term[15m])) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster elects leaders again and again."
          description: |-
            Raft's term has changed more than five times in 15 minutes. Elections start when the leader's heartbeats are late, because of CPU starvation, a slow disk or packet loss. A rolling restart of many nodes can also fire this alert.

                vmstat 1 5    # on the voters: the columns `r`, `wa` and `st`

            Give the voters more CPU, or a faster disk for `--data-dir`. If you cannot, restart the nodes one at a time with a longer timeout, such as `--node-timeout 5s`. Each failover then takes longer.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayfrequentelections
      - alert: ForebaySlotsWithoutOwner
        expr: |-
          min by (job) (forebay_unsettled_slots{reason="no_owner"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Some slots have no owner, so requests for their keys fail."
          description: |-
            Some slots have had no owner for 30 s, and their requests get `-CLUSTERDOWN`. The cluster lacks a leader, or the slots wait for a node that has their latest data.

                forebay cluster status --node HOST:8001    # shows the nodes that are down

            Start these nodes with their data directories. If a node will not return, `forebay cluster drain NODE` ends the wait for it. The slots then start from an older snapshot, or empty.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayslotswithoutowner
      - alert: ForebaySlotsLackReplicas
        expr: |-
          max by (job) (forebay_unsettled_slots{reason="lacks_replicas"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Some slots have fewer replicas than they should have."
          description: |-
            For 10 minutes, some slots have had fewer copies than `--copies` and the number of members allow. The next failure is more likely to lose keys, so don't restart other nodes now.

                forebay cluster status --node HOST:8001    # repeat it to see the progress

            Start or replace any member that is down. If the number of replicas that are being filled falls, wait.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayslotslackreplicas
      - alert: ForebayReplicaFillStalled
        expr: |-
          forebay_replica_fill_stalled_seconds > 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Replicas of the slots of {{ $labels.instance }} should be filled, but make no progress."
          description: |-
            For two minutes, replicas of a node's slots have waited for a full sync, and the node has sent them nothing.

                forebay cluster status --node HOST:8001    # the addresses of the members

            Open each member's peer port (8001) to this node. With `--log-level debug`, the node logs why a connection fails.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayreplicafillstalled
      - alert: ForebayPeerCallsFail
        expr: |-
          sum by (job, peer) (rate(forebay_peer_calls_failed_total[2m])) / sum by (job, peer) (rate(forebay_peer_calls_total[2m])) > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the calls to {{ $labels.peer }} fail."
          description: |-
            For 5 minutes, more than 1 % of the calls to one node have failed. The "gRPC Performance" dashboard shows the reason. For `unreachable` and `broken`, check the network and the certificates. For `busy`, give the node more CPU. If you cannot fix the node soon, drain it.

                forebay cluster status --node PEER             # PEER is the alert's label
                forebay cluster drain PEER --node HOST:8001    # moves its slots to other nodes

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaypeercallsfail
      - alert: ForebayRequestsFail
        expr: |-
          sum by (job) (rate(forebay_errors_total{code=~"CLUSTERDOWN|ORIGINDOWN|TRYAGAIN|UNSURE|OOM|NOREPLICAS"}[2m])) / sum by (job) (rate(forebay_requests_total[2m])) > 0.01
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "More than 1 % of the requests fail for a reason that is not the client's."
          description: |-
            For 2 minutes, more than 1 % of the requests have failed because of the cluster or the database. Find the error code whose count rises:

                redis-cli -h HOST INFO errorstats
                forebay cluster status --node HOST:8001
                curl 'http://HOST:9999/ready?full'    # the state of the databases and feeds

            - `CLUSTERDOWN`: a key's owner is unreachable, or the cluster has no majority. Start the nodes that are down, or repair the network.
            - `NOREPLICAS`: fewer than `--min-acks` nodes have a key's slot. Start or replace the nodes that are down.
            - `UNSURE`: a node or a disk has failed during a write, which may or may not have run. Look for restarts, and for a bad disk in the status.
            - `ORIGINDOWN`: the database is down or too slow, or a node was started without `--origin` or one of the tables. The error's text says which.
            - `TRYAGAIN`: a process answers too slowly, or a key changes during each attempt to load it. Look for an overloaded node. Clients can retry.
            - `OOM`: clients' keys fill the memory, or a request is too large. Raise `maxmemory` on each node if the machine has room, or delete keys.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayrequestsfail
      - alert: ForebayConnectionsRefused
        expr: |-
          rate(forebay_connections_refused_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses connections because of maxclients."
          description: |-
            A process has reached `maxclients` and refuses new connections.

                redis-cli -h HOST CLIENT LIST                    # repeat it until it connects
                redis-cli -h HOST CONFIG SET maxclients 20000    # lasts until the next restart

            If one address has most of the connections, that application probably leaks them. Otherwise raise `--maxclients`, or add frontends.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayconnectionsrefused
      - alert: ForebayLoginsFail
        expr: |-
          sum by (job, listener) (rate(forebay_failed_logins_total[5m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 6 logins a minute fail at the listener {{ $labels.listener }}."
          description: |-
            For 5 minutes, more than 6 logins a minute have failed in the cluster. The nodes' logs name the addresses.

                redis-cli -h HOST INFO stats | grep failed_logins

            If the label `listener` is `resp` or `http`, an application usually has an old password. If it is `peer`, a node, frontend or health check lacks the current cluster secret. Block addresses that you don't recognize.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayloginsfail
      - alert: ForebayCertificateExpires
        expr: |-
          forebay_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} for {{ $labels.of }} expires within a week, or has expired."
          description: |-
            A process presents a certificate that expires within a week, or has expired. After the expiry, clients cannot connect, or nodes cannot reconnect to each other.

                openssl x509 -noout -enddate -in CERTIFICATE

            If the label `of` is `clients`, replace the files of `--tls-cert` and `--tls-key`. If it is `nodes`, replace those of `--peer-tls-cert` and `--peer-tls-key`. The process reads the new files by itself, so it needs no restart.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaycertificateexpires
      - alert: ForebayPanics
        expr: |-
          increase(forebay_panics_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A task or a request of {{ $labels.instance }} has failed with an internal error."
          description: |-
            A task or request has hit a bug, and the node has continued. Please report the log line with `panicked at`. A panic that stops the process shows as a restart instead.

                redis-cli -h HOST INFO forebay | grep -E '^(panics|task_)'

            If the numbers keep rising, restart the node. If the panics began with an upgrade that you have not finished, go back to the previous release.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaypanics
      - alert: ForebayFileDamaged
        expr: |-
          forebay_damaged_files > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file in its data directory."
          description: |-
            At startup, the node found a damaged file in its data directory, and saved the damaged part as `*.damaged-TIME`. The node has continued without that part, and its startup log says what is missing.

                ls DATA_DIR/*.damaged-*
                strings DATA_DIR/pending-writes.damaged-*    # the keys and values of damaged write-behind writes

            - If the file is `pending-writes`, acknowledged writes may be lost. Compare these keys with the database, and repeat the writes that it lacks.
            - If it is the snapshot, the append-only log or `raft.redb`, a member of a cluster gets the data from the other nodes. Never restore `raft.redb` from a backup.

            Check the disk. To clear the alert, remove the `*.damaged-TIME` files and restart the node.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayfiledamaged
      - alert: ForebaySlotsLost
        expr: |-
          max by (job) (forebay_lost_slots) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Slots have lost their last up-to-date copy, so keys that clients wrote are gone or older."
          description: |-
            Some slots have lost their last copy, so keys that clients wrote there are gone or have older values. Cached rows are simply loaded again, so you need not act if the cluster holds nothing else. The alert clears an hour after the last loss.

                redis-cli -h HOST INFO forebay | grep lost_slots
                ls DATA_DIR/*.unused    # on a node that has returned too late: files that may have the keys

            To get keys back, run `forebay import snapshot.rdb.unused`, or `forebay restore BACKUP --replace`. Both overwrite newer values of the same keys, and a restore also replaces the users and the applied groups. If there are `appendonly.log.N.unused` files, they have later writes. Copy all `*.unused` files into an empty directory without that suffix, start a single node there, and import from that node instead.

            To prevent another loss, run with three copies and `--appendonly yes`. In a rolling restart, wait until `/settled` returns 200 before you stop the next node.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayslotslost
      - alert: ForebayDatabasesDiffer
        expr: |-
          forebay_origin_mismatch > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} and another member reach different databases."
          description: |-
            Two members reach different databases, so some loads and writes use the wrong one. The log names both.

                forebay cluster drain NODE --node HOST:8001      # NODE is the member with the wrong --origin
                forebay cluster undrain NODE --node HOST:8001    # after you have restarted it with the right one

            The cluster then invalidates all groups. If any group writes, check the wrong database for writes that belong in the right one.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaydatabasesdiffer
      - alert: ForebayTableHeldBack
        expr: |-
          max by (job) (forebay_held_tables) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A new table is not served, because existing keys could be its rows."
          description: |-
            `--tables` does not serve a new table, because clients have written keys that could be mistaken for its rows. Reads of its rows get `-ORIGINERR` until you decide. To keep the keys, rename them before you release the table, or exclude the table with `-TABLE` in `--tables`. The log names the table.

                redis-cli -h HOST --scan --pattern 'TABLE:*'
                forebay groups release TABLE --node HOST:8001    # serves the table, and deletes these keys

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaytableheldback
      - alert: ForebayDiskNearlyFull
        expr: |-
          forebay_disk_free_bytes < 0.1 * forebay_disk_size_bytes
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is more than 90 % full."
          description: |-
            Less than a tenth of the disk of a node's data directory is free. A save needs room for a second snapshot.

                du -h DATA_DIR/*

            Enlarge the disk, or remove the `*.unused*` and `*.damaged-*` files that you no longer need. Remove no other file, because it may have the only copy of acknowledged writes.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaydisknearlyfull
      - alert: ForebayLogFailing
        expr: |-
          forebay_disk_failing > 0 or forebay_aof_failing > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, fails or hangs, so the node cannot store writes."
          description: |-
            A node's disk is full, fails or hangs, so the node cannot write its append-only log, its journal or its Raft log. Its slots have moved to replicas with good disks. If there are none, the slots refuse writes.

                forebay cluster status --node HOST:8001    # the reason, and the slots that the node still owns
                df -h DATA_DIR

            Enlarge or repair the disk, and the node continues without a restart. To make room, remove only `*.unused*` and `*.damaged-*` files. If the status says that an upgrade is not finished, the slots don't move by themselves. Then run `forebay cluster drain NODE`, or stop the node if its disk hangs.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaylogfailing
      - alert: ForebayLogIsSlow
        expr: |-
          rate(forebay_aof_delayed_syncs_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is too slow for its append-only log, so writes wait."
          description: |-
            A node's disk takes so long to sync the append-only log that writes wait for it. Give the disk more throughput, or keep other programs away from it. Meanwhile, this command stops writes from waiting, but a crash can then lose more of them:

                redis-cli -h HOST CONFIG SET appendfsync no

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaylogisslow
      - alert: ForebaySnapshotIsOld
        expr: |-
          forebay_snapshot_age_seconds > 2 * forebay_snapshot_interval_seconds + 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has missed its snapshots, so a restart of all nodes would lose more keys."
          description: |-
            A node has saved no snapshot for two intervals and five minutes, so a crash of all nodes would lose more writes than planned.

                redis-cli -h HOST -p 6380 SAVE    # the error has the reason
                df -h DATA_DIR

            Usually the disk is full or hangs: make room for a second snapshot, or repair the disk. If `forebay cluster status` says that an upgrade is not finished, upgrade all nodes, and run `forebay cluster finish-upgrade`.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaysnapshotisold
      - alert: ForebayMemoryAboveLimit
        expr: |-
          forebay_memory_bytes{kind="resident"} / ignoring (kind) (forebay_memory_bytes{kind="limit"} > 0) > 1.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The resident memory of {{ $labels.instance }} is more than 20 % above maxmemory."
          description: |-
            Resident memory has been more than 20 % above `maxmemory` for 10 minutes. If `maxmemory` is 80 % of the container's limit, the kernel kills the node at 25 % above it.

                redis-cli -h HOST INFO memory
                redis-cli -h HOST CONFIG SET maxmemory SIZE    # a lower limit, until the next restart

            Give the container more memory, or lower `maxmemory`. A lower limit can evict clients' keys, so first compare `used_memory_keys` with `maxmemory_keys`. With `maxmemory` below 256 MB, the size of the binary alone can fire this alert.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaymemoryabovelimit
      - alert: ForebayPersistentKeysEvicted
        expr: |-
          rate(forebay_persistent_evictions_total[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} evicts keys that have no ttl and cannot be loaded again."
          description: |-
            A node evicts keys that have no TTL and cannot be loaded again. If they are jobs or counters, they are lost.

                redis-cli -h HOST CONFIG SET maxmemory-policy volatile-lrfu    # on each node, and in its settings

            Writes can now fail with `-OOM`, so raise `maxmemory` or remove keys. If the keys are only cached values, silence this alert.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaypersistentkeysevicted
      - alert: ForebayDatabaseDown
        expr: |-
          min by (job, role, target) (forebay_origin_breaker_state{state="closed"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Database {{ $labels.target }} ({{ $labels.role }}) does not answer a node."
          description: |-
            For a minute, a node has treated a database as down. If it is a read replica, the other databases take its loads. If it is the primary, cached rows expire after `--feed-down-ttl`, and reads then get `-ORIGINDOWN`, except in groups with `stale_if_error`.

                curl 'http://HOST:9999/ready?full'    # the database's address, and the last error
                pg_isready -h DATABASE                # from the node's machine

            Start the database, or repair the network or the login. The nodes reconnect by themselves, and raise their query rate gradually.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaydatabasedown
      - alert: ForebayDatabaseSlow
        expr: |-
          max by (job, role, target) (forebay_origin_latency_seconds) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Queries to database {{ $labels.target }} ({{ $labels.role }}) take more than 200 ms."
          description: |-
            A database's average query latency has been above 200 ms for 10 minutes, which delays every miss.

                redis-cli -h HOST INFO forebay | grep -E '^(target|group_)'
                psql URL -c "SELECT now() - query_start, wait_event, query FROM pg_stat_activity WHERE state = 'active'"

            If one group's query is slow, run `EXPLAIN` on it, and add the index that it lacks. If all queries are slow, look for locks, or for other load on the database.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaydatabaseslow
      - alert: ForebayLoadsFail
        expr: |-
          sum by (job, group) (rate(forebay_group_errors_total[5m])) / sum by (job, group) (rate(forebay_group_loads_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the loads of group {{ $labels.group }} fail."
          description: |-
            For 5 minutes, more than 5 % of a group's loads have failed, for example after a column was renamed. The node's log has the reason.

                curl 'http://HOST:9999/ready?full'                 # the failing groups, with their errors
                forebay check --origin URL --groups groups.toml    # tests each query against the database

            Grant the missing privilege, or correct the query and deploy it with `forebay groups apply groups.toml`.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayloadsfail
      - alert: ForebayGroupFaults
        expr: |-
          forebay_groups_faults > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use a group."
          description: |-
            A node cannot use the groups that the cluster has agreed on, so it keeps its former groups.

                redis-cli -h HOST INFO forebay | grep ^groups_       # `groups_first_fault` says why
                forebay groups apply groups.toml --node HOST:8001    # the corrected file

            If only one node has the error, compare its release and its settings with those of the other nodes.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaygroupfaults
      - alert: ForebayFeedStopped
        expr: |-
          max by (job, feed) (forebay_feed_following) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The change feed {{ $labels.feed }} reports no changes."
          description: |-
            A change feed has been down for a minute, so commits don't invalidate cached values. The values expire after `--feed-down-ttl` instead, so the database gets more queries. Only the node that leads the feed reports the cause.

                redis-cli -h HOST INFO forebay | grep ^feed_    # on each node: `_fault` and `_last_error` say why
                curl 'http://HOST:9999/ready?full'              # the same, with SQL that you can copy

            Fix the error, and the feed reconnects automatically.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayfeedstopped
      - alert: ForebayFeedLags
        expr: |-
          max by (job, feed) (forebay_feed_lag_seconds) > 5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Changes of the feed {{ $labels.feed }} are applied more than 5 s late."
          description: |-
            For 2 minutes, the feed has been more than 5 s behind, so reads return old values. If the `wal` or `notify` feed is behind by more than `--feed-down-ttl`, cached rows expire after that time, and the database gets more queries.

                redis-cli -h HOST INFO forebay | grep -E '^(feed_|change_delay)'    # on each node
                forebay cluster status --node HOST:8001

            After a large transaction, wait for the feed to catch up, and split such transactions in future. Otherwise look for an overloaded node, and give it more CPU or drain it.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayfeedlags
      - alert: ForebayFeedRetainsLog
        expr: |-
          max by (job, feed) (forebay_feed_retained_bytes) > 3 * 2 ^ 30
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The database keeps more than 3 GiB of write-ahead log for the feed."
          description: |-
            The database retains more than 3 GiB of write-ahead log for the feed, which can fill its disk. At `--feed-max-retained`, Forebay drops the replication slot and reloads the cached rows. The alert's threshold is made for that setting's default, so change both together.

                psql URL -c 'SELECT slot_name, active, restart_lsn FROM pg_replication_slots'
                psql URL -c 'SELECT pid, xact_start FROM pg_stat_activity ORDER BY xact_start LIMIT 3'
                curl 'http://HOST:9999/ready?full'    # on each node: the feed's error

            If the slot is active, end the long-running transaction. If it is not, fix the feed's error, and the feed reconnects automatically.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayfeedretainslog
      - alert: ForebayStaleValues
        expr: |-
          sum by (job) (increase(forebay_freshness_samples_total{verdict="stale", age!="100ms"}[10m])) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A node had an old value a second or more after the database had replaced it."
          description: |-
            Within the last 10 minutes, a node still had an old value 1 s or more after its row had changed. The nodes find such values by sampling commits. Samples taken 100 ms after a commit don't fire the alert, because any short stall of a machine makes them stale.

                redis-cli -h HOST INFO forebay | grep -E 'fresh|feed_lag'
                redis-cli -h HOST FOREBAY.INVALIDATE KEY    # the log has a warning with the key

            If the feed did not lag at that time, report the warning as a bug.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaystalevalues
      - alert: ForebayAuditFoundStale
        expr: |-
          sum by (job) (increase(forebay_audited_entries_total{verdict="stale"}[10m])) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "The audit has found an old value that the rules of its group have missed."
          description: |-
            In the last 10 minutes, a node compared a cached value with the database, and found that the group's rules had missed a change. The node has removed that value, but other keys of the group are probably old, too. The log and the console name the group.

                forebay groups verify GROUP --node HOST:8001    # finds and removes all old values
                forebay groups show GROUP --node HOST:8001      # the group's query and rules

            Add each table that the query reads to `invalidated_by`, or give the group a `ttl`. If it has `invalidated_by = "auto"`, report the query as a bug.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayauditfoundstale
      - alert: ForebayGroupEmptied
        expr: |-
          sum by (job, group, table) (rate(forebay_group_emptied_total[5m])) > 0.05 and on (job, group) (sum by (job, group) (rate(forebay_group_loads_total[5m])) > 1) > 0.5 * sum by (job, group) (rate(forebay_group_reads_total[5m]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Changes of {{ $labels.table }} keep emptying the group {{ $labels.group }}."
          description: |-
            For 5 minutes, commits of one table have kept invalidating every key of a group, and more than half of the group's reads were loads. No value is stale, but the group saves the database little or nothing.

                forebay groups show GROUP --node HOST:8001    # the rule of the table, and the part of the query that causes it
                forebay check --sql                           # with the node's settings: the SQL that fixes it, if SQL can

            - If the feed lacks a column of the old row, run the SQL that `check` prints.
            - If the rule cannot name single keys, as for `price > $1`, select rows by equality on an integer, text or uuid column.
            - If the cause is `TRUNCATE` or a bulk update, change fewer rows in each transaction.
            - If every change does affect every key, as in a list of the latest rows, replace `invalidated_by` by a short `ttl`.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaygroupemptied
      - alert: ForebayWritesLag
        expr: |-
          forebay_behind_oldest_seconds > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has writes that have waited for the database for more than a minute."
          description: |-
            For 2 minutes, a node's oldest write-behind write has been waiting for the database for more than a minute. At `--write-behind-max`, the node refuses further writes. The node's log has the database's error.

                redis-cli -h HOST INFO forebay | grep -E '^(behind_|target)'

            Start the database, or end the locks that block the writes. The node retries by itself. Keep its data directory, because that holds the pending writes.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaywriteslag
      - alert: ForebayWritesRefused
        expr: |-
          rate(forebay_behind_writes_refused_total[2m]) > rate(forebay_behind_writes_total[2m])
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses most write-behind writes."
          description: |-
            For 2 minutes, a node has refused more writes to groups with `write = "behind"` than it has accepted. Its clients get errors with the reason.

                redis-cli -h HOST INFO forebay | grep -E '^(behind_|target)'
                redis-cli -h HOST INFO persistence | grep ^disk_

            If `disk_status` is `err`, the node cannot write its journal: enlarge or repair the disk. Otherwise its pending writes have probably reached `--write-behind-max`, because the database is down or slow. Fix the database, and the node accepts writes again. Keep the node's data directory, because it holds the pending writes.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaywritesrefused
      - alert: ForebayDeadLetters
        expr: |-
          increase(forebay_behind_dead_letters_total[15m]) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has acknowledged writes that will never reach the database."
          description: |-
            In the last 15 minutes, a node has given up on a write-behind write that it had acknowledged, for example because the write violates a constraint. The alert clears by itself, but the database still lacks the write.

                tail DATA_DIR/dead-letters.jsonl    # each line has a key, its changes and the error

            Fix the cause, and repeat the writes that you still need.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaydeadletters
      - alert: ForebayTargetsUnhealthy
        expr: |-
          sum by (dimension_LoadBalancer) (aws_applicationelb_un_healthy_host_count_maximum) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Targets of {{ $labels.dimension_LoadBalancer }} fail their health check."
          description: |-
            ALB targets have failed their health check for 5 minutes.

                aws elbv2 describe-target-health --target-group-arn ARN
                curl http://HOST:9999/health

            If the target answers 200, open port 9999 to the load balancer in its security group. If not, read the task's log, and the events of its ECS service.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaytargetsunhealthy
      - alert: ForebayResponsesSlow
        expr: |-
          max by (dimension_LoadBalancer) (aws_applicationelb_target_response_time_p95) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p95 of the response times at {{ $labels.dimension_LoadBalancer }} is above 200 ms."
          description: |-
            For 10 minutes, the p95 latency at the ALB has been above 200 ms, so autoscaling has not helped. The "Request Latency" dashboard shows whether requests wait for an owner or for the database.

                aws application-autoscaling describe-scaling-activities --service-namespace ecs
                redis-cli -h HOST SLOWLOG GET

            If the number of frontends is at its maximum, raise the maximum. If requests wait for owners, give the nodes more CPU. If they wait for the database, look for its slow queries.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebayresponsesslow
      - alert: ForebayTasksMissing
        expr: |-
          max by (dimension_ClusterName, dimension_ServiceName) (aws_ecs_containerinsights_desired_task_count_average - aws_ecs_containerinsights_running_task_count_average) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The ECS service {{ $labels.dimension_ServiceName }} runs fewer tasks than it should."
          description: |-
            For 10 minutes, an ECS service has run fewer tasks than it should. The service's events say why:

                aws ecs describe-services --cluster CLUSTER --services SERVICE --query 'services[0].events[:5]'

            If the tasks exit at startup, their log has the error. If Fargate Spot has no capacity, switch to on-demand tasks, with `spot = false` in the Terraform stack. If the account has reached its quota of Fargate vCPUs, request a higher one.

            In the commands, HOST is the host in the alert's `instance` label, or any node if the alert has no such label. Add your password, cluster secret or certificates as needed.
          runbook: docs/alerts.md#forebaytasksmissing
