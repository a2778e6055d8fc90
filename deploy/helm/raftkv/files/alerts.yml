# Alerts for raftkv. Scrape each cluster in a job of its own, with "raftkv" in its name.
# The Helm chart replaces the matcher of the job with that of its release, so spell it the same in every selector.
# `runbook` is the section of raftkv's documentation that says what to do.
# Rules about the whole cluster ignore members without a leader, whose view may be out of date.
groups:
  - name: raftkv
    rules:
      - alert: RaftkvNoLeader
        expr: max by (job) (etcd_server_has_leader{job=~".*raftkv.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No member of {{ $labels.job }} has a leader, so requests fail."
          runbook: docs/runbook.md#no-leader

      - alert: RaftkvMajorityDown
        expr: 2 * sum by (job) (up{job=~".*raftkv.*"}) <= count by (job) (up{job=~".*raftkv.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "At least half of the members of {{ $labels.job }} are down."
          runbook: docs/runbook.md#no-leader

      - alert: RaftkvMemberDown
        expr: up{job=~".*raftkv.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down."
          runbook: docs/runbook.md#member-down

      # Service discovery drops the target of a pod that is missing or pending, so `up` never becomes 0.
      - alert: RaftkvMemberMissing
        expr: |
          1 + max by (job) (count by (job, instance) (
            etcd_network_known_peers{job=~".*raftkv.*"}
            unless on (job, instance) etcd_server_has_leader{job=~".*raftkv.*"} == 0
          ))
          - count by (job) (up{job=~".*raftkv.*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no target for {{ $value }} of the members of {{ $labels.job }}."
          runbook: docs/runbook.md#member-down

      - alert: RaftkvMemberWithoutLeader
        expr: |
          etcd_server_has_leader{job=~".*raftkv.*"} == 0
          and on (job) max by (job) (etcd_server_has_leader{job=~".*raftkv.*"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no leader, although other members have one."
          runbook: docs/runbook.md#member-without-a-leader

      - alert: RaftkvNotScraped
        expr: absent(up{job=~".*raftkv.*"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus knows no member of raftkv."
          runbook: docs/runbook.md#set-up-the-alerts

      - alert: RaftkvFrequentElections
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total{job=~".*raftkv.*"}[15m])) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had four or more leaders in 15 minutes."
          runbook: docs/runbook.md#frequent-elections

      # Each method counts separately, so that gets cannot hide failing puts. Watches, keep-alives and locks are left
      # out, because they wait until they are ended. The ignored codes are part of normal work, such as an expired
      # lease. Canceled counts, because clients cancel their calls at the deadline. OutOfRange is ignored if nine in ten
      # are compacted revisions. Expired tokens are ignored while clients log in about as often, and then succeed.
      # A drained call is repeated on another member, unless all members drain.
      - alert: RaftkvCallsFailing
        expr: |
          (sum by (job, grpc_method) (
            increase(grpc_server_handled_total{job=~".*raftkv.*", grpc_service=~"etcdserverpb.(KV|Lease|Auth)", grpc_method!="LeaseKeepAlive", grpc_code!~"OK|NotFound|FailedPrecondition"}[3m])
            unless (
              grpc_server_handled_total{job=~".*raftkv.*", grpc_code="OutOfRange"}
              unless on (job, instance)
                10 * sum by (job, instance) (increase(raftkv_future_revisions_total{job=~".*raftkv.*"}[3m]))
                > sum by (job, instance) (increase(grpc_server_handled_total{job=~".*raftkv.*", grpc_code="OutOfRange"}[3m]))
            )
            unless (
              grpc_server_handled_total{job=~".*raftkv.*", grpc_code="Unauthenticated"}
              and on (job, grpc_method) increase(grpc_server_handled_total{job=~".*raftkv.*", grpc_code="OK"}[3m]) > 0
              and on (job)
                sum by (job) (increase(grpc_server_handled_total{job=~".*raftkv.*", grpc_code="Unauthenticated"}[3m]))
                <= 3 * sum by (job) (increase(grpc_server_handled_total{job=~".*raftkv.*", grpc_method="Authenticate", grpc_code="OK"}[3m]))
            )
            unless (
              grpc_server_handled_total{job=~".*raftkv.*", grpc_code="Unavailable"}
              and on (job, instance) increase(raftkv_drained_calls_total{job=~".*raftkv.*"}[3m]) > 0
              and on (job) raftkv_draining_clients{job=~".*raftkv.*"} == 0
            )
          ) >= 5)
          / sum by (job, grpc_method) (
            increase(grpc_server_handled_total{job=~".*raftkv.*"}[3m])
            unless (
              grpc_server_handled_total{job=~".*raftkv.*", grpc_code="Unavailable"}
              and on (job, instance) increase(raftkv_drained_calls_total{job=~".*raftkv.*"}[3m]) > 0
              and on (job) raftkv_draining_clients{job=~".*raftkv.*"} == 0
            )
          ) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.grpc_method }} calls to {{ $labels.job }} fail."
          runbook: docs/runbook.md#calls-fail

      - alert: RaftkvSlowWrites
        expr: |
          histogram_quantile(0.5, sum by (job, le) (
            rate(etcd_server_request_duration_seconds_bucket{job=~".*raftkv.*", type=~"Put|DeleteRange|Txn"}[3m])
          )) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The median write to {{ $labels.job }} takes about {{ $value | humanizeDuration }}."
          runbook: docs/runbook.md#slow-writes

      - alert: RaftkvSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*raftkv.*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of the syncs of {{ $labels.instance }} take over 500 ms."
          runbook: docs/runbook.md#slow-disk

      - alert: RaftkvStalledDisk
        expr: raftkv_disk_stalled{job=~".*raftkv.*"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has stalled."
          runbook: docs/runbook.md#slow-disk

      # Periodic compaction runs at least hourly, so the peak of 70 minutes does not follow its sawtooth. A forecast of
      # four hours needs an hour of evidence, but one of 45 minutes cannot wait. A sudden jump leaves the short window
      # before the alert fires.
      - alert: RaftkvQuotaFilling
        expr: |
          predict_linear(max_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*raftkv.*"}[70m])[7m:1m], 45 * 60)
          > (etcd_server_quota_backend_bytes{job=~".*raftkv.*"} > 0)
          or predict_linear(max_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*raftkv.*"}[70m])[7m:1m], 4 * 3600)
          > (etcd_server_quota_backend_bytes{job=~".*raftkv.*"} > 0)
          and predict_linear(max_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*raftkv.*"}[70m])[1h:1m], 4 * 3600)
          > (etcd_server_quota_backend_bytes{job=~".*raftkv.*"} > 0)
          and etcd_server_quota_backend_bytes{job=~".*raftkv.*"} offset 1h
        for: 7m
        labels: {severity: warning}
        annotations:
          summary: "At its current growth, {{ $labels.instance }} reaches its quota within four hours."
          runbook: docs/runbook.md#quota-and-disk-space

      - alert: RaftkvQuotaNearlyReached
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*raftkv.*"}
          / (etcd_server_quota_backend_bytes{job=~".*raftkv.*"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          runbook: docs/runbook.md#quota-and-disk-space

      - alert: RaftkvIndexNearlyFull
        expr: |
          raftkv_index_bytes{job=~".*raftkv.*"} / (raftkv_index_limit_bytes{job=~".*raftkv.*"} > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The index of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory."
          runbook: docs/runbook.md#quota-and-disk-space

      - alert: RaftkvNoSpace
        expr: |
          max by (job, server_id) (
            etcd_debugging_server_alarms{job=~".*raftkv.*", alarm_type="NOSPACE"}
            unless on (job, instance) etcd_server_has_leader{job=~".*raftkv.*"} == 0
          ) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses writes, because member {{ $labels.server_id }} has no space."
          runbook: docs/runbook.md#quota-and-disk-space

      - alert: RaftkvNoRoom
        expr: max by (job, instance) (raftkv_disk_missing_bytes{job=~".*raftkv.*"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} accepts no data, because its disk has no room. `raftctl doctor` says what to free."
          runbook: docs/runbook.md#quota-and-disk-space

      - alert: RaftkvCorrupt
        expr: |
          max by (job) (
            etcd_debugging_server_alarms{job=~".*raftkv.*", alarm_type="CORRUPT"}
            unless on (job, instance) etcd_server_has_leader{job=~".*raftkv.*"} == 0
          ) == 1
        labels: {severity: critical}
        annotations:
          summary: "The members of {{ $labels.job }} differ, and no majority agrees."
          runbook: docs/runbook.md#members-differ

      - alert: RaftkvStoreDiffered
        expr: raftkv_quarantined_directories{job=~".*raftkv.*", kind="differed"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has quarantined a store that differed from the majority."
          runbook: docs/runbook.md#members-differ

      - alert: RaftkvStranger
        expr: count without (member) (raftkv_strangers{job=~".*raftkv.*"}) or increase(raftkv_refused_strangers_total{job=~".*raftkv.*"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has met a member of another history or cluster, which may serve other data."
          runbook: docs/runbook.md#two-histories

      - alert: RaftkvSuperseded
        expr: raftkv_member_state{job=~".*raftkv.*", state="superseded"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The history of {{ $labels.instance }} is superseded, so it serves no keys or leases."
          runbook: docs/runbook.md#two-histories

      - alert: RaftkvStoreRepaired
        expr: increase(raftkv_store_repairs_total{job=~".*raftkv.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replaced its store within the last hour."
          runbook: docs/runbook.md#damaged-store

      - alert: RaftkvRepairStuck
        expr: sum without (state) (raftkv_member_state{job=~".*raftkv.*", state=~"repairing|rejoining"}) == 1 or raftkv_store_damaged{job=~".*raftkv.*"} == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has needed a repair for 15 minutes."
          runbook: docs/runbook.md#damaged-store

      - alert: RaftkvLogRecovering
        expr: raftkv_log_recovering{job=~".*raftkv.*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The log of {{ $labels.instance }} may lack entries that it has acknowledged."
          runbook: docs/runbook.md#recovering-log

      - alert: RaftkvBackupOld
        expr: |
          max by (job) (
            raftkv_backup_age_seconds{job=~".*raftkv.*"} > 60 + raftkv_backup_interval_seconds{job=~".*raftkv.*"}
            unless on (job, instance) etcd_server_has_leader{job=~".*raftkv.*"} == 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A change in {{ $labels.job }} has waited {{ $value | humanizeDuration }} to be archived."
          runbook: docs/runbook.md#backup-behind

      - alert: RaftkvBackupPartial
        expr: |
          count by (job) (raftkv_backup_age_seconds{job=~".*raftkv.*"})
          < count by (job) (etcd_server_id{job=~".*raftkv.*"})
          or count by (job) (raftkv_backup_stopped{job=~".*raftkv.*", timeline!=""} == 1)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had a backup, but some or all members lack --backup-url."
          runbook: docs/runbook.md#backup-behind

      - alert: RaftkvBackupProblem
        expr: |
          max by (job, kind) (
            raftkv_backup_problem{job=~".*raftkv.*"}
            unless on (job, instance) etcd_server_has_leader{job=~".*raftkv.*"} == 0
          ) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.job }} has the problem {{ $labels.kind }}."
          runbook: docs/runbook.md#backup-problem

      - alert: RaftkvBackupUnchecked
        expr: |
          max by (job, check) (
            raftkv_backup_unchecked_seconds{job=~".*raftkv.*"}
            > ignoring (check) group_left 600 + 2 * raftkv_backup_check_interval_seconds{job=~".*raftkv.*"}
            unless on (job, instance) etcd_server_has_leader{job=~".*raftkv.*"} == 0
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.job }} is overdue for the check '{{ $labels.check }}'."
          runbook: docs/runbook.md#backup-unchecked

      - alert: RaftkvClientsRefused
        expr: |
          rate(raftkv_refused_calls_total{job=~".*raftkv.*"}[5m]) > 0
          or rate(raftkv_refused_connections_total{job=~".*raftkv.*"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses clients, because it has reached a limit."
          runbook: docs/runbook.md#clients-refused

      - alert: RaftkvMemoryFragmented
        expr: raftkv_memory_fragmented{job=~".*raftkv.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses calls, because it holds much more memory than it counts. Restart the members one at a time."
          runbook: docs/runbook.md#fragmented-memory

      # Short-lived certificates are renewed late by design, so they count only in the last fifth of their lifetime.
      - alert: RaftkvCertificateExpiring
        expr: |
          raftkv_certificate_expiry_timestamp_seconds{job=~".*raftkv.*"} - time() < 30 * 86400
          and raftkv_certificate_expiry_timestamp_seconds{job=~".*raftkv.*"} - time() < 0.2 * (
            raftkv_certificate_expiry_timestamp_seconds{job=~".*raftkv.*"}
            - raftkv_certificate_start_timestamp_seconds{job=~".*raftkv.*"}
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} in --{{ $labels.flag }} of {{ $labels.instance }} expires soon, or has expired."
          runbook: docs/runbook.md#certificate-expiring
