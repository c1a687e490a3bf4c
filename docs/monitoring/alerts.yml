# Alert rules for Prometheus. "Monitoring" in docs/operations/running.md says how to name the scrape jobs, and what to do about
# each alert.
#
# `critical`: clients are refused, or data or the service are at risk. `warning`: somebody should look at it today.
# Restarting the nodes one after the other, or adding a node, fires nothing.
groups:
  - name: replicator
    rules:
      # The whole cluster.
      - alert: ReplicatorNoWrites
        # A node that is cut off may report that writes are refused while the others take them. If no replica is ready,
        # no node may know more than that; and if all nodes are down, only `up` has values.
        expr: >-
          max by (job) (replicator_writes_refused) == 1
          unless on (job) (replicator_primary == 1 and replicator_ready == 1 and replicator_writes_refused == 0)
          or sum by (job) (replicator_ready) == 0
          or sum by (job) (up{job=~"replicator.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.job }} takes no writes" }
      - alert: ReplicatorTwoPrimaries
        # No failover causes this, so it fires at once. A deposed primary has an older epoch.
        expr: >-
          count_values by (job, cluster, lineage) ("epoch",
          (replicator_epoch and on (job, instance) replicator_primary == 1)
          * on (job, instance) group_right () replicator_info) > 1
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.job }} has {{ $value }} primaries in epoch {{ $labels.epoch }}, and may lose writes" }
      - alert: ReplicatorOneCopy
        expr: >-
          replicator_copies < 2 and on (job, instance) replicator_primary == 1 and on (job, instance) replicator_voters > 1
          unless on (job, instance) replicator_writes_refused == 1
        for: 2m
        labels: { severity: critical }
        annotations: { summary: "new entries of {{ $labels.job }} are on the disk of {{ $labels.instance }} alone" }
      - alert: ReplicatorLimitReached
        expr: >-
          sum by (job, reason) (increase(replicator_refused_requests_total{reason=~"MEMORY_FULL|SESSIONS_FULL|REPLIES_FULL"}[10m])) > 2
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.job }} refuses requests, because a limit is reached: {{ $labels.reason }}" }
      - alert: ReplicatorRestless
        # Each planned restart of a node may change the primary or the chain three times.
        expr: >-
          max by (job) (changes(replicator_epoch[15m]))
          - 3 * sum by (job) (changes(process_start_time_seconds{job=~"replicator.*"}[15m])) > 5
        labels: { severity: warning }
        annotations: { summary: "the primary or the chain of {{ $labels.job }} has changed {{ $value }} times in 15 minutes, without restarts" }
      - alert: ReplicatorSlow
        # Distance is no fault. A write may take three round trips, which the wide buckets can make four times as long.
        # Each node is judged by its own distance from the voters, so a far replica without a vote excuses no other node.
        expr: >-
          histogram_quantile(0.99, sum by (job, le)
          (rate(replicator_request_duration_seconds_bucket{part="replicated"}[5m]))) > 0.5
          and on (job) (histogram_quantile(0.99, sum by (job, instance, le)
          (rate(replicator_request_duration_seconds_bucket{part="replicated"}[5m]))) > 0.5
          unless histogram_quantile(0.99, sum by (job, instance, le)
          (rate(replicator_request_duration_seconds_bucket{part="replicated"}[5m])))
          < 12 * max by (job, instance) (replicator_voter_round_trip_seconds))
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "1 % of the requests to {{ $labels.job }} take longer than {{ $value | humanizeDuration }}" }
      - alert: ReplicatorSlowModule
        expr: >-
          histogram_quantile(0.99, sum by (job, part, le)
          (rate(replicator_execution_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "1 % of the calls of {{ $labels.job }} ({{ $labels.part }}) keep the module busy for more than {{ $value | humanizeDuration }}" }
      - alert: ReplicatorFetchesFail
        # Failing requests are repeated every three minutes at least.
        expr: >-
          sum by (job, host) (increase(replicator_fetch_attempts_total{result="failed"}[10m])) > 0
          unless on (job, host) sum by (job, host) (increase(replicator_fetch_attempts_total{result="answered"}[10m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.host }} answers no requests of {{ $labels.job }}" }
      - alert: ReplicatorFetchesHeld
        expr: max by (job) (replicator_fetches_held) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.job }} holds its requests to other servers since a restore or recovery" }
      - alert: ReplicatorBackupMissing
        expr: >-
          max by (job) (replicator_saved_snapshot_timestamp_seconds) == 0
          unless on (job) replicator_backup_timestamp_seconds >= 0
        for: 2d
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.job }} has no backup" }
      - alert: ReplicatorBackupOld
        # The bases of a continuous backup count as saved snapshots, and that backup has alerts of its own.
        expr: >-
          time() - max by (job) (replicator_saved_snapshot_timestamp_seconds > 0) > 2 * 86400
          unless on (job) replicator_backup_timestamp_seconds >= 0
        labels: { severity: warning }
        annotations: { summary: "the last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old" }
      - alert: ReplicatorBackupBehind
        expr: >-
          time() - max by (job, store) (replicator_backup_store_timestamp_seconds + replicator_backup_store_interval_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "the continuous backup of {{ $labels.job }}{{ with $labels.store }} in {{ . }}{{ end }} has stopped, can't keep up, or hasn't begun" }
      - alert: ReplicatorBackupUnverified
        expr: time() > max by (job, store) (replicator_backup_store_verify_due_timestamp_seconds)
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "the backup of {{ $labels.job }} in {{ $labels.store }} hasn't passed `replicator backup verify` for over a week" }
      - alert: ReplicatorBackupFault
        # Two commands for one store report in turn, so a fault of one of them is in only some samples.
        expr: max by (job, store, kind) (max_over_time(replicator_backup_store_fault{kind!~"behind|unverified"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "the backup of {{ $labels.job }} in {{ $labels.store }} has a fault, which `replicator status` explains" }

      # One node.
      - alert: ReplicatorNodeDown
        expr: up{job=~"replicator.*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} doesn't answer" }
      - alert: ReplicatorRestarts
        expr: changes(process_start_time_seconds{job=~"replicator.*"}[30m]) > 2
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} was started {{ $value }} times in 30 minutes" }
      - alert: ReplicatorNotReady
        # A node that copies a state or replays its log gets two hours from its start, as long as it makes progress.
        expr: >-
          replicator_ready == 0
          unless on (job, instance) replicator_witness == 1
          unless on (job, instance) (
            (changes(replicator_image_received_bytes[5m]) > 0 or changes(replicator_log_index{stage="applied"}[5m]) > 0)
            and on (job, instance) time() - process_start_time_seconds < 7200)
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} serves no clients" }
      - alert: ReplicatorQuarantined
        # A replica gets a new state within seconds, perhaps between two scrapes. Why the old one was wrong still matters.
        expr: replicator_quarantined == 1 or increase(replicator_wrong_states_total[1h]) > 0
        labels: { severity: warning }
        annotations: { summary: "the state of {{ $labels.instance }} differs from that of the other replicas, or did within the last hour" }
      - alert: ReplicatorHalted
        expr: replicator_halted == 1
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }} has halted, and answers no clients" }
      - alert: ReplicatorBehind
        expr: >-
          max by (job) (replicator_log_index{stage="committed"})
          - on (job) group_right () replicator_log_index{stage="applied"} > 100000
          and on (job, instance) replicator_ready == 1
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} has {{ $value }} committed entries still to apply" }
      - alert: ReplicatorOverloaded
        expr: increase(replicator_refused_requests_total{reason="OVERLOADED"}[2m]) > 0
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} refuses clients: it has too many connections, requests or subscriptions" }
      - alert: ReplicatorApplicationOverloaded
        expr: avg_over_time(replicator_overloaded[2m]) > 0.5
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} is overloaded: its clients wait for the application, or are refused
            {{- range printf "topk(1, rate(replicator_method_seconds_total{job=%q, instance=%q}[5m]) > 0.05)" $labels.job $labels.instance | query -}}
            . The method {{ .Labels.method }} takes {{ .Value | humanizePercentage }} of the time{{ end }}
      - alert: ReplicatorLimitNear
        expr: replicator_limit_used_ratio >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}" }
      - alert: ReplicatorTimerFails
        expr: max by (job) (replicator_timers_failing) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "timers of {{ $labels.job }} keep failing ({{ $value }}); `replicator timers` says why" }
      - alert: ReplicatorClockWrong
        expr: abs(replicator_clock_ahead_seconds) > 2
        for: 2m
        labels: { severity: warning }
        annotations: { summary: "the clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead of the others" }

      # Disks.
      - alert: ReplicatorDiskFull
        expr: replicator_disk_full == 1
        labels: { severity: critical }
        annotations: { summary: "the disk of {{ $labels.instance }} is full" }
      - alert: ReplicatorDiskFullSoon
        # A single large file, such as a copied image, counts for ten minutes.
        expr: predict_linear(replicator_disk_free_bytes[10m], 3600) < 0
        for: 12m
        labels: { severity: critical }
        annotations: { summary: "the disk of {{ $labels.instance }} will be full within an hour" }
      - alert: ReplicatorDiskFillsUp
        # A new node fills its disk for an hour or two: its log and its images grow up to their limits.
        expr: >-
          predict_linear(replicator_disk_free_bytes[1h], 86400) < 0
          and predict_linear(replicator_disk_free_bytes[6h], 86400) < 0
        for: 3h
        labels: { severity: warning }
        annotations: { summary: "the disk of {{ $labels.instance }} will be full within a day" }
      - alert: ReplicatorDiskHangs
        # A flush that never ends is in no histogram.
        expr: replicator_fsync_current_seconds >= 5
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "the disk of {{ $labels.instance }} hangs" }
      - alert: ReplicatorSlowDisk
        expr: >-
          histogram_quantile(0.5, sum by (job, instance, le)
          (rate(replicator_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to make a write durable" }
      - alert: ReplicatorImageFails
        expr: replicator_image_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} can't store an image of its state, and its log grows" }

      # Certificates.
      - alert: ReplicatorCertificateExpired
        expr: replicator_certificate_expiry_timestamp_seconds - time() < 0
        labels: { severity: critical }
        annotations: { summary: "the certificate of {{ $labels.instance }} ({{ $labels.certificate }}) has expired" }
      - alert: ReplicatorCertificateExpires
        expr: 0 <= replicator_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations: { summary: "the certificate of {{ $labels.instance }} ({{ $labels.certificate }}) expires in {{ $value | humanizeDuration }}" }
      - alert: ReplicatorClientExpired
        expr: increase(replicator_refused_requests_total{reason="CERTIFICATE_EXPIRED"}[10m]) > 0
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} refuses a client or node whose certificate has expired" }
