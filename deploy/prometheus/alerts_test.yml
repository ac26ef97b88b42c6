# Run with: promtool test rules deploy/prometheus/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: TallystickNodeDown
    interval: 30s
    input_series:
      - series: 'up{job="tallystick-node", instance="a"}'
        values: 1 1 0x10
      - series: 'up{job="tallystick-node", instance="b"}'
        values: 1x12
    alert_rule_test:
      - {alertname: TallystickNodeDown, eval_time: 2m}
      - alertname: TallystickNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: Node a does not respond.
              description: >-
                Read its log and its exit code, and start it again. After exit code 3, first do what
                the log says.
              runbook: docs/operations/monitoring.md#node-down
  - name: TallystickQuorumLost
    interval: 30s
    input_series:
      - series: 'up{job="tallystick-node", instance="a"}'
        values: 1x12
      - series: 'up{job="tallystick-node", instance="b"}'
        values: 1x4 0x8
      - series: 'tallystick_is_leader{job="tallystick-node", instance="a"}'
        values: 0x12
      - series: 'tallystick_is_leader{job="tallystick-node", instance="b"}'
        values: 1x4 stale
    alert_rule_test:
      - {alertname: TallystickQuorumLost, eval_time: 2m30s}
      - alertname: TallystickQuorumLost
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-node}
            exp_annotations:
              summary: The ledger has no leader and accepts no payments.
              description: >-
                Run `tallystick status`. Start the nodes that are down, and check the network
                between them. Delete no node's data.
              runbook: docs/operations/monitoring.md#quorum-lost
  - name: TallystickDiskNearlyFull
    interval: 30s
    input_series:
      - series: 'tallystick_disk_low{job="tallystick-node", instance="a"}'
        values: 0 1x15
      - series: 'tallystick_disk_low{job="tallystick-node", instance="b"}'
        values: 0x16
    alert_rule_test:
      - {alertname: TallystickDiskNearlyFull, eval_time: 5m}
      - alertname: TallystickDiskNearlyFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: The disk of node a is nearly full.
              description: >-
                Run `tallystick status`, which says why the node deletes no old log, and end that
                cause. Otherwise enlarge the disk. Never delete files in db/.
              runbook: docs/operations/monitoring.md#disk-nearly-full
  - name: TallystickDiskFull
    interval: 30s
    input_series:
      - series: 'tallystick_disk_full{job="tallystick-node", instance="a"}'
        values: 0 0 1x6
      - series: 'tallystick_disk_full{job="tallystick-node", instance="b"}'
        values: 0x8
    alert_rule_test:
      - {alertname: TallystickDiskFull, eval_time: 1m}
      - alertname: TallystickDiskFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-node, instance: a}
            exp_annotations:
              summary: Node a rejects writes because its disk is full.
              description: >-
                Run `tallystick status`, which says why the node deletes no old log, and end that
                cause. Otherwise enlarge the disk. Never delete files in db/.
              runbook: docs/operations/monitoring.md#disk-nearly-full
  - name: TallystickDiskFilling
    interval: 30s
    input_series:
      - series: 'tallystick_disk_filling{job="tallystick-node", instance="a"}'
        values: 0x10 1x20
      - series: 'tallystick_disk_filling{job="tallystick-node", instance="b"}'
        values: 0x20 1 1 0x8
    alert_rule_test:
      - {alertname: TallystickDiskFilling, eval_time: 6m}
      - alertname: TallystickDiskFilling
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: The disk of node a will be full within three days.
              description: >-
                Run `tallystick status`, which says why the node deletes no old log, and end that
                cause. Otherwise enlarge the disk. Never delete files in db/.
              runbook: docs/operations/monitoring.md#disk-nearly-full
  - name: TallystickMemoryNearlyFull
    interval: 30s
    input_series:
      - series: 'tallystick_memory_bytes{job="tallystick-node", instance="a"}'
        values: 40x10 50x10
      - series: 'tallystick_state_bytes{job="tallystick-node", instance="a"}'
        values: 35x20
      - series: 'tallystick_memory_limit_bytes{job="tallystick-node", instance="a"}'
        values: 100x20
    alert_rule_test:
      - {alertname: TallystickMemoryNearlyFull, eval_time: 5m}
      - alertname: TallystickMemoryNearlyFull
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: Node a will soon lack the memory to restart.
              description: >-
                Give it more memory before you restart it.
              runbook: docs/operations/monitoring.md#memory-nearly-full
  - name: TallystickQuotaNearlyFull
    interval: 30s
    input_series:
      - series: 'tallystick_quota_used_ratio{job="tallystick-node", instance="a", quota="recent_envelopes"}'
        values: 0.7 0.79 0.81
    alert_rule_test:
      - {alertname: TallystickQuotaNearlyFull, eval_time: 30s}
      - alertname: TallystickQuotaNearlyFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-node, quota: recent_envelopes}
            exp_annotations:
              summary: A principal has nearly used up the quota recent_envelopes.
              description: >-
                Run `tallystick status` with an AUDIT key, which names the principal. Have it send
                less, or raise the quota.
              runbook: docs/operations/monitoring.md#quota-nearly-full
  - name: TallystickQuotaFilling
    interval: 1m
    input_series:
      - series: 'tallystick_quota_used_ratio{job="tallystick-node", instance="a", quota="idempotency_keys"}'
        values: 0+0.0005x90
      - series: 'tallystick_quota_used_ratio{job="tallystick-node", instance="a", quota="daily_log_bytes"}'
        values: 0.5x90
    alert_rule_test:
      - {alertname: TallystickQuotaFilling, eval_time: 30m}
      - alertname: TallystickQuotaFilling
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, quota: idempotency_keys}
            exp_annotations:
              summary: A principal will reach the quota idempotency_keys within three days.
              description: >-
                Run `tallystick status` with an AUDIT key, which names the principal. Have it send
                less, or raise the quota.
              runbook: docs/operations/monitoring.md#quota-nearly-full
  - name: TallystickQuotaHigh
    interval: 30s
    input_series:
      - series: 'tallystick_quota_used_ratio{job="tallystick-node", instance="a", quota="open_holds"}'
        values: 0.45x15
      - series: 'tallystick_quota_used_ratio{job="tallystick-node", instance="a", quota="idempotency_keys"}'
        values: 0.45x15
    alert_rule_test:
      - {alertname: TallystickQuotaHigh, eval_time: 4m}
      - alertname: TallystickQuotaHigh
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, quota: open_holds}
            exp_annotations:
              summary: A principal has used much of the quota open_holds.
              description: >-
                Run `tallystick status` with an AUDIT key, which names the principal. Have it send
                less, or raise the quota.
              runbook: docs/operations/monitoring.md#quota-nearly-full
  - name: TallystickPoolExhausted
    interval: 30s
    input_series:
      - series: 'tallystick_pool_refusals_total{job="tallystick-node", instance="a", pool="watches"}'
        values: 0+1x30
    alert_rule_test:
      - {alertname: TallystickPoolExhausted, eval_time: 9m}
      - alertname: TallystickPoolExhausted
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a, pool: watches}
            exp_annotations:
              summary: Node a keeps refusing watches.
              description: >-
                Let each program share one client. All clients behind a proxy count as one host.
              runbook: docs/operations/monitoring.md#pool-exhausted
  - name: TallystickAlarm
    interval: 30s
    input_series:
      - series: 'tallystick_alarms_total{job="tallystick-node", instance="a", kind="wrong_clock"}'
        values: 0x3 1x4
      - series: 'tallystick_alarms_total{job="tallystick-node", instance="a", kind="alone"}'
        values: 0x8
    alert_rule_test:
      - {alertname: TallystickAlarm, eval_time: 1m}
      - alertname: TallystickAlarm
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a, kind: wrong_clock}
            exp_annotations:
              summary: Node a has raised the alarm wrong_clock.
              description: >-
                Read the node's log, and run `tallystick status`.
              runbook: docs/operations/monitoring.md#alarm-raised
  - name: TallystickFramesRejected
    interval: 30s
    input_series:
      - series: 'tallystick_refused_frames_total{job="tallystick-node", instance="a", reason="forged"}'
        values: 0x3 1x4
    alert_rule_test:
      - {alertname: TallystickFramesRejected, eval_time: 1m}
      - alertname: TallystickFramesRejected
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a, reason: forged}
            exp_annotations:
              summary: Node a has rejected a message from a peer (forged).
              description: >-
                Read the node's log, and run `tallystick status`.
              runbook: docs/operations/monitoring.md#alarm-raised
  - name: TallystickFollowerLagging
    interval: 30s
    input_series:
      - series: 'tallystick_follower_lag_entries{job="tallystick-node", instance="a", peer="2"}'
        values: 0 2000x15
      - series: 'tallystick_follower_lag_entries{job="tallystick-node", instance="a", peer="3"}'
        values: 10x16
    alert_rule_test:
      - {alertname: TallystickFollowerLagging, eval_time: 5m}
      - alertname: TallystickFollowerLagging
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, peer: "2"}
            exp_annotations:
              summary: Node 2 is more than 1,000 log entries behind.
              description: >-
                That is expected while it joins or recovers. Otherwise check that it runs, and check
                its disk, processor and network.
              runbook: docs/operations/monitoring.md#follower-lagging
  - name: TallystickCertificateExpiring
    interval: 30s
    input_series:
      - series: 'tallystick_certificate_seconds_left{job="tallystick-node", instance="a"}'
        values: 5184090-30x8
    alert_rule_test:
      - {alertname: TallystickCertificateExpiring, eval_time: 1m}
      - alertname: TallystickCertificateExpiring
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: The certificate of node a expires within 60 days.
              description: >-
                Run `tallystick status` for the date. Then renew the certificate with `tallystick
                node renew`.
              runbook: docs/operations/monitoring.md#certificate-expiring
  - name: TallystickCaExpiring
    interval: 30s
    input_series:
      - series: 'tallystick_ca_seconds_left{job="tallystick-node", instance="a"}'
        values: 5184090-30x8
    alert_rule_test:
      - {alertname: TallystickCaExpiring, eval_time: 1m}
      - alertname: TallystickCaExpiring
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: The CA of node a expires within 60 days.
              description: >-
                Add a new CA with `tallystick authority add`, and then renew each node's
                certificate.
              runbook: docs/operations/monitoring.md#certificate-expiring
  - name: TallystickNodeNotReady
    interval: 30s
    input_series:
      - series: 'tallystick_ready{job="tallystick-node", instance="a"}'
        values: 1 0x16
      - series: 'tallystick_ready{job="tallystick-node", instance="b"}'
        values: 1x17
    alert_rule_test:
      - {alertname: TallystickNodeNotReady, eval_time: 5m}
      - alertname: TallystickNodeNotReady
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: Node a is running, but does not take part in the ledger.
              description: >-
                Run `tallystick status`, which says why. That is expected while the node joins or
                recovers.
              runbook: docs/operations/monitoring.md#node-not-ready
  - name: TallystickLeaderUnstable
    interval: 30s
    input_series:
      - series: 'tallystick_elections_won_total{job="tallystick-node", instance="a"}'
        values: 0x10 0+1x5
      - series: 'tallystick_elections_won_total{job="tallystick-node", instance="b"}'
        values: 0 1x9 1+1x5
    alert_rule_test:
      - {alertname: TallystickLeaderUnstable, eval_time: 5m}
      - alertname: TallystickLeaderUnstable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node}
            exp_annotations:
              summary: The leader has changed more than five times in 15 minutes.
              description: >-
                Unless you are restarting nodes, check for packet loss, starved processors, slow
                disks and wrong clocks.
              runbook: docs/operations/monitoring.md#leader-unstable
  - name: TallystickOverloaded
    interval: 30s
    input_series:
      - series: 'tallystick_rejected_envelopes_total{job="tallystick-node", instance="a", code="OVERLOADED"}'
        values: 0+300x30
      - series: 'tallystick_rejected_envelopes_total{job="tallystick-node", instance="b", code="OVERLOADED"}'
        values: 0+1x30
      - series: 'tallystick_rejected_envelopes_total{job="tallystick-node", instance="b", code="NOT_LEADER"}'
        values: 0+300x30
    alert_rule_test:
      - {alertname: TallystickOverloaded, eval_time: 9m}
      - alertname: TallystickOverloaded
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a, code: OVERLOADED}
            exp_annotations:
              summary: Node a keeps rejecting envelopes as OVERLOADED.
              description: >-
                Run `tallystick status`. If no disk is full and no quota is used up, the ledger is
                at its capacity.
              runbook: docs/operations/monitoring.md#overloaded
  - name: TallystickBackupOld
    # The test's clock starts at 0, so earlier backups have negative times.
    interval: 30s
    input_series:
      - series: 'tallystick_last_backup_timestamp_seconds{job="tallystick-node", instance="a"}'
        values: -200000x90
      - series: 'tallystick_last_backup_timestamp_seconds{job="tallystick-node", instance="b"}'
        values: -93300x90
    alert_rule_test:
      - {alertname: TallystickBackupOld, eval_time: 34m}
      - alertname: TallystickBackupOld
        eval_time: 37m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node}
            exp_annotations:
              summary: No backup has been reported for 26 hours.
              description: >-
                Run `tallystick backup` by hand to see why it fails.
              runbook: docs/operations/monitoring.md#backup-old
  - name: TallystickArchiveWriterDown
    interval: 30s
    input_series:
      - series: 'tallystick_last_backup_timestamp_seconds{job="tallystick-node", instance="a"}'
        values: 0x40
      - series: 'tallystick_archive_rounds_total{job="tallystick-node", instance="a"}'
        values: 0+1x40
      - series: 'tallystick_last_backup_timestamp_seconds{job="tallystick-node-2", instance="b"}'
        values: 0x40
    alert_rule_test:
      - {alertname: TallystickArchiveWriterDown, eval_time: 14m}
      - alertname: TallystickArchiveWriterDown
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node}
            exp_annotations:
              summary: The archive has not been brought up to date for ten minutes.
              description: >-
                Read the output of `tallystick backup --follow`, and start it again. Nodes delete no
                log meanwhile, so payments stop when the disks are full.
              runbook: docs/operations/monitoring.md#archive-behind
  - name: TallystickArchiveBehind
    interval: 30s
    input_series:
      - series: 'tallystick_archive_signed_age_seconds{job="tallystick-node", instance="a"}'
        values: 172800+30x40
      - series: 'tallystick_archive_signed_age_seconds{job="tallystick-node", instance="b"}'
        values: 90000+30x40
    alert_rule_test:
      - {alertname: TallystickArchiveBehind, eval_time: 14m}
      - alertname: TallystickArchiveBehind
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: Node a has had no signed epoch for two days, so its disk is filling.
              description: >-
                Read the output of `tallystick backup --follow`, and check that a majority of the
                nodes has an [archive] section.
              runbook: docs/operations/monitoring.md#archive-behind
  - name: TallystickArchiveFailing
    interval: 30s
    input_series:
      - series: 'tallystick_archive_failures_total{job="tallystick-node", instance="a"}'
        values: 0+1x40
      - series: 'tallystick_archive_failures_total{job="tallystick-node", instance="b"}'
        values: 0 1x39
    alert_rule_test:
      - {alertname: TallystickArchiveFailing, eval_time: 14m}
      - alertname: TallystickArchiveFailing
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-node, instance: a}
            exp_annotations:
              summary: Node a keeps finding the archive unreachable or damaged.
              description: >-
                The node's log says what is wrong. Repair a damaged archive at once with `tallystick
                backup --repair`: it may be the only copy of old log.
              runbook: docs/operations/monitoring.md#archive-failing
  - name: TallystickGatewayDown
    interval: 30s
    input_series:
      - series: 'up{job="tallystick-gateway", instance="a"}'
        values: 1 0x10
      - series: 'up{job="tallystick-gateway", instance="b"}'
        values: 1x11
    alert_rule_test:
      - {alertname: TallystickGatewayDown, eval_time: 2m}
      - alertname: TallystickGatewayDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-gateway, instance: a}
            exp_annotations:
              summary: Gateway a does not respond.
              description: >-
                Read its log, and start it again with the same directory, so that it charges the
                calls in its journal.
              runbook: docs/operations/monitoring.md#gateway-down
  - name: TallystickGatewayLedgerUnreachable
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_ledger_away{job="tallystick-gateway", instance="a"}'
        values: 0 1x8
      - series: 'tallystick_gateway_ledger_away{job="tallystick-gateway", instance="b"}'
        values: 0x9
    alert_rule_test:
      - {alertname: TallystickGatewayLedgerUnreachable, eval_time: 1m}
      - alertname: TallystickGatewayLedgerUnreachable
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-gateway, instance: a}
            exp_annotations:
              summary: Gateway a cannot reach the ledger and rejects all calls.
              description: >-
                Run `tallystick status` with the gateway's profile, on its machine.
              runbook: docs/operations/monitoring.md#gateway-cannot-serve
  - name: TallystickGatewayJournalFull
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_journal_full{job="tallystick-gateway", instance="a"}'
        values: 0 1x8
      - series: 'tallystick_gateway_journal_full{job="tallystick-gateway", instance="b"}'
        values: 0x9
    alert_rule_test:
      - {alertname: TallystickGatewayJournalFull, eval_time: 1m}
      - alertname: TallystickGatewayJournalFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-gateway, instance: a}
            exp_annotations:
              summary: Gateway a cannot write its journal and rejects all calls.
              description: >-
                Free space on the disk of the gateway's directory.
              runbook: docs/operations/monitoring.md#gateway-cannot-serve
  - name: TallystickGatewayOverloaded
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_overloaded{job="tallystick-gateway", instance="a"}'
        values: 0 1x16
      - series: 'tallystick_gateway_overloaded{job="tallystick-gateway", instance="b"}'
        values: 0x17
    alert_rule_test:
      - {alertname: TallystickGatewayOverloaded, eval_time: 5m}
      - alertname: TallystickGatewayOverloaded
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, instance: a}
            exp_annotations:
              summary: Gateway a is overloaded and rejects new calls.
              description: >-
                Raise `max_calls` or `--workers`, or add a replica.
              runbook: docs/operations/monitoring.md#gateway-cannot-serve
  - name: TallystickGatewayErrors
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_answers_total{job="tallystick-gateway", instance="a", status="200"}'
        values: 0+90x20
      - series: 'tallystick_gateway_answers_total{job="tallystick-gateway", instance="a", status="502"}'
        values: 0+10x20
      - series: 'tallystick_gateway_answers_total{job="tallystick-gateway", instance="b", status="200"}'
        values: 0+50x20
      - series: 'tallystick_gateway_answers_total{job="tallystick-gateway", instance="b", status="402"}'
        values: 0+49x20
      - series: 'tallystick_gateway_answers_total{job="tallystick-gateway", instance="b", status="502"}'
        values: 0+1x20
    alert_rule_test:
      - {alertname: TallystickGatewayErrors, eval_time: 4m}
      - alertname: TallystickGatewayErrors
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, instance: a}
            exp_annotations:
              summary: More than 5% of the responses of gateway a are server errors.
              description: >-
                Run `tallystick gateway status`. The gateway's log names a failing model server.
              runbook: docs/operations/monitoring.md#gateway-errors
  - name: TallystickGatewayUncharged
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_uncharged{job="tallystick-gateway", instance="a"}'
        values: 0x3 1x4
      - series: 'tallystick_gateway_uncharged{job="tallystick-gateway", instance="b"}'
        values: 0x8
    alert_rule_test:
      - {alertname: TallystickGatewayUncharged, eval_time: 1m}
      - alertname: TallystickGatewayUncharged
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, instance: a}
            exp_annotations:
              summary: The ledger has refused to charge a call that gateway a served.
              description: >-
                Run `tallystick gateway uncharged`, which says why.
              runbook: docs/operations/monitoring.md#calls-not-charged
  - name: TallystickGatewayDatabaseUnreachable
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_database_away{job="tallystick-gateway", instance="a"}'
        values: 0 1x8
      - series: 'tallystick_gateway_database_away{job="tallystick-gateway", instance="b"}'
        values: 0x9
    alert_rule_test:
      - {alertname: TallystickGatewayDatabaseUnreachable, eval_time: 1m}
      - alertname: TallystickGatewayDatabaseUnreachable
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-gateway, instance: a}
            exp_annotations:
              summary: Gateway a cannot reach its database and rejects new calls.
              description: >-
                Check PostgreSQL, or the disk that has gateway.db. The gateway reconnects by itself.
              runbook: docs/operations/monitoring.md#gateway-cannot-serve
  - name: TallystickGatewayProviderFailing
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_attempts_total{job="tallystick-gateway", instance="a", provider="x", outcome="served"}'
        values: 0+7x30
      - series: 'tallystick_gateway_attempts_total{job="tallystick-gateway", instance="b", provider="x", outcome="failed"}'
        values: 0+3x30
      - series: 'tallystick_gateway_attempts_total{job="tallystick-gateway", instance="a", provider="y", outcome="refused"}'
        values: 0+9x30
      - series: 'tallystick_gateway_attempts_total{job="tallystick-gateway", instance="a", provider="y", outcome="failed"}'
        values: 0+1x30
    alert_rule_test:
      - {alertname: TallystickGatewayProviderFailing, eval_time: 9m}
      - alertname: TallystickGatewayProviderFailing
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, provider: x}
            exp_annotations:
              summary: More than 20% of the calls to the provider x fail.
              description: >-
                Calls fall back to other providers. Read the gateway's log for the cause, and tell
                the provider.
              runbook: docs/operations/monitoring.md#provider-failing
  - name: TallystickGatewayProviderUnhealthy
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_unhealthy{job="tallystick-gateway", instance="a", provider="x"}'
        values: 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0 1 1 1 0
      - series: 'tallystick_gateway_unhealthy{job="tallystick-gateway", instance="a", provider="y"}'
        values: 0x4 1 1 0x12
    alert_rule_test:
      - {alertname: TallystickGatewayProviderUnhealthy, eval_time: 4m}
      - alertname: TallystickGatewayProviderUnhealthy
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, provider: x}
            exp_annotations:
              summary: A server of the provider x is unhealthy most of the time.
              description: >-
                Calls fall back to other providers. Read the gateway's log for the cause, and tell
                the provider.
              runbook: docs/operations/monitoring.md#provider-failing
  - name: TallystickGatewayInflatedCounts
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_count_ratio{job="tallystick-gateway", instance="a", provider="x", model="m"}'
        values: 1 1.2x30
      - series: 'tallystick_gateway_count_ratio{job="tallystick-gateway", instance="a", provider="y", model="m"}'
        values: 1.05x31
    alert_rule_test:
      - {alertname: TallystickGatewayInflatedCounts, eval_time: 4m}
      - alertname: TallystickGatewayInflatedCounts
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, provider: x, model: m}
            exp_annotations:
              summary: The provider x reports more tokens for m than the hub counts.
              description: >-
                Check that the route has the tokenizer that the provider uses. If so, run
                `tallystick gateway pause-provider`.
              runbook: docs/operations/monitoring.md#inflated-counts
  - name: TallystickGatewayImpossibleCounts
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_lowered_counts_total{job="tallystick-gateway", instance="a", provider="x"}'
        values: 0 0 1x29
      - series: 'tallystick_gateway_lowered_counts_total{job="tallystick-gateway", instance="a", provider="y"}'
        values: 3x31
    alert_rule_test:
      - {alertname: TallystickGatewayImpossibleCounts, eval_time: 4m}
      - alertname: TallystickGatewayImpossibleCounts
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, provider: x}
            exp_annotations:
              summary: The provider x reports more tokens than its calls can have had.
              description: >-
                Check that the route has the tokenizer that the provider uses. If so, run
                `tallystick gateway pause-provider`.
              runbook: docs/operations/monitoring.md#inflated-counts
  - name: TallystickGatewayUnacceptedPrices
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_unaccepted_prices{job="tallystick-gateway", instance="a", provider="x"}'
        values: 0 1x30
      - series: 'tallystick_gateway_unaccepted_prices{job="tallystick-gateway", instance="a", provider="y"}'
        values: 0x31
    alert_rule_test:
      - {alertname: TallystickGatewayUnacceptedPrices, eval_time: 4m}
      - alertname: TallystickGatewayUnacceptedPrices
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, provider: x}
            exp_annotations:
              summary: The new prices of the provider x get no calls until the hub accepts them.
              description: >-
                Review them with `tallystick gateway accept-provider NAME --dry-run`, and accept
                them without `--dry-run`.
              runbook: docs/operations/monitoring.md#unaccepted-prices
  - name: TallystickGatewayArrears
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_arrears{job="tallystick-gateway", instance="a", provider="x"}'
        values: 0 500x30
      - series: 'tallystick_gateway_arrears{job="tallystick-gateway", instance="b", provider="x"}'
        values: 0x31
      - series: 'tallystick_gateway_arrears{job="tallystick-gateway", instance="a", provider="y"}'
        values: 0 500x4 0x25
    alert_rule_test:
      - {alertname: TallystickGatewayArrears, eval_time: 9m}
      - alertname: TallystickGatewayArrears
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, provider: x}
            exp_annotations:
              summary: A hub cannot collect the commission of the provider x.
              description: >-
                Run `tallystick gateway providers` for the amounts. Ask the provider to add funds,
                or to run `tallystick gateway renew`.
              runbook: docs/operations/monitoring.md#commission-in-arrears
  - name: TallystickGatewayProviderSuspended
    interval: 30s
    input_series:
      - series: 'tallystick_gateway_suspended{job="tallystick-gateway", instance="a", provider="x"}'
        values: 0 1x8
      - series: 'tallystick_gateway_suspended{job="tallystick-gateway", instance="b", provider="x"}'
        values: 0 1x8
      - series: 'tallystick_gateway_suspended{job="tallystick-gateway", instance="a", provider="y"}'
        values: 0x9
    alert_rule_test:
      - {alertname: TallystickGatewayProviderSuspended, eval_time: 1m}
      - alertname: TallystickGatewayProviderSuspended
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-gateway, provider: x}
            exp_annotations:
              summary: A hub has stopped routing to the provider x because of its arrears.
              description: >-
                Run `tallystick gateway providers` for the amounts. Ask the provider to add funds,
                or to run `tallystick gateway renew`.
              runbook: docs/operations/monitoring.md#commission-in-arrears
  - name: TallystickGatewayRenewalDue
    interval: 1m
    input_series:
      - series: 'tallystick_gateway_renewals_due{job="tallystick-gateway", instance="a", kind="mandate"}'
        values: 0x9 2x20
      - series: 'tallystick_gateway_renewals_due{job="tallystick-gateway", instance="a", kind="zone"}'
        values: 0x30
    alert_rule_test:
      - {alertname: TallystickGatewayRenewalDue, eval_time: 14m}
      - alertname: TallystickGatewayRenewalDue
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway, kind: mandate}
            exp_annotations:
              summary: Something that a gateway depends on (mandate) expires or runs out soon.
              description: >-
                Run `tallystick gateway status`, which names what is due and the command that renews
                it.
              runbook: docs/operations/monitoring.md#renewal-due
  - name: TallystickGatewayRenewalUrgent
    interval: 1m
    input_series:
      - series: 'tallystick_gateway_expiry_seconds_left{job="tallystick-gateway", instance="a", kind="commission"}'
        values: 300000x9 200000x20
      - series: 'tallystick_gateway_amount_left_ratio{job="tallystick-gateway", instance="a", kind="float"}'
        values: 0.2x9 0.04x20
      - series: 'tallystick_gateway_expiry_seconds_left{job="tallystick-gateway", instance="a", kind="mandate"}'
        values: 0x30
    alert_rule_test:
      - {alertname: TallystickGatewayRenewalUrgent, eval_time: 14m}
      - alertname: TallystickGatewayRenewalUrgent
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-gateway, kind: commission}
            exp_annotations:
              summary: A gateway is about to stop selling or crediting top-ups (commission).
              description: >-
                Run `tallystick gateway status`, which names what is due and the command that renews
                it.
              runbook: docs/operations/monitoring.md#renewal-due
          - exp_labels: {severity: critical, job: tallystick-gateway, kind: float}
            exp_annotations:
              summary: A gateway is about to stop selling or crediting top-ups (float).
              description: >-
                Run `tallystick gateway status`, which names what is due and the command that renews
                it.
              runbook: docs/operations/monitoring.md#renewal-due
  - name: TallystickGatewayCheckFailing
    interval: 1m
    input_series:
      - series: 'tallystick_gateway_checks_failing{job="tallystick-gateway", instance="a"}'
        values: 0x9 1x20
    alert_rule_test:
      - {alertname: TallystickGatewayCheckFailing, eval_time: 14m}
      - alertname: TallystickGatewayCheckFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway}
            exp_annotations:
              summary: A gateway cannot check its expiries or top-ups.
              description: >-
                Run `tallystick gateway status`, which gives the cause and the cure.
              runbook: docs/operations/monitoring.md#renewal-due
  - name: TallystickGatewayTopUpPending
    interval: 1m
    input_series:
      - series: 'tallystick_gateway_top_up_wait_seconds{job="tallystick-gateway", instance="a"}'
        values: 20x9 400x20
    alert_rule_test:
      - {alertname: TallystickGatewayTopUpPending, eval_time: 14m}
      - alertname: TallystickGatewayTopUpPending
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-gateway}
            exp_annotations:
              summary: A customer has paid, and is still waiting for the credit.
              description: >-
                Run `tallystick gateway status`, which gives the cause and the cure.
              runbook: docs/operations/monitoring.md#top-ups-stuck
  - name: TallystickGatewayTopUpFailed
    interval: 1m
    input_series:
      - series: 'tallystick_gateway_top_ups_failed{job="tallystick-gateway", instance="a"}'
        values: 0x9 1x20
    alert_rule_test:
      - {alertname: TallystickGatewayTopUpFailed, eval_time: 14m}
      - alertname: TallystickGatewayTopUpFailed
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway}
            exp_annotations:
              summary: A top-up has failed, or is held for review.
              description: >-
                Run `tallystick gateway status`, which gives the cause and the cure.
              runbook: docs/operations/monitoring.md#top-ups-stuck
  - name: TallystickGatewayProviderRemoved
    interval: 1m
    input_series:
      - series: 'tallystick_gateway_providers_removed{job="tallystick-gateway", instance="a"}'
        values: 0x9 1x20
    alert_rule_test:
      - {alertname: TallystickGatewayProviderRemoved, eval_time: 14m}
      - alertname: TallystickGatewayProviderRemoved
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway}
            exp_annotations:
              summary: A hub has removed a provider that overcharged or revoked its key.
              description: >-
                Run `tallystick gateway status`, which names the provider and the reason.
              runbook: docs/operations/monitoring.md#provider-removed
  - name: TallystickGatewayLedgerRestored
    interval: 1m
    input_series:
      - series: 'tallystick_gateway_restore_timestamp_seconds{job="tallystick-gateway", instance="a"}'
        values: 0x9 500x20
    alert_rule_test:
      - {alertname: TallystickGatewayLedgerRestored, eval_time: 14m}
      - alertname: TallystickGatewayLedgerRestored
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-gateway}
            exp_annotations:
              summary: The ledger was restored from a backup, so some calls may be unpaid.
              description: >-
                Run `tallystick gateway status`, which says how to find the lost calls.
              runbook: docs/operations/monitoring.md#ledger-restored
  - name: TallystickBridgeDown
    interval: 30s
    input_series:
      - series: 'up{job="tallystick-bridge", instance="a"}'
        values: 1 0x10
      - series: 'up{job="tallystick-bridge", instance="b"}'
        values: 1x11
    alert_rule_test:
      - {alertname: TallystickBridgeDown, eval_time: 2m}
      - alertname: TallystickBridgeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-bridge, instance: a}
            exp_annotations:
              summary: Relayer a does not respond.
              description: >-
                Start it again before its open holds expire, or it loses the money that it has
                already paid out.
              runbook: docs/operations/monitoring.md#relayer-down
  - name: TallystickBridgeRouteClosed
    interval: 30s
    input_series:
      - series: 'tallystick_bridge_open{job="tallystick-bridge", instance="a", route="r"}'
        values: 1 0x16
      - series: 'tallystick_bridge_open{job="tallystick-bridge", instance="b", route="r"}'
        values: 1x17
    alert_rule_test:
      - {alertname: TallystickBridgeRouteClosed, eval_time: 5m}
      - alertname: TallystickBridgeRouteClosed
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-bridge, instance: a, route: r}
            exp_annotations:
              summary: The route r of relayer a makes no offers.
              description: >-
                Run `tallystick bridge status` for the reason. Usually the relayer's account needs
                funds or a higher limit.
              runbook: docs/operations/monitoring.md#route-closed
  - name: TallystickBridgeFundsLow
    interval: 30s
    input_series:
      - series: 'tallystick_bridge_room{job="tallystick-bridge", instance="a", route="r"}'
        values: 3 2x36
      - series: 'tallystick_bridge_room{job="tallystick-bridge", instance="b", route="r"}'
        values: 3x37
    alert_rule_test:
      - {alertname: TallystickBridgeFundsLow, eval_time: 15m}
      - alertname: TallystickBridgeFundsLow
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-bridge, instance: a, route: r}
            exp_annotations:
              summary: The route r of relayer a can cover fewer than three payments of its maximum size.
              description: >-
                Run `tallystick bridge status` for the reason. Usually the relayer's account needs
                funds or a higher limit.
              runbook: docs/operations/monitoring.md#route-closed
  - name: TallystickBridgePaymentStuck
    interval: 30s
    input_series:
      - series: 'tallystick_bridge_oldest_seconds{job="tallystick-bridge", instance="a", route="r"}'
        values: 5 90x10
      - series: 'tallystick_bridge_oldest_seconds{job="tallystick-bridge", instance="b", route="r"}'
        values: 5x11
    alert_rule_test:
      - {alertname: TallystickBridgePaymentStuck, eval_time: 2m}
      - alertname: TallystickBridgePaymentStuck
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-bridge, instance: a, route: r}
            exp_annotations:
              summary: A payment on the route r of relayer a has been open for more than a minute.
              description: >-
                The relayer's log has the hold and the cause.
              runbook: docs/operations/monitoring.md#payment-stuck
  - name: TallystickBridgeAlarm
    interval: 30s
    input_series:
      - series: 'tallystick_bridge_alarms_total{job="tallystick-bridge", instance="a", kind="expired"}'
        values: 0x3 1x4
      - series: 'tallystick_bridge_alarms_total{job="tallystick-bridge", instance="b", kind="expired"}'
        values: 0x8
    alert_rule_test:
      - {alertname: TallystickBridgeAlarm, eval_time: 1m}
      - alertname: TallystickBridgeAlarm
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: tallystick-bridge, instance: a, kind: expired}
            exp_annotations:
              summary: Relayer a has raised the alarm expired, and may have lost money.
              description: >-
                The relayer's log has the hold and the cause.
              runbook: docs/operations/monitoring.md#relayer-alarm
