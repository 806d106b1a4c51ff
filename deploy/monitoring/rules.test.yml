# promtool test rules deploy/monitoring/rules.test.yml
rule_files: [rules.yml]
evaluation_interval: 15s
tests:
  - name: a lost voter reaches the owner with a runbook, and is resolved
    interval: 15s
    external_labels: {holdfast_docs: 'https://docs.example.com'}
    input_series:
      - {series: 'holdfast_keyspace_info{job="holdfast", instance="1", keyspace="orders", owner="shop"}', values: 1x80}
      - {series: 'holdfast_keyspace_voters{job="holdfast", instance="1", keyspace="orders"}', values: 3x8}
      - {series: 'holdfast_keyspace_voters_up{job="holdfast", instance="1", keyspace="orders"}', values: 3 2 2 2 2 3 3 3}
    alert_rule_test:
      - alertname: HoldfastKeyspaceAtRisk
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: holdfast, keyspace: orders, owner: shop, severity: warning}
            exp_annotations:
              summary: Keyspace orders lacks 1 of its voters.
              runbook_url: https://docs.example.com/troubleshooting.md#holdfastkeyspaceatrisk
      - alertname: HoldfastKeyspaceAtRisk
        eval_time: 90s

  - name: a node that is cut off reports only itself
    interval: 15s
    input_series:
      - {series: 'holdfast_member_up{job="holdfast", instance="1", member="1", member_zone="a"}', values: 1x8}
      - {series: 'holdfast_member_up{job="holdfast", instance="1", member="2", member_zone="b"}', values: 0x8}
      - {series: 'holdfast_member_up{job="holdfast", instance="2", member="1", member_zone="a"}', values: 0x8}
      - {series: 'holdfast_member_up{job="holdfast", instance="2", member="2", member_zone="b"}', values: 1x8}
      - {series: 'holdfast_member_up{job="holdfast", instance="3", member="1", member_zone="a"}', values: 0x8}
      - {series: 'holdfast_member_up{job="holdfast", instance="3", member="2", member_zone="b"}', values: 1x8}
    promql_expr_test:
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - {labels: '{alertname="HoldfastZoneLost", member_zone="a"}', value: 1}
          - {labels: '{alertname="HoldfastNodeDown", member="1", member_zone="a"}', value: 1}

  - name: a zone with a working node is not lost
    interval: 15s
    input_series:
      - {series: 'holdfast_member_up{job="holdfast", instance="1", member="1", member_zone="a"}', values: 1x8}
      - {series: 'holdfast_member_up{job="holdfast", instance="1", member="2", member_zone="a"}', values: 0x8}
    promql_expr_test:
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples:
          - {labels: '{alertname="HoldfastNodeDown", member="2", member_zone="a"}', value: 1}

  - name: keyspaces without a leader, also while the owner changes
    interval: 15s
    input_series:
      - {series: 'holdfast_keyspace_info{job="holdfast", instance="1", keyspace="orders", owner="shop"}', values: 1x80}
      - {series: 'holdfast_keyspace_info{job="holdfast", instance="2", keyspace="orders", owner="old"}', values: 1 stale}
      - {series: 'holdfast_keyspace_has_leader{job="holdfast", instance="1", keyspace="orders"}', values: 1 0x8}
      - {series: 'holdfast_keyspace_has_leader{job="holdfast", instance="1", keyspace="system"}', values: 1 0x8}
    promql_expr_test:
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples: []
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="HoldfastKeyspaceDown", keyspace="orders", owner="shop"}', value: 1}
          - {labels: '{alertname="HoldfastKeyspaceDown", keyspace="system"}', value: 1}

  - name: a budget burns fast only while both windows say so
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", instance="1"}', values: 1x80}
      - {series: 'holdfast_keyspace_info{job="holdfast", instance="1", keyspace="orders", owner="shop"}', values: 1x80}
      - {series: 'holdfast_objective_burn_rate{job="holdfast", instance="1", keyspace="orders", objective="latency", window="1h"}', values: 20x40}
      - {series: 'holdfast_objective_burn_rate{job="holdfast", instance="1", keyspace="orders", objective="latency", window="5m"}', values: 100x12 0x28}
      - {series: 'holdfast_objective_budget_remaining{job="holdfast", instance="1", keyspace="orders", objective="latency"}', values: '-0.1x40'}
    promql_expr_test:
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HoldfastBudgetBurningFast", objective="latency", keyspace="orders", owner="shop"}', value: 1}
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="HoldfastBudgetSpent", objective="latency", keyspace="orders", owner="shop"}', value: 1}

  - name: quota and backup
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", instance="1"}', values: 1x80}
      - {series: 'holdfast_keyspace_info{job="holdfast", instance="1", keyspace="orders", owner="shop"}', values: 1x80}
      - {series: 'holdfast_keyspace_size_bytes{job="holdfast", instance="1", keyspace="orders"}', values: 90x60}
      - {series: 'holdfast_keyspace_quota_bytes{job="holdfast", instance="1", keyspace="orders"}', values: 100x60}
      - {series: 'holdfast_backup_is_behind{job="holdfast", instance="1", keyspace="orders"}', values: 1x60}
      - {series: 'holdfast_backup_is_healthy{job="holdfast", instance="1", keyspace="orders"}', values: 0x60}
      - {series: 'holdfast_keyspace_info{job="holdfast", instance="1", keyspace="stock", owner="shop"}', values: 1x80}
      - {series: 'holdfast_backup_is_behind{job="holdfast", instance="1", keyspace="stock"}', values: 0x60}
      - {series: 'holdfast_backup_is_healthy{job="holdfast", instance="1", keyspace="stock"}', values: 0x60}
    promql_expr_test:
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="HoldfastQuotaNearlyFull", keyspace="orders", owner="shop"}', value: 1}
          - {labels: '{alertname="HoldfastBackupBehind", keyspace="orders", owner="shop"}', value: 1}
          - {labels: '{alertname="HoldfastBackupUnhealthy", keyspace="stock", owner="shop"}', value: 1}

  - name: troubles of one node
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", instance="1"}', values: 0x60}
      - {series: 'holdfast_node_info{job="holdfast", instance="1"}', values: 1x60}
      - {series: 'holdfast_node_stays_out{job="holdfast", instance="1"}', values: 1x60}
      - {series: 'holdfast_disk_space_low{job="holdfast", instance="1"}', values: 1x60}
      - {series: 'holdfast_integrity_mismatches_total{job="holdfast", instance="1"}', values: 0 1x60}
      - {series: 'holdfast_certificate_expiry_seconds{job="holdfast", instance="1", file="node.pem"}', values: 86400x60}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="1", le="1"}', values: 0+10x60}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="1", le="+Inf"}', values: 0+10x60}
    promql_expr_test:
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 0s
        exp_samples: []
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="HoldfastClusterUnreachable"}', value: 1}
          - {labels: '{alertname="HoldfastNodeStaysOut", instance="1"}', value: 1}
          - {labels: '{alertname="HoldfastDiskFull", instance="1"}', value: 1}
          - {labels: '{alertname="HoldfastDiskSlow", instance="1"}', value: 1}
          - {labels: '{alertname="HoldfastReplicaDiffers", instance="1"}', value: 1}
          - {labels: '{alertname="HoldfastCertificateExpiring", file="node.pem", instance="1"}', value: 1}

  - name: a cluster whose targets are all gone is missing, also beside another one
    interval: 15s
    input_series:
      - {series: 'up{job="a/holdfast", instance="1"}', values: 1x4 stale}
      - {series: 'up{job="b/holdfast", instance="1"}', values: 1x4 stale}
      - {series: 'up{job="b/holdfast", instance="2"}', values: 1x20 stale}
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="HoldfastClusterMissing", job="a/holdfast"}', value: 1}
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="HoldfastClusterMissing", job="a/holdfast"}', value: 1}
          - {labels: '{alertname="HoldfastClusterMissing", job="b/holdfast"}', value: 1}

  - name: a Prometheus that has never had a target says so
    interval: 15s
    input_series:
      - {series: 'up{job="other", instance="1"}', values: 1x20}
    alert_rule_test:
      - alertname: HoldfastClusterMissing
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus has no target for Holdfast.
              runbook_url: file:///usr/share/doc/holdfast/docs/troubleshooting.md#holdfastclustermissing

  - name: only a warning that lasts is reported
    interval: 15s
    input_series:
      - {series: 'up{job="holdfast", instance="1"}', values: 1x80}
      - {series: 'holdfast_warnings{job="holdfast", instance="1"}', values: 2x80}
      - {series: 'holdfast_warnings{job="holdfast", instance="2"}', values: 1x40 0x40}
    promql_expr_test:
      - expr: count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="HoldfastNodeWarns", instance="1"}', value: 1}
