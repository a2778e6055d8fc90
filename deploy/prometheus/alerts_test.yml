# promtool test rules deploy/prometheus/alerts_test.yml
# Each check lists all alerts that fire, so it also shows that the others are silent.
rule_files: [../helm/raftkv/files/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a restart is quiet, then one of three is down, then two
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'up{job="raftkv", instance="b"}', values: 1 0 0 1 1 0x20}
      - {series: 'up{job="raftkv", instance="c"}', values: 1x9 0x20}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples: []
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RaftkvMemberDown", instance="b"}', value: 1}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvMemberDown", instance="b"}', value: 1}
          - {labels: '{alertname="RaftkvMajorityDown"}', value: 1}

  - name: a pod is replaced quickly, and then stays pending
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'up{job="raftkv", instance="b"}', values: 1x90}
      - {series: 'up{job="raftkv", instance="c"}', values: 1 stale _ 1x6 stale}
      - {series: 'etcd_network_known_peers{job="raftkv", instance="a", Remote="b"}', values: 1x90}
      - {series: 'etcd_network_known_peers{job="raftkv", instance="a", Remote="c"}', values: 1x90}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftkvMemberMissing"}', value: 1}

  - name: half of the members are no majority
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'up{job="raftkv", instance="b"}', values: 0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RaftkvMajorityDown"}', value: 1}

  - name: other jobs do not count
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: 0x9}
      - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftkvNotScraped"}', value: 1}

  - name: one member loses the leader, then all do
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'etcd_server_has_leader{job="raftkv", instance="a"}', values: 0x20}
      - {series: 'etcd_server_has_leader{job="raftkv", instance="b"}', values: 1x9 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftkvMemberWithoutLeader", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvNoLeader"}', value: 1}

  - name: a healthy cluster does not hide another one
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'etcd_server_has_leader{job="raftkv", instance="a"}', values: 1x9}
      - {series: 'etcd_server_has_leader{job="raftkv-2", instance="b"}', values: 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RaftkvNoLeader"}', value: 1}

  - name: two elections are quiet, one per minute is not
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'etcd_server_leader_changes_seen_total{job="raftkv", instance="a"}', values: 1x4 2x4 3x19 4+1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples: []
      - expr: *firing
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="RaftkvFrequentElections"}', value: 1}

  - name: one sync in 200 may be slow, but not one in 10
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="a", le="0.256"}', values: 0+199x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="a", le="0.512"}', values: 0+199x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="a", le="1.024"}', values: 0+200x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="a", le="+Inf"}', values: 0+200x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="b", le="0.256"}', values: 0+180x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="b", le="0.512"}', values: 0+180x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="b", le="1.024"}', values: 0+200x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raftkv", instance="b", le="+Inf"}', values: 0+200x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RaftkvSlowDisk", instance="b"}', value: 1}

  - name: a disk stalls briefly, then for good
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_disk_stalled{job="raftkv", instance="a"}', values: 0 1 0 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="RaftkvStalledDisk", instance="a"}', value: 1}

  - name: 6% of a method fail, but 4%, a burst, and one failure a minute are quiet
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'grpc_server_handled_total{job="raftkv-6", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}', values: 0+94x20}
      - {series: 'grpc_server_handled_total{job="raftkv-6", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="ResourceExhausted"}', values: 0+6x20}
      - {series: 'grpc_server_handled_total{job="raftkv-6", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: 0+10000x20}
      - {series: 'grpc_server_handled_total{job="raftkv-4", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}', values: 0+96x20}
      - {series: 'grpc_server_handled_total{job="raftkv-4", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0+4x20}
      - {series: 'grpc_server_handled_total{job="raftkv-burst", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0 0 500 1000x17}
      - {series: 'grpc_server_handled_total{job="raftkv-idle", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0+1x20}
    promql_expr_test:
      - expr: &ever count by (alertname, job) (last_over_time(ALERTS{alertstate="firing"}[1d]))
        eval_time: 5m
        exp_samples: []
      - expr: *ever
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-6"}', value: 1}

  - name: expected errors are quiet
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OutOfRange"}', values: 0+100x20}
      - {series: 'raftkv_future_revisions_total{job="raftkv", instance="a"}', values: 0+1x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="Unauthenticated"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.Auth", grpc_method="Authenticate", grpc_code="OK"}', values: 0+50x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.Lease", grpc_method="LeaseRevoke", grpc_code="NotFound"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.Lease", grpc_method="LeaseGrant", grpc_code="FailedPrecondition"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.Lease", grpc_method="LeaseKeepAlive", grpc_code="Unavailable"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="etcdserverpb.Watch", grpc_method="Watch", grpc_code="Unavailable"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="v3lockpb.Lock", grpc_method="Lock", grpc_code="DeadlineExceeded"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv", instance="a", grpc_service="v3electionpb.Election", grpc_method="Campaign", grpc_code="DeadlineExceeded"}', values: 0+100x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 20m
        exp_samples: []

  - name: stale tokens fail unless a login cures them, and so do future revisions
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'grpc_server_handled_total{job="raftkv-all", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="Unauthenticated"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv-one", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="Unauthenticated"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv-one", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: 0+1000x20}
      - {series: 'grpc_server_handled_total{job="raftkv-one", instance="a", grpc_service="etcdserverpb.Auth", grpc_method="Authenticate", grpc_code="OK"}', values: 0+10x20}
      - {series: 'grpc_server_handled_total{job="raftkv-in-vain", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="Unauthenticated"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv-in-vain", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: 0+0x20}
      - {series: 'grpc_server_handled_total{job="raftkv-in-vain", instance="a", grpc_service="etcdserverpb.Auth", grpc_method="Authenticate", grpc_code="OK"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv-future", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OutOfRange"}', values: 0+100x20}
      - {series: 'raftkv_future_revisions_total{job="raftkv-future", instance="a"}', values: 0+100x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-all"}', value: 1}
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-one"}', value: 1}
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-in-vain"}', value: 1}
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-future"}', value: 1}

  - name: drained calls fail only if all members drain
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'grpc_server_handled_total{job="raftkv-one", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0+100x20}
      - {series: 'raftkv_drained_calls_total{job="raftkv-one", instance="a"}', values: 0+100x20}
      - {series: 'raftkv_draining_clients{job="raftkv-one", instance="a"}', values: 1x20}
      - {series: 'raftkv_draining_clients{job="raftkv-one", instance="b"}', values: 0x20}
      - {series: 'grpc_server_handled_total{job="raftkv-all", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0+100x20}
      - {series: 'raftkv_drained_calls_total{job="raftkv-all", instance="a"}', values: 0+100x20}
      - {series: 'raftkv_draining_clients{job="raftkv-all", instance="a"}', values: 1x20}
      - {series: 'raftkv_draining_clients{job="raftkv-all", instance="b"}', values: 1x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-all"}', value: 1}

  - name: reads that time out fail, and drained calls hide no other failures
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'grpc_server_handled_total{job="raftkv-late", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="Canceled"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="raftkv-other", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0+3000x20}
      - {series: 'grpc_server_handled_total{job="raftkv-other", instance="b", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="ResourceExhausted"}', values: 0+100x20}
      - {series: 'raftkv_drained_calls_total{job="raftkv-other", instance="a"}', values: 0+3000x20}
      - {series: 'raftkv_draining_clients{job="raftkv-other", instance="b"}', values: 0x20}
      - {series: 'grpc_server_handled_total{job="raftkv-same", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="PermissionDenied"}', values: 0+1000x20}
      - {series: 'raftkv_drained_calls_total{job="raftkv-same", instance="a"}', values: 0+1x20}
      - {series: 'raftkv_draining_clients{job="raftkv-same", instance="b"}', values: 0x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-late"}', value: 1}
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-other"}', value: 1}
          - {labels: '{alertname="RaftkvCallsFailing", job="raftkv-same"}', value: 1}

  - name: most writes are slow, but some slow writes and slow reads are quiet
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-most", instance="a", type="Txn", le="0.064"}', values: 0+40x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-most", instance="a", type="Txn", le="0.128"}', values: 0+40x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-most", instance="a", type="Txn", le="0.256"}', values: 0+100x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-most", instance="a", type="Txn", le="+Inf"}', values: 0+100x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-some", instance="a", type="Txn", le="0.064"}', values: 0+60x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-some", instance="a", type="Txn", le="0.128"}', values: 0+60x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-some", instance="a", type="Txn", le="0.256"}', values: 0+100x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-some", instance="a", type="Txn", le="+Inf"}', values: 0+100x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-reads", instance="a", type="Range", le="0.064"}', values: 0x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-reads", instance="a", type="Range", le="0.128"}', values: 0x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-reads", instance="a", type="Range", le="0.256"}', values: 0+100x20}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="raftkv-reads", instance="a", type="Range", le="+Inf"}', values: 0+100x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 5m
        exp_samples: []
      - expr: *ever
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RaftkvSlowWrites", job="raftkv-most"}', value: 1}

  - name: after a calm hour, the quota fills in 30 minutes or in four hours
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x180}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv-30m", instance="a"}', values: 0x59 0+80x22}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv-30m", instance="a"}', values: 2400x180}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv-4h", instance="a"}', values: 0x59 0+10x70}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv-4h", instance="a"}', values: 2400x180}
    promql_expr_test:
      - expr: *ever
        eval_time: 72m
        exp_samples:
          - {labels: '{alertname="RaftkvQuotaFilling", job="raftkv-30m"}', value: 1}
      - expr: *ever
        eval_time: 120m
        exp_samples:
          - {labels: '{alertname="RaftkvQuotaFilling", job="raftkv-30m"}', value: 1}
          - {labels: '{alertname="RaftkvQuotaFilling", job="raftkv-4h"}', value: 1}

  - name: hourly compaction with varying peaks, an import, a new cluster, slow growth and no quota are quiet
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x180}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv-hourly", instance="a"}', values: 700+12x59 700+14x59 800+11x59}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv-hourly", instance="a"}', values: 2400x180}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv-import", instance="a"}', values: 100x59 1500+1x120}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv-import", instance="a"}', values: 2400x180}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv-new", instance="a"}', values: 0+12x10 120x170}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv-new", instance="a"}', values: 2400x180}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv-slow", instance="a"}', values: 0+3x180}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv-slow", instance="a"}', values: 2400x180}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv-unlimited", instance="a"}', values: 0+80x180}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv-unlimited", instance="a"}', values: '-1+0x180'}
    promql_expr_test:
      - expr: *ever
        eval_time: 180m
        exp_samples: []

  - name: 79% of the quota, 81%, and no quota
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv", instance="a"}', values: 79x20}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv", instance="a"}', values: 100x20}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv", instance="b"}', values: 81x20}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv", instance="b"}', values: 100x20}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="raftkv", instance="c"}', values: 81x20}
      - {series: 'etcd_server_quota_backend_bytes{job="raftkv", instance="c"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RaftkvQuotaNearlyReached", instance="b"}', value: 1}

  - name: an index alerts near its limit, if it has one
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_index_bytes{job="raftkv", instance="a"}', values: 79x20}
      - {series: 'raftkv_index_limit_bytes{job="raftkv", instance="a"}', values: 100x20}
      - {series: 'raftkv_index_bytes{job="raftkv", instance="b"}', values: 81x20}
      - {series: 'raftkv_index_limit_bytes{job="raftkv", instance="b"}', values: 100x20}
      - {series: 'raftkv_index_bytes{job="raftkv", instance="c"}', values: 81x20}
      - {series: 'raftkv_index_limit_bytes{job="raftkv", instance="c"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RaftkvIndexNearlyFull", instance="b"}', value: 1}

  - name: a lack of room alerts if it lasts
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_disk_missing_bytes{job="raftkv", instance="a", purpose="snapshot"}', values: 0 5000x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="RaftkvNoRoom", instance="a"}', value: 1}

  - name: an alarm alerts once, although every member reports it
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'etcd_debugging_server_alarms{job="raftkv", instance="a", server_id="1", alarm_type="NOSPACE"}', values: 1 1 stale}
      - {series: 'etcd_debugging_server_alarms{job="raftkv", instance="b", server_id="1", alarm_type="NOSPACE"}', values: 1 1 stale}
      - {series: 'etcd_debugging_server_alarms{job="raftkv", instance="a", server_id="0", alarm_type="CORRUPT"}', values: _x3 1x2}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RaftkvNoSpace"}', value: 1}
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="RaftkvCorrupt"}', value: 1}

  - name: a member without a leader may report alarms and a backlog that have ended
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x9}
      - {series: 'etcd_server_has_leader{job="raftkv", instance="a"}', values: 0x9}
      - {series: 'etcd_debugging_server_alarms{job="raftkv", instance="a", server_id="1", alarm_type="NOSPACE"}', values: 1x9}
      - {series: 'etcd_debugging_server_alarms{job="raftkv", instance="a", server_id="1", alarm_type="CORRUPT"}', values: 1x9}
      - {series: 'raftkv_backup_age_seconds{job="raftkv", instance="a"}', values: 70+60x9}
      - {series: 'raftkv_backup_interval_seconds{job="raftkv", instance="a"}', values: 0.5x9}
      - {series: 'raftkv_backup_problem{job="raftkv", instance="a", kind="upload"}', values: 1x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RaftkvNoLeader"}', value: 1}

  - name: only a store that differed alerts until it is removed
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_quarantined_directories{job="raftkv", instance="a", kind="damaged"}', values: 1x9}
      - {series: 'raftkv_quarantined_directories{job="raftkv", instance="a", kind="differed"}', values: 0 1 0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RaftkvStoreDiffered", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 2m
        exp_samples: []

  - name: one member is refused by a stranger and is superseded, and another refuses one between two scrapes
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_strangers{job="raftkv", instance="a", member="1"}', values: _ _ 1 1 stale}
      - {series: 'raftkv_strangers{job="raftkv", instance="a", member="2"}', values: _ _ 1 1 stale}
      - {series: 'raftkv_member_state{job="raftkv", instance="a", state="superseded"}', values: 0 0 1x20}
      - {series: 'raftkv_refused_strangers_total{job="raftkv", instance="b"}', values: 0 0 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RaftkvStranger", instance="a"}', value: 1}
          - {labels: '{alertname="RaftkvStranger", instance="b"}', value: 1}
          - {labels: '{alertname="RaftkvSuperseded", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RaftkvSuperseded", instance="a"}', value: 1}

  - name: a repair is reported for an hour
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_member_state{job="raftkv", instance="a", state="repairing"}', values: 0 1 1 0x80}
      - {series: 'raftkv_store_repairs_total{job="raftkv", instance="a"}', values: 0 0 0 1x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RaftkvStoreRepaired", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 70m
        exp_samples: []

  - name: a repair does not end, or cannot begin
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_member_state{job="raftkv", instance="a", state="repairing"}', values: 1x20}
      - {series: 'raftkv_member_state{job="raftkv", instance="b", state="repairing"}', values: 0x20}
      - {series: 'raftkv_store_damaged{job="raftkv", instance="b"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftkvRepairStuck", instance="a"}', value: 1}
          - {labels: '{alertname="RaftkvRepairStuck", instance="b"}', value: 1}

  - name: a log does not recover
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_log_recovering{job="raftkv", instance="a"}', values: 1x9}
      - {series: 'raftkv_log_recovering{job="raftkv", instance="b"}', values: 1 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftkvLogRecovering", instance="a"}', value: 1}

  - name: the archive stops working
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_backup_age_seconds{job="raftkv", instance="a"}', values: 3x9 70+60x10}
      - {series: 'raftkv_backup_interval_seconds{job="raftkv", instance="a"}', values: 0.5x20}
      - {series: 'etcd_server_id{job="raftkv", instance="a"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupOld"}', value: 1}

  - name: only one member of a cluster has an archive, and another cluster has none
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_backup_age_seconds{job="raftkv", instance="a"}', values: 0x20}
      - {series: 'etcd_server_id{job="raftkv", instance="a"}', values: 1x20}
      - {series: 'etcd_server_id{job="raftkv", instance="b"}', values: 1x20}
      - {series: 'etcd_server_id{job="raftkv-2", instance="c"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupPartial"}', value: 1}

  - name: changes may wait for a long --backup-interval
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_backup_age_seconds{job="raftkv", instance="a"}', values: 0+60x30}
      - {series: 'raftkv_backup_interval_seconds{job="raftkv", instance="a"}', values: 600x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 16m
        exp_samples: []
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupOld"}', value: 1}

  - name: a cluster loses --backup-url, and a restored copy has never had it
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_backup_stopped{job="raftkv", instance="a", timeline="1"}', values: 0x4 1x20}
      - {series: 'raftkv_backup_stopped{job="raftkv-2", instance="b"}', values: 1x25}
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupPartial"}', value: 1}

  - name: a brief problem of the backup is quiet, one that outlasts its leader is not
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_backup_problem{job="raftkv", instance="a", kind="upload"}', values: 0 1 1 0x9}
      - {series: 'raftkv_backup_problem{job="raftkv", instance="a", kind="deletion"}', values: 0 0 1 0x9}
      - {series: 'raftkv_backup_problem{job="raftkv", instance="b", kind="deletion"}', values: 0 0 0 1x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupProblem"}', value: 1}

  - name: checksums are checked, but nobody verifies
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_backup_check_interval_seconds{job="raftkv", instance="a"}', values: 300x40}
      - {series: 'raftkv_backup_unchecked_seconds{job="raftkv", instance="a", check="intact"}', values: 300x40}
      - {series: 'raftkv_backup_unchecked_seconds{job="raftkv", instance="a", check="verified"}', values: 0+60x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples: []
      - expr: *firing
        eval_time: 36m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupUnchecked"}', value: 1}

  - name: one burst of refusals is quiet, lasting ones are not
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_refused_calls_total{job="raftkv", instance="a"}', values: 0 50x20}
      - {series: 'raftkv_refused_calls_total{job="raftkv", instance="b"}', values: 0+1x20}
      - {series: 'raftkv_refused_connections_total{job="raftkv", instance="c"}', values: 0+1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RaftkvClientsRefused", instance="b"}', value: 1}
          - {labels: '{alertname="RaftkvClientsRefused", instance="c"}', value: 1}

  - name: memory that returns after a burst is quiet, and fragmented memory is reported until a restart
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_memory_fragmented{job="raftkv", instance="a"}', values: 0 1 1 1 0x20}
      - {series: 'raftkv_memory_fragmented{job="raftkv", instance="b"}', values: 0 1x10 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: []
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RaftkvMemoryFragmented", instance="b"}', value: 1}
      - expr: *firing
        eval_time: 14m
        exp_samples: []

  - name: a certificate is reported 30 days ahead, and a short-lived one later
    interval: 1m
    input_series:
      - {series: 'up{job="raftkv", instance="a"}', values: 1x90}
      - {series: 'raftkv_certificate_start_timestamp_seconds{job="raftkv", instance="31-days"}', values: '-28857600+0x20'}
      - {series: 'raftkv_certificate_expiry_timestamp_seconds{job="raftkv", instance="31-days"}', values: '2678400+0x20'}
      - {series: 'raftkv_certificate_start_timestamp_seconds{job="raftkv", instance="29-days"}', values: '-29030400+0x20'}
      - {series: 'raftkv_certificate_expiry_timestamp_seconds{job="raftkv", instance="29-days"}', values: '2505600+0x20'}
      - {series: 'raftkv_certificate_start_timestamp_seconds{job="raftkv", instance="short-lived"}', values: '-172800+0x20'}
      - {series: 'raftkv_certificate_expiry_timestamp_seconds{job="raftkv", instance="short-lived"}', values: '86400+0x20'}
      - {series: 'raftkv_certificate_start_timestamp_seconds{job="raftkv", instance="expired"}', values: '-172800+0x20'}
      - {series: 'raftkv_certificate_expiry_timestamp_seconds{job="raftkv", instance="expired"}', values: '-86400+0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RaftkvCertificateExpiring", instance="29-days"}', value: 1}
          - {labels: '{alertname="RaftkvCertificateExpiring", instance="expired"}', value: 1}
