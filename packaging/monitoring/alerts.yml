# Alert rules for Prometheus. They expect the jobs "ironpage" and "ironpage-endpoints" of docs/operations/monitoring.md.
groups:
  - name: ironpage-endpoints
    rules:
      - alert: IronpageEndpointDown
        expr: ironpage_endpoint_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Endpoint {{ $labels.endpoint }} accepts no connections."
          action: >-
            `ironpage status` says what its start waits for, usually the pageserver or a quorum of safekeepers. Start those.

      - alert: IronpageEndpointCrashes
        expr: increase(ironpage_endpoint_restarts_total[30m]) > 2.5
        labels: {severity: warning}
        annotations:
          summary: "Postgres of endpoint {{ $labels.endpoint }} crashes again and again."
          action: "Read the endpoint's log, and the kernel's for the OOM killer. No acknowledged commit is lost by a crash."

      - alert: IronpageEndpointSilent
        expr: ironpage_endpoint_report_age_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The numbers of endpoint {{ $labels.endpoint }} are out of date, so other alerts may miss problems."
          action: "Look at its process \"ironpage janitor\", which also keeps the cache small. It may wait for a disk that hangs."

      - alert: IronpageNoQuorum
        expr: ironpage_endpoint_quorum_silence_seconds > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Endpoint {{ $labels.endpoint }} reaches no quorum of safekeepers, so its commits wait."
          action: >-
            Start the safekeepers that `ironpage status` shows as down. If they run, the endpoint's log says why it cannot
            connect.

      - alert: IronpageSafekeeperBehind
        expr: ironpage_endpoint_safekeeper_connected == 0 or ironpage_endpoint_safekeeper_lag_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Safekeeper {{ $labels.safekeeper }} is away from or behind endpoint {{ $labels.endpoint }}. One more failure may stop
            commits.
          action: "Start it, or check its disk and network. If its machine is lost, use `ironpage safekeeper replace`."

      - alert: IronpagePageserverUnreachable
        expr: ironpage_endpoint_pageserver_silence_seconds > 15
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Endpoint {{ $labels.endpoint }} does not reach the pageserver, so reads of uncached pages wait."
          action: "Start the pageserver. If it runs, the endpoint's log says why it cannot connect."

      - alert: IronpageIngestBehind
        expr: ironpage_endpoint_ingest_lag_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The pageserver is far behind endpoint {{ $labels.endpoint }}, so reads wait and its cache grows."
          action: >-
            `ironpage status` says whether ingest has stopped. Otherwise check the pageserver's CPU, disk and compaction backlog.

      - alert: IronpageReplicaBehind
        expr: ironpage_endpoint_replica_lag_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.endpoint }} answers from a state that is over a minute old."
          action: >-
            Its log says whether it gets WAL. Replay may also be paused, wait for a query, or lack CPU. A restart of the replica
            begins at the newest state.

      - alert: IronpageWritersThrottled
        expr: rate(ironpage_endpoint_throttled_seconds_total[5m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Writers of endpoint {{ $labels.endpoint }} are paused for: {{ $labels.reason }}."
          action: >-
            For quorum, check the safekeepers' disks. For ingest, the pageserver. For bucket, the store and free disk space. For
            cache, end long transactions or raise ironpage.cache_size.

      - alert: IronpageReadsFail
        expr: increase(ironpage_endpoint_read_errors_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Queries on endpoint {{ $labels.endpoint }} failed because a page could not be read."
          action: "Search its log for \"could not read block\", which has the pageserver's reason and the request id."

      - alert: IronpageCacheDamaged
        expr: increase(ironpage_endpoint_cache_damaged_pages_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Endpoint {{ $labels.endpoint }} found a damaged page in its local cache."
          action: "Check the disk and the memory of the endpoint's machine. A restart of the endpoint discards the cache."

      - alert: IronpageTokenExpires
        expr: ironpage_endpoint_token_expiry_timestamp_seconds - time() < 36 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The token of endpoint {{ $labels.endpoint }} is no longer renewed. Once it expires, the daemons refuse the endpoint.
          action: "Run `ironpage tokens renew`, and find out why the hourly renewal has stopped."

  - name: ironpage-daemons
    rules:
      - alert: IronpageDaemonDown
        expr: up{job="ironpage"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The daemon at {{ $labels.instance }} does not answer scrapes."
          action: "Start it; its log says why it ended. If it runs, check Prometheus's token and certificate authority."

      - alert: IronpageSupervisorDown
        expr: up{job="ironpage-endpoints"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The endpoint at {{ $labels.instance }} does not answer scrapes."
          action: >-
            `ironpage status` says whether it was stopped, was fenced or has failed. Start it, or remove it from the targets.

      - alert: IronpageTrouble
        expr: ironpage_troubles > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Something blocks work of the daemon at {{ $labels.instance }}."
          action: "`ironpage status` names the problem and the way out."

      - alert: IronpageTimelineStopped
        expr: ironpage_stopped_timelines > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A branch takes no more WAL at {{ $labels.instance }}."
          action: "`ironpage status` names the branch and the reason."

      - alert: IronpageDamagedData
        expr: increase(ironpage_pageserver_read_errors_total{code=~"corrupt|storage"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The pageserver at {{ $labels.instance }} could not read its own data."
          action: >-
            Its log names the file. Check the disk. If that is failing, give the pageserver an empty one: it recovers from the
            bucket.

      - alert: IronpageCompactionBehind
        expr: ironpage_pageserver_slowdown_ratio > 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Compaction at {{ $labels.instance }} does not keep up, and slows down ingest."
          action: "Give the pageserver a faster disk or more cores, or spread bulk loads over more time."

      - alert: IronpageCompactionFails
        expr: increase(ironpage_pageserver_compaction_failures_total[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Compaction at {{ $labels.instance }} fails again and again."
          action: "The pageserver's log says why. Check first that its disk has free space."

      - alert: IronpageDiskFillsUp
        expr: ironpage_disk_full_in_days < 3
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within three days."
          action: >-
            Enlarge it. A pageserver also gains space from deleted branches and less history; a safekeeper once the bucket has
            caught up.

      - alert: IronpageDiskAlmostFull
        expr: ironpage_disk_free_bytes / ironpage_disk_size_bytes < 0.05
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has less than 5% free, so writes may be slowed down or stopped."
          action: "Enlarge it, or remove other programs' files. Never delete files in the daemon's directory."

      - alert: IronpageBucketBehind
        expr: ironpage_bucket_lag_seconds > 900 or ironpage_bucket_problems > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The pageserver at {{ $labels.instance }} does not get recent commits into the bucket, so safekeepers cannot free WAL.
          action: "`ironpage status` has the store's last error. Check the store, its credentials and the network."

      - alert: IronpageBucketLosesObjects
        expr: increase(ironpage_bucket_lost_objects_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The bucket of {{ $labels.instance }} lost objects that it had acknowledged."
          action: "Keep the disks of all daemons. Find what deletes objects, such as a lifecycle rule, or move to another store."

      - alert: IronpageDataDamaged
        expr: ironpage_scrub_damaged_files > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The scrub of {{ $labels.instance }} has found damage ({{ $labels.area }}) that it cannot repair."
          action: "Delete nothing. `ironpage scrub --status` names the files and the tables, and says what to do."

      - alert: IronpageDataRepaired
        expr: increase(ironpage_scrub_repairs_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The scrub of {{ $labels.instance }} has repaired damage ({{ $labels.area }})."
          action: "Nothing is lost. Check that disk or store, and run `ironpage scrub` to find more."

      - alert: IronpageScrubOverdue
        expr: ironpage_scrub_age_seconds > 2 * (ironpage_scrub_period_seconds > 0) or ironpage_scrub_unchecked > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The scrub of {{ $labels.instance }} has not checked all data ({{ $labels.area }}) in time."
          action: "`ironpage scrub --status` shows what it waits for. If a pass is only slow, raise scrub_mib_per_second."

      - alert: IronpageCertificateExpires
        expr: ironpage_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }}, or its CA, expires within two weeks."
          action: "Run `ironpage certs renew`, and copy the result to the machine. No restart is needed."

      - alert: IronpageReloadFailed
        expr: ironpage_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The daemon at {{ $labels.instance }} cannot use its changed settings or credentials, and would not start with them.
          action: "Its log names the mistake. Correct it, test with `ironpage config check`, and reload the daemon."

      - alert: IronpageClientsDenied
        expr: rate(ironpage_denied_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The daemon at {{ $labels.instance }} keeps refusing clients for their TLS or their token."
          action: >-
            Its log has their addresses and the reason. Renew the credentials of your own clients, and block others with a
            firewall.

      - alert: IronpageClusterMapAway
        expr: ironpage_pageserver_map_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The pageserver at {{ $labels.instance }} cannot use the cluster map, so no tenant can be created or moved."
          action: "`ironpage status` says why. Start etcd. If it has lost its data, run `ironpage pageserver rebuild-map`."

      - alert: IronpageTenantStuck
        expr: ironpage_pageserver_stuck_tenants > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The pageserver at {{ $labels.instance }} cannot attach, hand over or download a tenant."
          action: "`ironpage pageserver list` names the tenant and the reason, which is usually the bucket or a disk."

      - alert: IronpageTakeoverSlow
        expr: ironpage_pageserver_replay_bytes > 128 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "If the pageserver at {{ $labels.instance }} died now, its successors would replay more WAL than the budget."
          action: "Its flushes or uploads do not keep up. Check its disk and the bucket, or move a busy tenant away."
