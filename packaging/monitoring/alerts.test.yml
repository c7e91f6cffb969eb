# promtool test rules alerts.test.yml
#
# In each test, the instance "bad" must raise the alert, but not at once, and the instance "good" must not.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: IronpageEndpointDown
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_up{instance="bad"}', values: 0x90}
      - {series: 'ironpage_endpoint_up{instance="good"}', values: 1x90}
    promql_expr_test:
      - expr: &IronpageEndpointDown 'count by (instance) (ALERTS{alertname="IronpageEndpointDown", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageEndpointDown, eval_time: 3m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageEndpointCrashes
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_restarts_total{instance="bad"}', values: 0 0 1 2 3 4x90}
      - {series: 'ironpage_endpoint_restarts_total{instance="good"}', values: 0 0 1x90}
    promql_expr_test:
      - expr: &IronpageEndpointCrashes 'count by (instance) (ALERTS{alertname="IronpageEndpointCrashes", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageEndpointCrashes, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageEndpointSilent
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_report_age_seconds{instance="bad"}', values: 90x90}
      - {series: 'ironpage_endpoint_report_age_seconds{instance="good"}', values: 1x90}
    promql_expr_test:
      - expr: &IronpageEndpointSilent 'count by (instance) (ALERTS{alertname="IronpageEndpointSilent", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageEndpointSilent, eval_time: 3m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageNoQuorum
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_quorum_silence_seconds{instance="bad"}', values: 30x90}
      - {series: 'ironpage_endpoint_quorum_silence_seconds{instance="good"}', values: 1x90}
    promql_expr_test:
      - expr: &IronpageNoQuorum 'count by (instance) (ALERTS{alertname="IronpageNoQuorum", alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - {expr: *IronpageNoQuorum, eval_time: 2m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageSafekeeperBehind
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_safekeeper_connected{instance="bad", safekeeper="s:1"}', values: 0x90}
      - {series: 'ironpage_endpoint_safekeeper_connected{instance="good", safekeeper="s:1"}', values: 1x90}
      - {series: 'ironpage_endpoint_safekeeper_lag_seconds{instance="bad", safekeeper="s:1"}', values: 0x90}
      - {series: 'ironpage_endpoint_safekeeper_lag_seconds{instance="good", safekeeper="s:1"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpageSafekeeperBehind 'count by (instance) (ALERTS{alertname="IronpageSafekeeperBehind", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageSafekeeperBehind, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageSafekeeperBehind
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_safekeeper_connected{instance="bad"}', values: 1x90}
      - {series: 'ironpage_endpoint_safekeeper_connected{instance="good"}', values: 1x90}
      - {series: 'ironpage_endpoint_safekeeper_lag_seconds{instance="bad"}', values: 90x90}
      - {series: 'ironpage_endpoint_safekeeper_lag_seconds{instance="good"}', values: 1x90}
    promql_expr_test:
      - expr: &IronpageSafekeeperBehind 'count by (instance) (ALERTS{alertname="IronpageSafekeeperBehind", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageSafekeeperBehind, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpagePageserverUnreachable
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_pageserver_silence_seconds{instance="bad"}', values: 30x90}
      - {series: 'ironpage_endpoint_pageserver_silence_seconds{instance="good"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpagePageserverUnreachable 'count by (instance) (ALERTS{alertname="IronpagePageserverUnreachable", alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - {expr: *IronpagePageserverUnreachable, eval_time: 2m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageIngestBehind
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_ingest_lag_seconds{instance="bad"}', values: 60x90}
      - {series: 'ironpage_endpoint_ingest_lag_seconds{instance="good"}', values: 3x90}
    promql_expr_test:
      - expr: &IronpageIngestBehind 'count by (instance) (ALERTS{alertname="IronpageIngestBehind", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageIngestBehind, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageReplicaBehind
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_replica_lag_seconds{instance="bad"}', values: 90+60x90}
      - {series: 'ironpage_endpoint_replica_lag_seconds{instance="good"}', values: 30x90}
    promql_expr_test:
      - expr: &IronpageReplicaBehind 'count by (instance) (ALERTS{alertname="IronpageReplicaBehind", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageReplicaBehind, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageWritersThrottled
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_throttled_seconds_total{instance="bad", reason="ingest"}', values: 0+60x90}
      - {series: 'ironpage_endpoint_throttled_seconds_total{instance="good", reason="ingest"}', values: 0+1x90}
    promql_expr_test:
      - expr: &IronpageWritersThrottled 'count by (instance) (ALERTS{alertname="IronpageWritersThrottled", alertstate="firing"})'
        eval_time: 14m
        exp_samples: []
      - {expr: *IronpageWritersThrottled, eval_time: 25m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageReadsFail
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_read_errors_total{instance="bad"}', values: 0 0 1x90}
      - {series: 'ironpage_endpoint_read_errors_total{instance="good"}', values: 5x90}
    promql_expr_test:
      - expr: &IronpageReadsFail 'count by (instance) (ALERTS{alertname="IronpageReadsFail", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageReadsFail, eval_time: 4m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageCacheDamaged
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_cache_damaged_pages_total{instance="bad"}', values: 0 0 1x90}
      - {series: 'ironpage_endpoint_cache_damaged_pages_total{instance="good"}', values: 5x90}
    promql_expr_test:
      - expr: &IronpageCacheDamaged 'count by (instance) (ALERTS{alertname="IronpageCacheDamaged", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageCacheDamaged, eval_time: 4m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageTokenExpires
    interval: 1m
    input_series:
      - {series: 'ironpage_endpoint_token_expiry_timestamp_seconds{instance="bad"}', values: 100000x90}
      - {series: 'ironpage_endpoint_token_expiry_timestamp_seconds{instance="good"}', values: 172800x90}
    promql_expr_test:
      - expr: &IronpageTokenExpires 'count by (instance) (ALERTS{alertname="IronpageTokenExpires", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageTokenExpires, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageDaemonDown
    interval: 1m
    input_series:
      - {series: 'up{instance="bad", job="ironpage"}', values: 0x90}
      - {series: 'up{instance="good", job="ironpage"}', values: 1x90}
    promql_expr_test:
      - expr: &IronpageDaemonDown 'count by (instance) (ALERTS{alertname="IronpageDaemonDown", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageDaemonDown, eval_time: 3m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageSupervisorDown
    interval: 1m
    input_series:
      - {series: 'up{instance="bad", job="ironpage-endpoints"}', values: 0x90}
      - {series: 'up{instance="good", job="ironpage-endpoints"}', values: 1x90}
    promql_expr_test:
      - expr: &IronpageSupervisorDown 'count by (instance) (ALERTS{alertname="IronpageSupervisorDown", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageSupervisorDown, eval_time: 3m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageTrouble
    interval: 1m
    input_series:
      - {series: 'ironpage_troubles{instance="bad"}', values: 1x90}
      - {series: 'ironpage_troubles{instance="good"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpageTrouble 'count by (instance) (ALERTS{alertname="IronpageTrouble", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageTrouble, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageTimelineStopped
    interval: 1m
    input_series:
      - {series: 'ironpage_stopped_timelines{instance="bad"}', values: 1x90}
      - {series: 'ironpage_stopped_timelines{instance="good"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpageTimelineStopped 'count by (instance) (ALERTS{alertname="IronpageTimelineStopped", alertstate="firing"})'
        eval_time: 0m
        exp_samples: []
      - {expr: *IronpageTimelineStopped, eval_time: 2m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageDamagedData
    interval: 1m
    input_series:
      - {series: 'ironpage_pageserver_read_errors_total{instance="bad", code="corrupt"}', values: 0 0 1x90}
      - {series: 'ironpage_pageserver_read_errors_total{instance="good", code="corrupt"}', values: 0x90}
      - {series: 'ironpage_pageserver_read_errors_total{instance="bad", code="unavailable"}', values: 0+9x90}
      - {series: 'ironpage_pageserver_read_errors_total{instance="good", code="unavailable"}', values: 0+9x90}
    promql_expr_test:
      - expr: &IronpageDamagedData 'count by (instance) (ALERTS{alertname="IronpageDamagedData", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageDamagedData, eval_time: 4m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageCompactionBehind
    interval: 1m
    input_series:
      - {series: 'ironpage_pageserver_slowdown_ratio{instance="bad"}', values: 0.8x90}
      - {series: 'ironpage_pageserver_slowdown_ratio{instance="good"}', values: 0.1x90}
    promql_expr_test:
      - expr: &IronpageCompactionBehind 'count by (instance) (ALERTS{alertname="IronpageCompactionBehind", alertstate="firing"})'
        eval_time: 29m
        exp_samples: []
      - {expr: *IronpageCompactionBehind, eval_time: 31m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageCompactionFails
    interval: 1m
    input_series:
      - {series: 'ironpage_pageserver_compaction_failures_total{instance="bad"}', values: 0+1x90}
      - {series: 'ironpage_pageserver_compaction_failures_total{instance="good"}', values: 0 0 1x90}
    promql_expr_test:
      - expr: &IronpageCompactionFails 'count by (instance) (ALERTS{alertname="IronpageCompactionFails", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageCompactionFails, eval_time: 8m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageDiskFillsUp
    interval: 1m
    input_series:
      - {series: 'ironpage_disk_full_in_days{instance="bad"}', values: 2x90}
      - {series: 'ironpage_disk_full_in_days{instance="good"}', values: 40x90}
    promql_expr_test:
      - expr: &IronpageDiskFillsUp 'count by (instance) (ALERTS{alertname="IronpageDiskFillsUp", alertstate="firing"})'
        eval_time: 29m
        exp_samples: []
      - {expr: *IronpageDiskFillsUp, eval_time: 31m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageDiskAlmostFull
    interval: 1m
    input_series:
      - {series: 'ironpage_disk_free_bytes{instance="bad"}', values: 4x90}
      - {series: 'ironpage_disk_free_bytes{instance="good"}', values: 20x90}
      - {series: 'ironpage_disk_size_bytes{instance="bad"}', values: 100x90}
      - {series: 'ironpage_disk_size_bytes{instance="good"}', values: 100x90}
    promql_expr_test:
      - expr: &IronpageDiskAlmostFull 'count by (instance) (ALERTS{alertname="IronpageDiskAlmostFull", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageDiskAlmostFull, eval_time: 3m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageBucketBehind
    interval: 1m
    input_series:
      - {series: 'ironpage_bucket_lag_seconds{instance="bad"}', values: 1000x90}
      - {series: 'ironpage_bucket_lag_seconds{instance="good"}', values: 60x90}
      - {series: 'ironpage_bucket_problems{instance="bad"}', values: 0x90}
      - {series: 'ironpage_bucket_problems{instance="good"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpageBucketBehind 'count by (instance) (ALERTS{alertname="IronpageBucketBehind", alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - {expr: *IronpageBucketBehind, eval_time: 11m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageBucketBehind
    interval: 1m
    input_series:
      - {series: 'ironpage_bucket_lag_seconds{instance="bad"}', values: 0x90}
      - {series: 'ironpage_bucket_lag_seconds{instance="good"}', values: 0x90}
      - {series: 'ironpage_bucket_problems{instance="bad"}', values: 1x90}
      - {series: 'ironpage_bucket_problems{instance="good"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpageBucketBehind 'count by (instance) (ALERTS{alertname="IronpageBucketBehind", alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - {expr: *IronpageBucketBehind, eval_time: 11m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageDataDamaged
    interval: 1m
    input_series:
      - {series: 'ironpage_scrub_damaged_files{instance="bad"}', values: 1x90}
      - {series: 'ironpage_scrub_damaged_files{instance="good"}', values: 1 1 0x90}
    promql_expr_test:
      - expr: &IronpageDataDamaged 'count by (instance) (ALERTS{alertname="IronpageDataDamaged", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageDataDamaged, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageDataRepaired
    interval: 1m
    input_series:
      - {series: 'ironpage_scrub_repairs_total{instance="bad"}', values: 0 0 1x90}
      - {series: 'ironpage_scrub_repairs_total{instance="good"}', values: 5x90}
    promql_expr_test:
      - expr: &IronpageDataRepaired 'count by (instance) (ALERTS{alertname="IronpageDataRepaired", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageDataRepaired, eval_time: 4m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageScrubOverdue
    interval: 1m
    input_series:
      - {series: 'ironpage_scrub_age_seconds{instance="bad"}', values: 300x90}
      - {series: 'ironpage_scrub_period_seconds{instance="bad"}', values: 100x90}
      - {series: 'ironpage_scrub_age_seconds{instance="good"}', values: 150x90}
      - {series: 'ironpage_scrub_period_seconds{instance="good"}', values: 100x90}
      - {series: 'ironpage_scrub_age_seconds{instance="off"}', values: 300x90}
      - {series: 'ironpage_scrub_period_seconds{instance="off"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpageScrubOverdue 'count by (instance) (ALERTS{alertname="IronpageScrubOverdue", alertstate="firing"})'
        eval_time: 59m
        exp_samples: []
      - {expr: *IronpageScrubOverdue, eval_time: 61m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageBucketLosesObjects
    interval: 1m
    input_series:
      - {series: 'ironpage_bucket_lost_objects_total{instance="bad"}', values: 0 0 1x90}
      - {series: 'ironpage_bucket_lost_objects_total{instance="good"}', values: 5x90}
    promql_expr_test:
      - expr: &IronpageBucketLosesObjects 'count by (instance) (ALERTS{alertname="IronpageBucketLosesObjects", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageBucketLosesObjects, eval_time: 4m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageCertificateExpires
    interval: 1m
    input_series:
      - {series: 'ironpage_certificate_expiry_timestamp_seconds{instance="bad"}', values: 1000000x90}
      - {series: 'ironpage_certificate_expiry_timestamp_seconds{instance="good"}', values: 2000000x90}
    promql_expr_test:
      - expr: &IronpageCertificateExpires 'count by (instance) (ALERTS{alertname="IronpageCertificateExpires", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageCertificateExpires, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageReloadFailed
    interval: 1m
    input_series:
      - {series: 'ironpage_reload_failed{instance="bad"}', values: 1x90}
      - {series: 'ironpage_reload_failed{instance="good"}', values: 0x90}
    promql_expr_test:
      - expr: &IronpageReloadFailed 'count by (instance) (ALERTS{alertname="IronpageReloadFailed", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - {expr: *IronpageReloadFailed, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageClientsDenied
    interval: 1m
    input_series:
      - {series: 'ironpage_denied_total{instance="bad"}', values: 0+60x90}
      - {series: 'ironpage_denied_total{instance="good"}', values: 0+1x90}
    promql_expr_test:
      - expr: &IronpageClientsDenied 'count by (instance) (ALERTS{alertname="IronpageClientsDenied", alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - {expr: *IronpageClientsDenied, eval_time: 20m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageClusterMapAway
    interval: 1m
    input_series:
      - {series: 'ironpage_pageserver_map_problems{instance="bad"}', values: 1x90}
      - {series: 'ironpage_pageserver_map_problems{instance="good"}', values: 1 1 0x90}
    promql_expr_test:
      - expr: &IronpageClusterMapAway 'count by (instance) (ALERTS{alertname="IronpageClusterMapAway", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageClusterMapAway, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageTenantStuck
    interval: 1m
    input_series:
      - {series: 'ironpage_pageserver_stuck_tenants{instance="bad"}', values: 2x90}
      - {series: 'ironpage_pageserver_stuck_tenants{instance="good"}', values: 1 1 0x90}
    promql_expr_test:
      - expr: &IronpageTenantStuck 'count by (instance) (ALERTS{alertname="IronpageTenantStuck", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageTenantStuck, eval_time: 6m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}

  - name: IronpageTakeoverSlow
    interval: 1m
    input_series:
      - {series: 'ironpage_pageserver_replay_bytes{instance="bad"}', values: 300000000x90}
      - {series: 'ironpage_pageserver_replay_bytes{instance="good"}', values: 100000000x90}
    promql_expr_test:
      - expr: &IronpageTakeoverSlow 'count by (instance) (ALERTS{alertname="IronpageTakeoverSlow", alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - {expr: *IronpageTakeoverSlow, eval_time: 11m, exp_samples: [{labels: '{instance="bad"}', value: 1}]}
