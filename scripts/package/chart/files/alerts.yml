# Prometheus alert rules. BifroNodeDown expects "bifro" in the name of the scrape job.
groups:
  - name: bifro-uring
    rules:
      - alert: BifroNodeDown
        expr: up{job=~".*bifro.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"
          description: "Check the process, its log and admin.bind."

      - alert: BifroNodeRestarting
        expr: changes(process_start_time_seconds[15m]) > 2 and on (job, instance) bifro_build_info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: "The exit code and the end of the log give the reason."

      - alert: BifroRangesWithoutLeader
        expr: bifro_ranges_unled > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees ranges without a leader"
          description: >-
            Ranges: {{ $value }}. Sessions in them:
            {{ with printf "bifro_sessions_unled{job=%q, instance=%q}" $labels.job $labels.instance | query -}}
            about {{ . | first | value | printf "%.0f" }}{{ else }}unknown{{ end }}.
            Messages of QoS 1 and 2 for them wait. Start the missing nodes; `bifroctl range list` names the ranges.

      - alert: BifroNodeUnheard
        expr: bifro_nodes_unheard > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks the subscriptions of a live node"
          description: "Publishers of QoS 1 and 2 wait. Open the UDP ports that follow cluster.bind."

      - alert: BifroRoutesUnknown
        expr: bifro_routes_unknown > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} may lack subscriptions of persistent sessions"
          description: "Publishers of QoS 1 and 2 wait. Start the missing nodes, or repair the network."

      - alert: BifroMemberDead
        expr: bifro_cluster_members_dead > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees a dead node"
          description: "Start the node, or take it out with `bifroctl node remove`."

      - alert: BifroNodeSick
        expr: max by (job, node, state, cause, remedy) (bifro_cluster_node_sick) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is {{ $labels.state }} ({{ $labels.cause }}): {{ $labels.remedy }}"
          description: "`bifroctl cluster` says more. After the repair, the node returns by itself."

      - alert: BifroRangesDegraded
        expr: bifro_ranges_degraded > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leads ranges that lack a replica"
          description: "One more failure may stop them. Start or replace the missing node."

      - alert: BifroRangesFragile
        # A cluster of one or two nodes is always fragile.
        expr: bifro_ranges_fragile > 0 and on (job, instance) bifro_cluster_members_present > 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leads ranges that would not survive the loss of a node or a zone"
          description: "`bifroctl cluster` says which node or zone, and why."

      - alert: BifroRangesStuckMoving
        expr: bifro_ranges_moving > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not finish moving replicas"
          description: "`bifroctl range show` names the replica that is behind. Check its disk and network."

      - alert: BifroDiskFull
        expr: bifro_wal_space_short > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses messages for lack of disk space"
          description: "Free some space, or enlarge the volume of node.data_dir."

      - alert: BifroDiskFilling
        expr: predict_linear(bifro_wal_space_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will fill its disk within four hours"
          description: "Look for growing queues (bifro_inbox_bytes), or enlarge the volume."

      - alert: BifroDiskStalled
        expr: max_over_time(bifro_store_stalled[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has waited more than 3 s for a write"
          description: "Check the latency of the disk and its I/O quota."

      - alert: BifroDataDamaged
        expr: >-
          increase(bifro_kv_corruptions_total[1h]) + increase(bifro_wal_read_failures_total[1h]) > 0
          or bifro_store_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has read damaged records"
          description: "Check the disk. On a single node, restore a backup or run bifro-uring --salvage."

      - alert: BifroPayloadsMissing
        expr: bifro_blobs_missing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks large payloads that it should store"
          description: "Check its disk, and start the nodes that are down. The log says if no node has a copy."

      - alert: BifroDataRepaired
        expr: bifro_store_repairs_kept > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data"
          description: "Check the disk. When all ranges are well, delete the folder damaged in the data directory."

      - alert: BifroFilesDamaged
        expr: bifro_api_files_damaged + bifro_api_files_repaired_total > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damage in its keys, users or identity"
          description: "Check the disk. The log names the file, and says whether it is repaired."

      - alert: BifroReplicasRefilling
        expr: bifro_replicas_refilling > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged replicas that are not refilled yet"
          description: "Stop no other node. bifroctl range list shows what the ranges wait for."

      - alert: BifroMemoryHigh
        expr: bifro_memory_used_bytes / bifro_memory_budget_bytes > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 75 % of its memory budget"
          description: "Look for slow subscribers and long queues, or raise node.memory_budget_mib."

      - alert: BifroDescriptorsHigh
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) bifro_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its file descriptors"
          description: "Raise the limit of open files, or add nodes."

      - alert: BifroQueuesOverflowing
        expr: increase(bifro_dropped_queue_full_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops messages for clients whose queues are full"
          description: "The event `overflowed` in the log names the clients and the limit."

      - alert: BifroSessionFilling
        expr: max by (job, tenant, client_id, user) (bifro_session_fill_ratio) >= 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The session of {{ $labels.tenant }}/{{ $labels.client_id }} has reached half of its limit"
          description: >-
            When it is full, the publishes that it matches fail. Let its client connect, or end the session:
            `bifroctl sessions end CLIENT --tenant TENANT`.

      - alert: BifroSessionRefusing
        expr: max by (job, tenant, client_id, user) (bifro_session_refusing) > 0
        labels: {severity: critical}
        annotations:
          summary: "The session of {{ $labels.tenant }}/{{ $labels.client_id }} is full and refuses publishers"
          description: >-
            Let its client connect, or end the session:
            `bifroctl sessions end CLIENT --tenant TENANT`.

      - alert: BifroPublishesTimingOut
        expr: increase(bifro_publish_timeouts_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails publishes after their deadline"
          description: "Check `bifroctl cluster` and the disks."

      - alert: BifroClocksDiffer
        expr: bifro_clock_difference_ms > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} differs from another node's clock by more than 1 s"
          description: "Sessions and messages may expire at the wrong time. Check NTP."

      - alert: BifroCertificateExpiring
        expr: bifro_certificate_expires_in_seconds < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate that expires within two weeks"
          description: "Renew it, then reload the node; restart it for a certificate of cluster.tls."

      - alert: BifroReloadRefused
        expr: bifro_api_reload_refused > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused changed files, and would not start with them"
          description: "Its log names the file. Correct it, and reload."

      - alert: BifroBackupOld
        expr: time() - max by (job) (bifro_api_backup_timestamp_seconds > 0) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last good backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          description: "Read the log of the CronJob, or of bifro-uring-backup.service."

      - alert: BifroAuthenticationFailures
        expr: rate(bifro_auth_failures_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses more than one login a second"
          description: "The log names the clients and their addresses."

      - alert: BifroTenantNearQuota
        expr: bifro_tenant_used / bifro_tenant_limit > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a tenant above 90 % of a quota"
          description: "Raise {{ $labels.resource }} of tenant {{ $labels.tenant }}, or its clients will be refused."

      # The alerts for queues leave out the instance, because the series of a partition move with its leader.
      - alert: BifroQueueHeld
        expr: max by (job, tenant, queue) (bifro_queue_held) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Queue {{ $labels.tenant }}/{{ $labels.queue }} is held by an error that needs a repair"
          description: "`bifroctl queue show` names the error. Delivery goes on by itself after the repair."

      - alert: BifroConnectorAwaitsResume
        expr: max by (job, tenant, queue) (bifro_queue_awaits_resume) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Connector {{ $labels.tenant }}/{{ $labels.queue }} is paused after a restore, or in a copy"
          description: "Check that its target is the right one, and run `bifroctl connector resume`."

      - alert: BifroQueueLagging
        expr: max by (job, tenant, queue) (bifro_queue_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.tenant }}/{{ $labels.queue }} has messages older than 5 minutes"
          description: "Its target or its workers are away, paused or too slow: see `bifroctl queue show`."

      - alert: BifroQueueFilling
        expr: >-
          max by (job, tenant, queue) (
          bifro_queue_bytes / bifro_queue_limit_bytes > 0.5
          or predict_linear(bifro_queue_bytes[30m], 4 * 3600) / bifro_queue_limit_bytes > 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.tenant }}/{{ $labels.queue }} is half full, or will be full within four hours"
          description: "Repair its target, add workers, or raise max_mib."

      - alert: BifroQueueRefusing
        expr: sum by (job, tenant, queue) (increase(bifro_queue_refused_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Queue {{ $labels.tenant }}/{{ $labels.queue }} is full and refuses publishers"
          description: "Raise max_mib, which needs no restart. Then repair its target, or add workers."

      - alert: BifroQueueDropping
        expr: sum by (job, tenant, queue) (increase(bifro_queue_dropped_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.tenant }}/{{ $labels.queue }} is full and drops its oldest messages"
          description: "Raise max_mib, which needs no restart. Then repair its target, or add workers."

      - alert: BifroQueueDeadLetters
        expr: sum by (job, tenant, queue) (bifro_queue_dead_letters) > 0
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.tenant }}/{{ $labels.queue }} has dead letters"
          description: "`bifroctl queue messages --dead` shows the reasons. Then replay or purge them."
