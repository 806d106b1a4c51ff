# Prometheus rules for Holdfast. Give each cluster its own scrape job, with `holdfast` in its name.
#
# Set the external label `holdfast_docs` to the URL of your copy of docs/. Without it, runbook links lead to the copy
# that the Debian package installs.
groups:
  - name: holdfast
    rules:
      # One series per keyspace, also while nodes disagree about a new owner. `system` has no owner.
      - record: holdfast:keyspace_owner
        expr: |
          topk by (job, keyspace) (1, max by (job, keyspace, owner) (holdfast_keyspace_info))
          or group by (job, keyspace) (holdfast_keyspace_has_leader{keyspace="system"})

      # The view of most nodes, so that one node that is cut off does not report all others as down.
      - record: holdfast:member_up
        expr: quantile by (job, member, member_zone) (0.5, holdfast_member_up) >= bool 0.5

      - alert: HoldfastKeyspaceDown
        expr: |
          (max by (job, keyspace) (holdfast_keyspace_has_leader) == 0
          or max by (job, keyspace) (holdfast_keyspace_voters_up) == 0)
          * on (job, keyspace) group_left (owner) holdfast:keyspace_owner
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: 'Keyspace {{ $labels.keyspace }} has no leader and takes no writes.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastkeyspacedown'

      - alert: HoldfastKeyspaceAtRisk
        expr: |
          (quantile by (job, keyspace) (0.5, holdfast_keyspace_voters - holdfast_keyspace_voters_up) >= 1)
          * on (job, keyspace) group_left (owner) holdfast:keyspace_owner
        for: 10s
        labels:
          severity: warning
        annotations:
          summary: 'Keyspace {{ $labels.keyspace }} lacks {{ $value }} of its voters.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastkeyspaceatrisk'

      - alert: HoldfastBudgetBurningFast
        expr: |
          (min by (job, keyspace, objective) (
            max by (job, keyspace, objective, window) (holdfast_objective_burn_rate)
          ) > 14.4)
          * on (job, keyspace) group_left (owner) holdfast:keyspace_owner
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'Keyspace {{ $labels.keyspace }} spends its {{ $labels.objective }} budget {{ $value | printf "%.0f" }} times too fast.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastbudgetburningfast'

      - alert: HoldfastBudgetSpent
        expr: |
          (min by (job, keyspace, objective) (holdfast_objective_budget_remaining) <= 0)
          * on (job, keyspace) group_left (owner) holdfast:keyspace_owner
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Keyspace {{ $labels.keyspace }} has spent its {{ $labels.objective }} budget.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastbudgetspent'

      - alert: HoldfastQuotaNearlyFull
        expr: |
          (max by (job, keyspace) (holdfast_keyspace_size_bytes / holdfast_keyspace_quota_bytes) > 0.8)
          * on (job, keyspace) group_left (owner) holdfast:keyspace_owner
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Keyspace {{ $labels.keyspace }} uses {{ $value | humanizePercentage }} of its quota.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastquotanearlyfull'

      - alert: HoldfastBackupBehind
        expr: |
          (max by (job, keyspace) (holdfast_backup_is_behind) == 1)
          * on (job, keyspace) group_left (owner) holdfast:keyspace_owner
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The backup of keyspace {{ $labels.keyspace }} is behind.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastbackupbehind'

      - alert: HoldfastBackupUnhealthy
        expr: |
          (
            min by (job, keyspace) (holdfast_backup_is_healthy) == 0
            unless max by (job, keyspace) (holdfast_backup_is_behind) == 1
            or min by (job, keyspace) (holdfast_backup_is_healthy)
            and on (job) count by (job) (group by (job, mark) (holdfast_backup_archive_info)) > 1
          )
          * on (job, keyspace) group_left (owner) holdfast:keyspace_owner
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The backup of keyspace {{ $labels.keyspace }} fails, cannot be restored, or was not verified.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastbackupunhealthy'

      - alert: HoldfastZoneLost
        expr: max by (job, member_zone) (holdfast:member_up) == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: 'All nodes of {{ $labels.member_zone }} are down.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastzonelost'

      - alert: HoldfastNodeDown
        expr: holdfast:member_up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.member }} in {{ $labels.member_zone }} is down.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastnodedown'

      - alert: HoldfastClusterUnreachable
        expr: max by (job) (up{job=~".*holdfast.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Prometheus reaches no node of {{ $labels.job }}.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastclusterunreachable'

      # A pod without an address is no target, so it has no `up` of 0. The first part names the job while other
      # clusters run. The second needs no history.
      - alert: HoldfastClusterMissing
        expr: |
          group by (job) (last_over_time(up{job=~".*holdfast.*"}[1d]))
          unless group by (job) (up{job=~".*holdfast.*"})
          or on () absent(up{job=~".*holdfast.*"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'Prometheus has no target for {{ or $labels.job "Holdfast" }}.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastclustermissing'

      - alert: HoldfastNodeWarns
        expr: holdfast_warnings > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has warnings. `holdfastctl status` shows them.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastnodewarns'

      - alert: HoldfastNodeStaysOut
        expr: holdfast_node_stays_out == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} refuses to take part in its cluster.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastnodestaysout'

      - alert: HoldfastDiskFull
        expr: holdfast_disk_space_low == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }} is nearly full.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastdiskfull'

      - alert: HoldfastDiskSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.25
          and on (job, instance) holdfast_node_info
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Syncs on {{ $labels.instance }} take {{ $value | humanizeDuration }}.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastdiskslow'

      - alert: HoldfastReplicaDiffers
        expr: increase(holdfast_integrity_mismatches_total[30m]) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has found replicas that differ.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastreplicadiffers'

      - alert: HoldfastCertificateExpiring
        expr: holdfast_certificate_expiry_seconds - time() < 14 * 24 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.file }} on {{ $labels.instance }} ends in less than 14 days.'
          runbook_url: '{{ or $externalLabels.holdfast_docs "file:///usr/share/doc/holdfast/docs" }}/troubleshooting.md#holdfastcertificateexpiring'
