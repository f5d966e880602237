# Prometheus alert rules for Holdfast. Scrape each cluster as one job whose name starts with "holdfast".
#
# Every node exports the state of the whole cluster, so those series are reduced to one alert for the job. The thresholds
# for backup lag and age suit daily backups; raise them for policies that run less often.
groups:
  - name: holdfast-cluster
    rules:
      - alert: HoldfastNodeDown
        expr: up{job=~"holdfast.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} cannot be scraped. Run `systemctl status holdfastd` there.

      - alert: HoldfastClusterDown
        expr: max by (job) (up{job=~"holdfast.*"}) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No node of {{ $labels.job }} can be scraped, so no other alert can fire.

      - alert: HoldfastNoQuorum
        expr: max by (job) (holdfast_cluster_has_quorum) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node of {{ $labels.job }} reaches a majority of the voters. Bring the missing nodes back.

      # The minimum ignores a node that is cut off from an otherwise working cluster.
      - alert: HoldfastClusterUnavailable
        expr: min by (job) (holdfast_cluster_health) == 2
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Some data of {{ $labels.job }} cannot be read or written. Run `holdfast cluster status`.

      - alert: HoldfastClusterDegraded
        expr: max by (job) (holdfast_cluster_health) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} lacks a node, a disk, replicas or space. Run `holdfast cluster status`.

      - alert: HoldfastRecoveryStalled
        expr: |
          max by (job) (holdfast_cluster_under_replicated_bytes) > 0
            and max by (job) (holdfast_cluster_recovery_bytes_per_second) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The missing replicas of {{ $labels.job }} are not being rebuilt. Run `holdfast cluster status`.

      - alert: HoldfastMetadataDiverged
        expr: max by (job) (holdfast_cluster_diverged_nodes) > 0
        labels: { severity: critical }
        annotations:
          summary: A node of {{ $labels.job }} has different metadata. Replace the one that `holdfast cluster status` names.

      - alert: HoldfastClockJumped
        expr: max by (job) (abs(holdfast_cluster_time_jump_seconds)) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The leader's clock in {{ $labels.job }} has jumped. Correct it, or run `holdfast cluster accept-time`.

  - name: holdfast-disks
    rules:
      - alert: HoldfastDiskFailed
        expr: holdfast_node_failed_volumes > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A disk of {{ $labels.instance }} has failed. Run `holdfast disk list`.

      - alert: HoldfastCorruptBlocks
        expr: sum by (job, instance) (holdfast_volume_quarantined_blocks) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Corrupt blocks on {{ $labels.instance }} have not been repaired. Run `holdfast cluster status`.

      - alert: HoldfastNodeNearlyFull
        expr: holdfast_node_free_bytes / holdfast_node_capacity_bytes < 0.15
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The disks of {{ $labels.instance }} are over 85% full. Add a disk or a node.

      - alert: HoldfastMetadataDiskNearlyFull
        expr: holdfast_node_data_free_bytes < 2 * 1024^3
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The data directory of {{ $labels.instance }} has less than 2 GiB free, and will soon reject changes.

  - name: holdfast-backups
    rules:
      - alert: HoldfastBackupUnhealthy
        expr: min by (job, policy) (holdfast_backup_healthy) == 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: Policy {{ $labels.policy }} is failed, overdue, partial, degraded or blocked. Run `holdfast status`.

      - alert: HoldfastBackupLagging
        expr: max by (job, policy, site) (holdfast_backup_unprotected_seconds) > 36 * 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Changes under policy {{ $labels.policy }} have not reached site {{ $labels.site }} for over 36 hours.

      # Unlike HoldfastBackupUnhealthy, this also notices a policy that was paused and forgotten.
      - alert: HoldfastBackupTooOld
        expr: time() - max by (job, policy) (holdfast_backup_last_success_timestamp_seconds) > 3 * 86400
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: Policy {{ $labels.policy }} has had no successful backup for over three days.

      - alert: HoldfastJournalFailing
        expr: max by (job, policy, site) (holdfast_backup_journal_failing) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Continuous protection of policy {{ $labels.policy }} does not work. Run `holdfast status`.

      - alert: HoldfastSnapshotsUnhealthy
        expr: min by (job, schedule) (holdfast_snapshot_healthy) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Snapshot schedule {{ $labels.schedule }} is failed or overdue. Run `holdfast status`.

      - alert: HoldfastRepositoryDamaged
        expr: min by (job, site) (holdfast_repository_healthy) == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A verification or restore drill of site {{ $labels.site }} failed or found damage. Run `holdfast status`.
