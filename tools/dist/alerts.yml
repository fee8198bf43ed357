# Alert rules for Prometheus. Scrape each cluster, with all its shards, as one job whose name contains
# "raftcache".
groups:
  - name: raftcache
    rules:
      - alert: RaftcacheNodeDown
        expr: up{job=~".*raftcache.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} doesn't answer Prometheus."
          description: Read its log, and start it again. If the cluster requires authentication, Prometheus needs a login, or the node needs --monitoring open.
      - alert: RaftcacheUnavailable
        expr: max by (job) (up{job=~".*raftcache.*"}) == 0 or sum by (job) (raftcache_is_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} leads, so writes are refused."
          description: Start the nodes that are down, and check the peer ports.
      - alert: RaftcacheSlotsUnavailable
        expr: max by (job) (raftcache_slots_unavailable) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A shard of {{ $labels.job }} doesn't serve, so {{ $value }} of 16384 slots are refused."
          description: Run cachecli shards, and start the nodes of that shard or follow its warning.
      - alert: RaftcacheSeveralLeaders
        # Each shard has a leader. One that waits to be added doesn't count. A leader that knows of no
        # other shard has to be the only one, or its cluster was bootstrapped in the place of a shard.
        expr: >-
          count by (job) (raftcache_is_leader == 1 unless on (job, instance) raftcache_shard_unlisted == 1)
          > on (job) (
          group by (job) (raftcache_shards == 1 and on (job, instance) raftcache_is_leader == 1
          unless on (job, instance) raftcache_shard_unlisted == 1)
          or max by (job) (raftcache_shards))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.job }} form several clusters, which share no data."
          description: Run cachecli status with all addresses, and correct --join.
      - alert: RaftcacheCutOff
        expr: raftcache_has_leader == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no leader, and serves only stale reads."
          description: Check the network between it and the other members.
      - alert: RaftcacheNotServing
        expr: raftcache_serving == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} doesn't trust its data, or is a read replica that is too small."
          description: Follow its warning at /ui.
      - alert: RaftcacheFewerFailuresTolerated
        # Read replicas add no tolerance.
        expr: >-
          max by (job) (raftcache_tolerated_failures
          < floor((raftcache_members - raftcache_read_replicas - 1) / 2))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A voter of {{ $labels.job }} doesn't count towards the quorum, so only {{ $value }} more may fail."
          description: Repair the member that /ui names.
      - alert: RaftcacheWarnings
        expr: raftcache_warnings > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has warnings."
          description: Its /ui shows them with their remedies.
      - alert: RaftcacheImportAbandoned
        # A new leader warns only after 30 seconds of its own, which mustn't resolve the alert.
        expr: max by (job) (max_over_time(raftcache_active_warnings{code="import_abandoned"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "An import into {{ $labels.job }} has lost its tool, so keys may neither expire nor be evicted."
          description: Run cachecli import again, or end it with cachecli import --finish.
      - alert: RaftcacheMemberBehind
        expr: min_over_time(raftcache_raft_peer_lag[1m]) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} entries behind."
          description: Check that it runs, and its disk and network.
      - alert: RaftcacheMemoryNearlyFull
        expr: raftcache_memory_bytes / raftcache_memory_limit_bytes > 0.9 unless on (job) increase(raftcache_evicted_keys_total[1h]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The data of {{ $labels.instance }} is near its limit, and no keys are evicted."
          description: Raise --max-memory-bytes, delete keys, or let them be evicted.
      - alert: RaftcacheDiskNearlyFull
        expr: raftcache_disk_free_bytes < 0.15 * raftcache_disk_size_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B left."
          description: Free space, enlarge the disk, or lower --history-bytes.
      - alert: RaftcacheConnectionsNearlyFull
        expr: raftcache_connections / raftcache_connections_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse new clients."
          description: Raise --max-connections and the limit on open files.
      - alert: RaftcacheFrequentElections
        expr: sum by (job) (increase(raftcache_elections_total[1h])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} changes often."
          description: Look for a slow machine, disk or network.
      - alert: RaftcacheSlowDisk
        expr: histogram_quantile(0.99, rate(raftcache_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes wait for the disk of {{ $labels.instance }}."
          description: Give the node a faster disk, or one of its own.
      - alert: RaftcacheStalled
        expr: raftcache_longest_turn_seconds > 0.3 and delta(raftcache_longest_turn_seconds[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} answered nothing for {{ $value }} s."
          description: Look for large requests at /ui, and for a lack of CPU.
      - alert: RaftcacheRequestsRefused
        expr: rate(raftcache_refused_total{reason=~"disk_full|out_of_memory|busy|unknown"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.instance }} get errors: {{ $labels.reason }}."
          description: Follow the warnings at /ui.
      - alert: RaftcacheLogLinesDropped
        expr: increase(raftcache_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops lines of its log."
          description: Check the reader of the log, and its disk.
      - alert: RaftcacheBackupOld
        expr: time() - max by (job) (max_over_time(raftcache_last_backup_timestamp_seconds[7d]) > 0) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is more than a day old."
          description: Read the log of cached-backup.service, or of the chart's job.
      - alert: RaftcacheBackupMissing
        expr: max by (job) (max_over_time(raftcache_last_backup_timestamp_seconds[7d])) == 0
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "No backup of {{ $labels.job }} has ever succeeded."
          description: Enable cached-backup.timer or the chart's job, and read its log.
      - alert: RaftcacheNoLoginRequired
        expr: min by (job) (raftcache_login_required) == 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} serves clients without a password."
          description: Enable authentication with cachecli passwd.
      - alert: RaftcacheCertificateExpires
        # The node's warning allows for the lifetime, so a short-lived certificate doesn't always fire.
        expr: >-
          raftcache_certificate_days_left and on (job, instance)
          (raftcache_active_warnings{code="certificate_nearly_expired"} > 0 or raftcache_certificate_days_left < 0)
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} or of its CA expires in {{ $value }} days."
          description: Renew it.
      - alert: RaftcacheClockOff
        expr: abs(raftcache_clock_offset_seconds) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} s off."
          description: Set it by NTP.
