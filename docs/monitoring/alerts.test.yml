# Tests of alerts.yml. `make verify` runs them if promtool is installed. tests/e2e/tests/alerts.rs tests the rules with the
# metrics of real nodes; here are the cases that take hours, or that no test can bring about.
rule_files: [alerts.yml]
tests:
  - name: all nodes are down
    interval: 1m
    input_series:
      - { series: 'up{job="replicator-a", instance="n1"}', values: 0+0x9 }
      - { series: 'up{job="replicator-a", instance="n2"}', values: 0+0x9 }
    promql_expr_test:
      - expr: &firing count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ReplicatorNodeDown", job="replicator-a"}', value: 2 }
          - { labels: '{alertname="ReplicatorNoWrites", job="replicator-a"}', value: 1 }
  - name: a machine is rebooted, which takes two minutes
    interval: 1m
    input_series:
      - { series: 'up{job="replicator-a", instance="n1"}', values: 1 1 0 0 1+0x20 }
      - { series: 'up{job="replicator-a", instance="n2"}', values: 1+0x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
  - name: the primary has lost its majority
    interval: 1m
    input_series:
      - { series: 'up{job="replicator-a", instance="n1"}', values: 1+0x9 }
      - { series: 'replicator_primary{job="replicator-a", instance="n1"}', values: 1+0x9 }
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 0+0x9 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ReplicatorNoWrites", job="replicator-a"}', value: 1 }
  - name: n1 of cluster a is cut off, and n2 takes the writes; the chain of cluster b is too short
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-a", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_writes_refused{job="replicator-a", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_ready{job="replicator-a", instance="n2"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-a", instance="n2"}', values: 1+0x4 }
      - { series: 'replicator_writes_refused{job="replicator-a", instance="n2"}', values: 0+0x4 }
      - { series: 'replicator_ready{job="replicator-b", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-b", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_voters{job="replicator-b", instance="n1"}', values: 3+0x4 }
      - { series: 'replicator_copies{job="replicator-b", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_writes_refused{job="replicator-b", instance="n1"}', values: 1+0x4 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="ReplicatorNoWrites", job="replicator-b"}', value: 1 }
  - name: n1 is first a deposed primary, then a follower, and then a second primary of the epoch of n2
    interval: 1m
    input_series:
      - { series: 'replicator_info{job="replicator-a", instance="n1", cluster="c", lineage="l"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-a", instance="n1"}', values: 1 1 0 0 1 }
      - { series: 'replicator_epoch{job="replicator-a", instance="n1"}', values: 2 2 3 3 3 }
      - { series: 'replicator_info{job="replicator-a", instance="n2", cluster="c", lineage="l"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-a", instance="n2"}', values: 1+0x4 }
      - { series: 'replicator_epoch{job="replicator-a", instance="n2"}', values: 3+0x4 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="ReplicatorTwoPrimaries", job="replicator-a"}', value: 1 }
  - name: primaries of a recovered lineage, of another cluster and of another job have the same epoch
    interval: 1m
    input_series:
      - { series: 'replicator_info{job="replicator-a", instance="n1", cluster="c", lineage="l"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-a", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_epoch{job="replicator-a", instance="n1"}', values: 3+0x4 }
      - { series: 'replicator_info{job="replicator-a", instance="n2", cluster="c", lineage="recovered"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-a", instance="n2"}', values: 1+0x4 }
      - { series: 'replicator_epoch{job="replicator-a", instance="n2"}', values: 3+0x4 }
      - { series: 'replicator_info{job="replicator-a", instance="n3", cluster="d", lineage="l"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-a", instance="n3"}', values: 1+0x4 }
      - { series: 'replicator_epoch{job="replicator-a", instance="n3"}', values: 3+0x4 }
      - { series: 'replicator_info{job="replicator-b", instance="n1", cluster="c", lineage="l"}', values: 1+0x4 }
      - { series: 'replicator_primary{job="replicator-b", instance="n1"}', values: 1+0x4 }
      - { series: 'replicator_epoch{job="replicator-b", instance="n1"}', values: 3+0x4 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
  - name: a chain of three replicas has one member left
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x9 }
      - { series: 'replicator_primary{job="replicator-a", instance="n1"}', values: 1+0x9 }
      - { series: 'replicator_voters{job="replicator-a", instance="n1"}', values: 5+0x9 }
      - { series: 'replicator_copies{job="replicator-a", instance="n1"}', values: 1+0x9 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ReplicatorOneCopy", job="replicator-a"}', value: 1 }
  - name: cluster a has a witness and a blank replica; cluster b has a longer log, and its n2 is behind and n3 not ready
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x20 }
      - { series: 'replicator_ready{job="replicator-a", instance="n3"}', values: 1+0x20 }
      - { series: 'replicator_ready{job="replicator-a", instance="w1"}', values: 0+0x20 }
      - { series: 'replicator_witness{job="replicator-a", instance="w1"}', values: 1+0x20 }
      - { series: 'replicator_ready{job="replicator-a", instance="n4"}', values: 0+0x20 }
      - { series: 'replicator_witness{job="replicator-a", instance="n4"}', values: 0+0x20 }
      - { series: 'replicator_log_index{job="replicator-a", instance="n4", stage="last"}', values: 0+0x20 }
      - { series: 'replicator_log_index{job="replicator-a", instance="n1", stage="committed"}', values: 9+0x20 }
      - { series: 'replicator_log_index{job="replicator-a", instance="n1", stage="applied"}', values: 9+0x20 }
      - { series: 'replicator_ready{job="replicator-b", instance="n1"}', values: 1+0x20 }
      - { series: 'replicator_ready{job="replicator-b", instance="n2"}', values: 1+0x20 }
      - { series: 'replicator_ready{job="replicator-b", instance="n3"}', values: 0+0x20 }
      - { series: 'replicator_log_index{job="replicator-b", instance="n1", stage="committed"}', values: 200000+0x20 }
      - { series: 'replicator_log_index{job="replicator-b", instance="n2", stage="applied"}', values: 9+0x20 }
      - { series: 'replicator_log_index{job="replicator-b", instance="n3", stage="applied"}', values: 9+0x20 }
      - { series: 'replicator_log_index{job="replicator-b", instance="n3", stage="last"}', values: 9+0x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ReplicatorBehind", job="replicator-b"}', value: 1 }
          - { labels: '{alertname="ReplicatorNotReady", job="replicator-a"}', value: 1 }
          - { labels: '{alertname="ReplicatorNotReady", job="replicator-b"}', value: 1 }
  - name: n4 is new and copies a state for an hour and a half, and then no more
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x200 }
      - { series: 'replicator_ready{job="replicator-a", instance="n4"}', values: 0+0x200 }
      - { series: 'replicator_image_received_bytes{job="replicator-a", instance="n4"}', values: 0+10000000x90 900000000+0x110 }
      - { series: 'replicator_log_index{job="replicator-a", instance="n4", stage="applied"}', values: 0+0x200 }
      - { series: 'process_start_time_seconds{job="replicator-a", instance="n4"}', values: 0+0x200 }
    promql_expr_test:
      - { expr: *firing, eval_time: 90m, exp_samples: [] }
      - expr: *firing
        eval_time: 105m
        exp_samples:
          - { labels: '{alertname="ReplicatorNotReady", job="replicator-a"}', value: 1 }
  - name: n1 fails and is started again and again; the links of cluster b break again and again
    interval: 1m
    input_series:
      - { series: 'process_start_time_seconds{job="replicator-a", instance="n1"}', values: 0+120x20 }
      - { series: 'replicator_epoch{job="replicator-a", instance="n1"}', values: 4+1x20 }
      - { series: 'process_start_time_seconds{job="replicator-b", instance="n1"}', values: 0+0x20 }
      - { series: 'replicator_epoch{job="replicator-b", instance="n1"}', values: 4+1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ReplicatorRestarts", job="replicator-a"}', value: 1 }
          - { labels: '{alertname="ReplicatorRestless", job="replicator-b"}', value: 1 }
  - name: the disk of n2 is slow
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x20 }
      - { series: 'replicator_fsync_duration_seconds_bucket{job="replicator-a", instance="n1", part="log", le="0.001"}', values: 0+60x20 }
      - { series: 'replicator_fsync_duration_seconds_bucket{job="replicator-a", instance="n1", part="log", le="+Inf"}', values: 0+60x20 }
      - { series: 'replicator_fsync_duration_seconds_bucket{job="replicator-a", instance="n2", part="log", le="0.128"}', values: 0+0x20 }
      - { series: 'replicator_fsync_duration_seconds_bucket{job="replicator-a", instance="n2", part="log", le="0.256"}', values: 0+60x20 }
      - { series: 'replicator_fsync_duration_seconds_bucket{job="replicator-a", instance="n2", part="log", le="+Inf"}', values: 0+60x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ReplicatorSlowDisk", job="replicator-a"}', value: 1 }
  - name: a disk hangs
    interval: 1m
    input_series:
      - { series: 'replicator_fsync_current_seconds{job="replicator-a", instance="n1"}', values: 0+60x5 }
      - { series: 'replicator_fsync_current_seconds{job="replicator-a", instance="n2"}', values: 0 0 0 9 0 0 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="ReplicatorDiskHangs", job="replicator-a"}', value: 1 }
  - name: writes take more than a second, in one room with a far replica that never votes (a) and across continents (b)
    interval: 1m
    input_series:
      - { series: 'replicator_voter_round_trip_seconds{job="replicator-a", instance="n4"}', values: 0.8+0x20 }
      - { series: 'replicator_voter_round_trip_seconds{job="replicator-a", instance="n1"}', values: 0.001+0x20 }
      - series: 'replicator_request_duration_seconds_bucket{job="replicator-a", instance="n1", part="replicated", le="1.024"}'
        values: 0+0x20
      - series: 'replicator_request_duration_seconds_bucket{job="replicator-a", instance="n1", part="replicated", le="4.096"}'
        values: 0+100x20
      - series: 'replicator_request_duration_seconds_bucket{job="replicator-a", instance="n1", part="replicated", le="+Inf"}'
        values: 0+100x20
      - { series: 'replicator_voter_round_trip_seconds{job="replicator-b", instance="n1"}', values: 0.8+0x20 }
      - series: 'replicator_request_duration_seconds_bucket{job="replicator-b", instance="n1", part="replicated", le="1.024"}'
        values: 0+0x20
      - series: 'replicator_request_duration_seconds_bucket{job="replicator-b", instance="n1", part="replicated", le="4.096"}'
        values: 0+100x20
      - series: 'replicator_request_duration_seconds_bucket{job="replicator-b", instance="n1", part="replicated", le="+Inf"}'
        values: 0+100x20
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ReplicatorSlow", job="replicator-a"}', value: 1 }
  - name: 2 % of the requests keep the module busy for 200 ms
    interval: 1m
    input_series:
      - { series: 'replicator_execution_duration_seconds_bucket{job="replicator-a", instance="n1", part="request", le="0.064"}', values: 0+98x20 }
      - { series: 'replicator_execution_duration_seconds_bucket{job="replicator-a", instance="n1", part="request", le="0.256"}', values: 0+100x20 }
      - { series: 'replicator_execution_duration_seconds_bucket{job="replicator-a", instance="n1", part="request", le="+Inf"}', values: 0+100x20 }
      - { series: 'replicator_execution_duration_seconds_bucket{job="replicator-a", instance="n1", part="query", le="+Inf"}', values: 0+0x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="ReplicatorSlowModule", job="replicator-a"}', value: 1 }
  - name: sms.example answers nothing, and mail.example only some requests
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x20 }
      - { series: 'replicator_fetch_attempts_total{job="replicator-a", instance="n1", host="sms.example", result="failed"}', values: 0+1x20 }
      - { series: 'replicator_fetch_attempts_total{job="replicator-a", instance="n1", host="sms.example", result="answered"}', values: 9+0x20 }
      - { series: 'replicator_fetch_attempts_total{job="replicator-a", instance="n1", host="mail.example", result="failed"}', values: 0+1x20 }
      - { series: 'replicator_fetch_attempts_total{job="replicator-a", instance="n1", host="mail.example", result="answered"}', values: 0+1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ReplicatorFetchesFail", job="replicator-a"}', value: 1 }
  - name: requests stay held after a recovery
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x20 }
      - { series: 'replicator_fetches_held{job="replicator-a", instance="n1"}', values: 0 2+0x19 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="ReplicatorFetchesHeld", job="replicator-a"}', value: 1 }
  - name: a timer fails for two minutes and succeeds; later it keeps failing
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x20 }
      - { series: 'replicator_timers_failing{job="replicator-a", instance="n1"}', values: 1 1 1 0+0x6 1+0x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="ReplicatorTimerFails", job="replicator-a"}', value: 1 }
  - name: a module uses 81 % of its memory limit
    interval: 1m
    input_series:
      - { series: 'replicator_ready{job="replicator-a", instance="n1"}', values: 1+0x20 }
      - { series: 'replicator_limit_used_ratio{job="replicator-a", instance="n1", limit="memory_pages"}', values: 0.81+0x20 }
      - { series: 'replicator_limit_used_ratio{job="replicator-a", instance="n1", limit="sessions"}', values: 0.79+0x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="ReplicatorLimitNear", job="replicator-a"}', value: 1 }
  - name: n1 is new, and its log and images fill a fifth of its disk in an hour; a file on n2 grows for 20 hours; n3 copies a large state
    interval: 1m
    input_series:
      - { series: 'replicator_disk_free_bytes{job="replicator-a", instance="n1"}', values: 1200-4x60 960+0x400 }
      - { series: 'replicator_disk_free_bytes{job="replicator-a", instance="n2"}', values: 1200-1x460 }
      - { series: 'replicator_disk_free_bytes{job="replicator-a", instance="n3"}', values: 1200 1200 300+0x460 }
    promql_expr_test:
      - { expr: &disks 'ALERTS{alertstate="firing", alertname=~".*Disk.*"}', eval_time: 10m, exp_samples: [] }
      - { expr: *disks, eval_time: 2h, exp_samples: [] }
      - expr: *disks
        eval_time: 7h
        exp_samples:
          - { labels: 'ALERTS{alertname="ReplicatorDiskFillsUp", alertstate="firing", instance="n2", job="replicator-a", severity="warning"}', value: 1 }
  - name: something fills a disk within 40 minutes
    interval: 1m
    input_series:
      - { series: 'replicator_disk_free_bytes{job="replicator-a", instance="n1"}', values: 400+0x500 400-10x40 }
    promql_expr_test:
      - { expr: *disks, eval_time: 510m, exp_samples: [] }
      - expr: *disks
        eval_time: 525m
        exp_samples:
          - { labels: 'ALERTS{alertname="ReplicatorDiskFullSoon", alertstate="firing", instance="n1", job="replicator-a", severity="critical"}', value: 1 }
  - name: an import overloads n1 for ten minutes, and a burst n2 for one
    interval: 1m
    input_series:
      - { series: 'replicator_overloaded{job="replicator-a", instance="n1"}', values: 1+0x9 0+0x9 }
      - { series: 'replicator_overloaded{job="replicator-a", instance="n2"}', values: 0 0 1 0+0x16 }
      - { series: 'replicator_method_seconds_total{job="replicator-a", instance="n1", method="import"}', values: 0+54x19 }
      - { series: 'replicator_method_seconds_total{job="replicator-a", instance="n1", method="book"}', values: 0+6x19 }
    alert_rule_test:
      - alertname: ReplicatorApplicationOverloaded
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: replicator-a, instance: n1, severity: warning }
            exp_annotations:
              summary: "n1 is overloaded: its clients wait for the application, or are refused. The method import takes 90% of the time"
      - { alertname: ReplicatorApplicationOverloaded, eval_time: 13m, exp_alerts: [] }
  - name: one store dies beside a fresh one and an hourly one, and the fresh one loses objects
    interval: 1m
    input_series:
      - { series: 'replicator_backup_store_timestamp_seconds{job="replicator-a", store="fresh"}', values: 0+60x40 }
      - { series: 'replicator_backup_store_timestamp_seconds{job="replicator-a", store="dead"}', values: 0+60x20 1200+0x20 }
      - { series: 'replicator_backup_store_timestamp_seconds{job="replicator-a", store="hourly"}', values: 1+0x40 }
      - { series: 'replicator_backup_store_interval_seconds{job="replicator-a", store="fresh"}', values: 1+0x40 }
      - { series: 'replicator_backup_store_interval_seconds{job="replicator-a", store="dead"}', values: 1+0x40 }
      - { series: 'replicator_backup_store_interval_seconds{job="replicator-a", store="hourly"}', values: 3600+0x40 }
      - { series: 'replicator_backup_store_fault{job="replicator-a", store="fresh", kind="upload"}', values: _x18 1 }
      - { series: 'replicator_backup_store_fault{job="replicator-a", store="fresh", kind="loss"}', values: _x25 1+0x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 23m, exp_samples: [] }
      - expr: *firing
        eval_time: 32m
        exp_samples:
          - { labels: '{alertname="ReplicatorBackupBehind", job="replicator-a"}', value: 1 }
          - { labels: '{alertname="ReplicatorBackupFault", job="replicator-a"}', value: 1 }
    alert_rule_test:
      - alertname: ReplicatorBackupBehind
        eval_time: 32m
        exp_alerts:
          - exp_labels: { job: replicator-a, store: dead, severity: warning }
            exp_annotations:
              summary: "the continuous backup of replicator-a in dead has stopped, can't keep up, or hasn't begun"
  - name: one store isn't verified any more, and one node has missed the verification of the other
    interval: 1m
    input_series:
      - { series: 'replicator_backup_store_verify_due_timestamp_seconds{job="replicator-a", instance="n1", store="a"}', values: 600+0x20 }
      - { series: 'replicator_backup_store_verify_due_timestamp_seconds{job="replicator-b", instance="n2", store="b"}', values: 600+0x20 }
      - { series: 'replicator_backup_store_verify_due_timestamp_seconds{job="replicator-b", instance="n3", store="b"}', values: 691200+0x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m, exp_samples: [] }
      - expr: *firing
        eval_time: 17m
        exp_samples: [{ labels: '{alertname="ReplicatorBackupUnverified", job="replicator-a"}', value: 1 }]
  - name: one cluster never gets a backup, and another has a continuous one
    interval: 5m
    input_series:
      - { series: 'replicator_saved_snapshot_timestamp_seconds{job="replicator-a"}', values: 0+0x600 }
      - { series: 'replicator_backup_timestamp_seconds{job="replicator-a"}', values: -1+0x600 }
      - { series: 'replicator_saved_snapshot_timestamp_seconds{job="replicator-b"}', values: 0+0x600 }
      - { series: 'replicator_backup_timestamp_seconds{job="replicator-b"}', values: 0+300x600 }
    promql_expr_test:
      - { expr: *firing, eval_time: 47h, exp_samples: [] }
      - expr: *firing
        eval_time: 49h
        exp_samples: [{ labels: '{alertname="ReplicatorBackupMissing", job="replicator-a"}', value: 1 }]
  - name: the continuous backup reaches only one node, and dies after twenty minutes
    interval: 1m
    input_series:
      - { series: 'replicator_backup_store_timestamp_seconds{job="replicator-a", instance="n1", store="a"}', values: 0+60x20 1200+0x20 }
      - { series: 'replicator_backup_store_interval_seconds{job="replicator-a", instance="n1", store="a"}', values: 1+0x40 }
      - { series: 'replicator_backup_timestamp_seconds{job="replicator-a", instance="n2"}', values: -1+0x40 }
      - { series: 'replicator_backup_timestamp_seconds{job="replicator-b", instance="n3"}', values: -1+0x40 }
    promql_expr_test:
      - { expr: *firing, eval_time: 25m, exp_samples: [] }
      - expr: *firing
        eval_time: 32m
        exp_samples: [{ labels: '{alertname="ReplicatorBackupBehind", job="replicator-a"}', value: 1 }]
