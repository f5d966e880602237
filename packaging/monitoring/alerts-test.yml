# Run with `promtool test rules alerts-test.yml`. In each test, everything is well at first and then goes wrong.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: one node stops
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1x60
      - series: up{job="holdfast", instance="n2"}
        values: 1x10 0x50
      - series: up{job="other", instance="n3"}
        values: 0x60
      - series: holdfast_cluster_health{job="holdfast", instance="n1"}
        values: 0x10 1x50
    promql_expr_test:
      - { eval_time: 15m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 30m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastNodeDown", job="holdfast", instance="n2"}' }
          - { value: 1, labels: '{alertname="HoldfastClusterDegraded", job="holdfast"}' }

  - name: all nodes stop
    interval: 1m
    input_series:
      - series: up{job="holdfast", instance="n1"}
        values: 1x10 0x50
      - series: up{job="holdfast", instance="n2"}
        values: 1x10 0x50
    promql_expr_test:
      - { eval_time: 12m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 14m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastClusterDown", job="holdfast"}' }

  - name: one node is cut off, then the quorum is lost
    interval: 1m
    input_series:
      - series: holdfast_cluster_has_quorum{job="holdfast", instance="n1"}
        values: 0x20
      - series: holdfast_cluster_has_quorum{job="holdfast", instance="n2"}
        values: 1x10 0x10
      - series: holdfast_cluster_health{job="holdfast", instance="n1"}
        values: 2x20
      - series: holdfast_cluster_health{job="holdfast", instance="n2"}
        values: 1x10 2x10
    promql_expr_test:
      - { eval_time: 10m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 14m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastNoQuorum", job="holdfast"}' }
          - { value: 1, labels: '{alertname="HoldfastClusterUnavailable", job="holdfast"}' }

  - name: recovery stalls
    interval: 1m
    input_series:
      - series: holdfast_cluster_under_replicated_bytes{job="holdfast", instance="n1"}
        values: 1000x90
      - series: holdfast_cluster_recovery_bytes_per_second{job="holdfast", instance="n1"}
        values: 5x40 0x50
    promql_expr_test:
      - { eval_time: 60m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 80m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastRecoveryStalled", job="holdfast"}' }

  - name: metadata diverges and the clock jumps
    interval: 1m
    input_series:
      - series: holdfast_cluster_diverged_nodes{job="holdfast", instance="n1"}
        values: 0x20 1x20
      - series: holdfast_cluster_time_jump_seconds{job="holdfast", instance="n1"}
        values: 0x20 86400x20
    promql_expr_test:
      - { eval_time: 20m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 35m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastMetadataDiverged", job="holdfast"}' }
          - { value: 1, labels: '{alertname="HoldfastClockJumped", job="holdfast"}' }

  - name: disks fail and fill up
    interval: 1m
    input_series:
      - series: holdfast_node_failed_volumes{job="holdfast", instance="n1"}
        values: 0x70 1x70
      - series: holdfast_volume_quarantined_blocks{job="holdfast", instance="n1", volume="a"}
        values: 1x10 0x59 3x70
      - series: holdfast_node_free_bytes{job="holdfast", instance="n1"}
        values: 16x70 14x70
      - series: holdfast_node_capacity_bytes{job="holdfast", instance="n1"}
        values: 100x140
      - series: holdfast_node_data_free_bytes{job="holdfast", instance="n1"}
        values: 3000000000x70 2000000000x70
    promql_expr_test:
      - { eval_time: 70m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 135m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastDiskFailed", job="holdfast", instance="n1"}' }
          - { value: 1, labels: '{alertname="HoldfastCorruptBlocks", job="holdfast", instance="n1"}' }
          - { value: 1, labels: '{alertname="HoldfastNodeNearlyFull", job="holdfast", instance="n1"}' }
          - { value: 1, labels: '{alertname="HoldfastMetadataDiskNearlyFull", job="holdfast", instance="n1"}' }

  - name: backups and snapshots fail, with one alert for all nodes
    interval: 1m
    input_series:
      - series: holdfast_backup_healthy{job="holdfast", instance="n1", policy="daily"}
        values: 1x20 0x20
      - series: holdfast_backup_healthy{job="holdfast", instance="n2", policy="daily"}
        values: 1x20 0x20
      - series: holdfast_backup_journal_failing{job="holdfast", instance="n1", policy="daily", site="cloud"}
        values: 0x20 1x20
      - series: holdfast_snapshot_healthy{job="holdfast", instance="n1", schedule="hourly"}
        values: 1x20 0x20
      - series: holdfast_repository_healthy{job="holdfast", instance="n1", site="cloud"}
        values: 1x20 0x20
    promql_expr_test:
      - { eval_time: 20m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 40m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastBackupUnhealthy", job="holdfast", policy="daily"}' }
          - { value: 1, labels: '{alertname="HoldfastJournalFailing", job="holdfast", policy="daily", site="cloud"}' }
          - { value: 1, labels: '{alertname="HoldfastSnapshotsUnhealthy", job="holdfast", schedule="hourly"}' }
          - { value: 1, labels: '{alertname="HoldfastRepositoryDamaged", job="holdfast", site="cloud"}' }

  - name: backups stop
    interval: 1m
    input_series:
      - series: holdfast_backup_unprotected_seconds{job="holdfast", instance="n1", policy="daily", site="cloud"}
        values: 127800+60x60
      - series: holdfast_backup_last_success_timestamp_seconds{job="holdfast", instance="n1", policy="daily"}
        values: -257400x60
    promql_expr_test:
      - { eval_time: 40m, expr: 'ALERTS{alertstate="firing"}', exp_samples: [] }
      - eval_time: 50m
        expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - { value: 1, labels: '{alertname="HoldfastBackupLagging", job="holdfast", policy="daily", site="cloud"}' }
          - { value: 1, labels: '{alertname="HoldfastBackupTooOld", job="holdfast", policy="daily"}' }
