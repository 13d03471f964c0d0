# For `promtool test rules`. Each alert must fire for the instance or queue "bad" and stay silent for "good".
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="bifro", instance="good"}', values: 1x30}
      - {series: 'up{job="bifro", instance="bad"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroNodeDown", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="bifro", instance="good"}', values: 1x15 900x15}
      - {series: 'process_start_time_seconds{job="bifro", instance="bad"}', values: 0+60x30}
      - {series: 'bifro_build_info{job="bifro", instance="good"}', values: 1x30}
      - {series: 'bifro_build_info{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroNodeRestarting", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_ranges_unled{job="bifro", instance="good"}', values: 0x19 4 0x10}
      - {series: 'bifro_ranges_unled{job="bifro", instance="bad"}', values: 4x30}
      - {series: 'bifro_sessions_unled{job="bifro", instance="bad"}', values: 1250000x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroRangesWithoutLeader", instance="bad"}', value: 1}]
    alert_rule_test:
      - alertname: BifroRangesWithoutLeader
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: bifro, instance: bad, severity: critical}
            exp_annotations:
              summary: bad sees ranges without a leader
              description: >-
                Ranges: 4. Sessions in them: about 1250000.
                Messages of QoS 1 and 2 for them wait. Start the missing nodes; `bifroctl range list` names the ranges.

  - interval: 1m
    input_series:
      - {series: 'bifro_routes_unknown{job="bifro", instance="good"}', values: 0x19 1 0x10}
      - {series: 'bifro_routes_unknown{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroRoutesUnknown", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_nodes_unheard{job="bifro", instance="good"}', values: 0x19 1 0x10}
      - {series: 'bifro_nodes_unheard{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroNodeUnheard", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_cluster_members_dead{job="bifro", instance="good"}', values: 0x18 1 1 0x10}
      - {series: 'bifro_cluster_members_dead{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroMemberDead", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_cluster_node_sick{job="bifro", instance="a", node="good"}', values: _x20 1 stale}
      - {series: 'bifro_cluster_node_sick{job="bifro", instance="a", node="bad"}', values: 1x30}
      - {series: 'bifro_cluster_node_sick{job="bifro", instance="b", node="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroNodeSick", node="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_ranges_degraded{job="bifro", instance="good"}', values: 0x17 9x3 0x9}
      - {series: 'bifro_ranges_degraded{job="bifro", instance="bad"}', values: 9x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroRangesDegraded", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_ranges_fragile{job="bifro", instance="good"}', values: 9x30}
      - {series: 'bifro_cluster_members_present{job="bifro", instance="good"}', values: 1x30}
      - {series: 'bifro_ranges_fragile{job="bifro", instance="bad"}', values: 9x30}
      - {series: 'bifro_cluster_members_present{job="bifro", instance="bad"}', values: 4x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroRangesFragile", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_ranges_moving{job="bifro", instance="good"}', values: 0x14 9x6 0x9}
      - {series: 'bifro_ranges_moving{job="bifro", instance="bad"}', values: 9x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroRangesStuckMoving", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_wal_space_short{job="bifro", instance="good"}', values: 0x30}
      - {series: 'bifro_wal_space_short{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroDiskFull", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_wal_space_free_bytes{job="bifro", instance="good"}', values: 9000-10x30}
      - {series: 'bifro_wal_space_free_bytes{job="bifro", instance="bad"}', values: 9000-100x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroDiskFilling", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_store_stalled{job="bifro", instance="good"}', values: 1 0x29}
      - {series: 'bifro_store_stalled{job="bifro", instance="bad"}', values: 0x17 1 0x12}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroDiskStalled", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_kv_corruptions_total{job="bifro", instance="good"}', values: 0x30}
      - {series: 'bifro_kv_corruptions_total{job="bifro", instance="bad"}', values: 0x9 1x20}
      - {series: 'bifro_wal_read_failures_total{job="bifro", instance="good"}', values: 0x30}
      - {series: 'bifro_wal_read_failures_total{job="bifro", instance="bad"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroDataDamaged", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_store_damaged{job="bifro", instance="good"}', values: 0x30}
      - {series: 'bifro_store_damaged{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroDataDamaged", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_api_files_damaged{job="bifro", instance="good"}', values: 0x30}
      - {series: 'bifro_api_files_repaired_total{job="bifro", instance="good"}', values: 0x30}
      - {series: 'bifro_api_files_damaged{job="bifro", instance="bad"}', values: 0x30}
      - {series: 'bifro_api_files_repaired_total{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroFilesDamaged", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_store_repairs_kept{job="bifro", instance="good"}', values: 0x30}
      - {series: 'bifro_store_repairs_kept{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroDataRepaired", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_replicas_refilling{job="bifro", instance="good"}', values: 0x15 1x14}
      - {series: 'bifro_replicas_refilling{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroReplicasRefilling", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_blobs_missing{job="bifro", instance="good"}', values: 0x15 1x14}
      - {series: 'bifro_blobs_missing{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroPayloadsMissing", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_memory_used_bytes{job="bifro", instance="good"}', values: 74x30}
      - {series: 'bifro_memory_used_bytes{job="bifro", instance="bad"}', values: 76x30}
      - {series: 'bifro_memory_budget_bytes{job="bifro", instance="good"}', values: 100x30}
      - {series: 'bifro_memory_budget_bytes{job="bifro", instance="bad"}', values: 100x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroMemoryHigh", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'process_open_fds{job="bifro", instance="good"}', values: 79x30}
      - {series: 'process_open_fds{job="bifro", instance="bad"}', values: 81x30}
      - {series: 'process_max_fds{job="bifro", instance="good"}', values: 100x30}
      - {series: 'process_max_fds{job="bifro", instance="bad"}', values: 100x30}
      - {series: 'bifro_build_info{job="bifro", instance="good"}', values: 1x30}
      - {series: 'bifro_build_info{job="bifro", instance="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroDescriptorsHigh", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_dropped_queue_full_total{job="bifro", instance="good"}', values: 7x17 0x12}
      - {series: 'bifro_dropped_queue_full_total{job="bifro", instance="bad"}', values: 0+1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroQueuesOverflowing", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_session_fill_ratio{job="bifro", client_id="half"}', values: 0.5x30}
      - {series: 'bifro_session_fill_ratio{job="bifro", client_id="full"}', values: 1x30}
      - {series: 'bifro_session_refusing{job="bifro", client_id="half"}', values: 0x30}
      - {series: 'bifro_session_refusing{job="bifro", client_id="full"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, client_id) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="BifroSessionFilling", client_id="half"}', value: 1}
          - {labels: '{alertname="BifroSessionFilling", client_id="full"}', value: 1}
          - {labels: '{alertname="BifroSessionRefusing", client_id="full"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'bifro_publish_timeouts_total{job="bifro", instance="good"}', values: 7x30}
      - {series: 'bifro_publish_timeouts_total{job="bifro", instance="bad"}', values: 0+1x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroPublishesTimingOut", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_clock_difference_ms{job="bifro", instance="good"}', values: 900x30}
      - {series: 'bifro_clock_difference_ms{job="bifro", instance="bad"}', values: 1100x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroClocksDiffer", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_certificate_expires_in_seconds{job="bifro", instance="good"}', values: 1300000x30}
      - {series: 'bifro_certificate_expires_in_seconds{job="bifro", instance="bad"}', values: 1200000x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroCertificateExpiring", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_auth_failures_total{job="bifro", instance="good"}', values: 0+50x30}
      - {series: 'bifro_auth_failures_total{job="bifro", instance="bad"}', values: 0+70x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroAuthenticationFailures", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_tenant_used{job="bifro", instance="good"}', values: 89x30}
      - {series: 'bifro_tenant_used{job="bifro", instance="bad"}', values: 91x30}
      - {series: 'bifro_tenant_limit{job="bifro", instance="good"}', values: 100x30}
      - {series: 'bifro_tenant_limit{job="bifro", instance="bad"}', values: 100x30}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroTenantNearQuota", instance="bad"}', value: 1}]

  # The alert goes on when the leader moves.
  - interval: 1m
    input_series:
      - {series: 'bifro_queue_held{job="bifro", queue="good"}', values: 0x19 1 0x10}
      - {series: 'bifro_queue_held{job="bifro", instance="old", queue="bad"}', values: 1x19 stale}
      - {series: 'bifro_queue_held{job="bifro", instance="new", queue="bad"}', values: _x20 1x10}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroQueueHeld", queue="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_queue_awaits_resume{job="bifro", queue="good"}', values: 1x10 0x20}
      - {series: 'bifro_queue_awaits_resume{job="bifro", queue="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroConnectorAwaitsResume", queue="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_queue_lag_seconds{job="bifro", queue="good"}', values: 290x30}
      - {series: 'bifro_queue_lag_seconds{job="bifro", queue="bad"}', values: 0+60x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroQueueLagging", queue="bad"}', value: 1}]

  # The queue "growing" is only 10 % full.
  - interval: 1m
    input_series:
      - {series: 'bifro_queue_bytes{job="bifro", queue="good"}', values: 4000+10x30}
      - {series: 'bifro_queue_bytes{job="bifro", queue="bad"}', values: 5100x30}
      - {series: 'bifro_queue_bytes{job="bifro", queue="growing"}', values: 0+50x30}
      - {series: 'bifro_queue_limit_bytes{job="bifro", queue="good"}', values: 10000x30}
      - {series: 'bifro_queue_limit_bytes{job="bifro", queue="bad"}', values: 10000x30}
      - {series: 'bifro_queue_limit_bytes{job="bifro", queue="growing"}', values: 10000x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="BifroQueueFilling", queue="bad"}', value: 1}
          - {labels: '{alertname="BifroQueueFilling", queue="growing"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'bifro_queue_refused_total{job="bifro", queue="good"}', values: 7x30}
      - {series: 'bifro_queue_refused_total{job="bifro", queue="bad"}', values: 0+1x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroQueueRefusing", queue="bad"}', value: 1}]

  # A new leader reports the old count, which is no new loss.
  - interval: 1m
    input_series:
      - {series: 'bifro_queue_dropped_total{job="bifro", instance="old", queue="good"}', values: 7x17 stale}
      - {series: 'bifro_queue_dropped_total{job="bifro", instance="new", queue="good"}', values: _x18 7x12}
      - {series: 'bifro_queue_dropped_total{job="bifro", queue="bad"}', values: 0+1x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroQueueDropping", queue="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_queue_dead_letters{job="bifro", queue="good"}', values: 3x18 0x11}
      - {series: 'bifro_queue_dead_letters{job="bifro", queue="bad"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroQueueDeadLetters", queue="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_api_reload_refused{job="bifro", instance="good"}', values: 1x10 0x20}
      - {series: 'bifro_api_reload_refused{job="bifro", instance="bad"}', values: 0x10 1x20}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="BifroReloadRefused", instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'bifro_api_backup_timestamp_seconds{job="never", instance="a"}', values: 0x1700}
      - {series: 'bifro_api_backup_timestamp_seconds{job="nightly", instance="a"}', values: 60x1440 86460x260}
      - {series: 'bifro_api_backup_timestamp_seconds{job="failing", instance="a"}', values: 60x1700}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 27h
        exp_samples: [{labels: '{alertname="BifroBackupOld", job="failing"}', value: 1}]
