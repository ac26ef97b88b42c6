# Alert rules for Tallystick. Scrape all nodes of one ledger in one job, whose name starts with
# "tallystick-node". The jobs of gateways start with "tallystick-gateway", and those of relayers
# with "tallystick-bridge". Each runbook link is relative to the root of the repository.
groups:
  - name: tallystick-nodes
    rules:
      - alert: TallystickNodeDown
        expr: up{job=~"tallystick-node.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A node does not respond.
          runbook: docs/operations/monitoring.md#node-down
      - alert: TallystickQuorumLost
        expr: |
          count by (job) (up{job=~"tallystick-node.*"})
          unless on (job) tallystick_is_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The ledger has no leader and accepts no payments.
          runbook: docs/operations/monitoring.md#quorum-lost
      - alert: TallystickDiskNearlyFull
        expr: tallystick_disk_low == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node's disk is nearly full.
          runbook: docs/operations/monitoring.md#disk-nearly-full
      - alert: TallystickDiskFull
        expr: tallystick_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A node rejects writes because its disk is full.
          runbook: docs/operations/monitoring.md#disk-nearly-full
      - alert: TallystickDiskFilling
        expr: avg_over_time(tallystick_disk_filling[5m]) > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A node's disk will be full within three days.
          runbook: docs/operations/monitoring.md#disk-nearly-full
      - alert: TallystickMemoryNearlyFull
        expr: tallystick_memory_bytes + tallystick_state_bytes >= 0.8 * (tallystick_memory_limit_bytes > 0)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A node will soon lack the memory to restart.
          runbook: docs/operations/monitoring.md#memory-nearly-full
      - alert: TallystickQuotaNearlyFull
        expr: max by (job, quota) (tallystick_quota_used_ratio{quota!="open_holds"}) >= 0.8
        labels: {severity: critical}
        annotations:
          summary: A principal has nearly used up a quota.
          runbook: docs/operations/monitoring.md#quota-nearly-full
      - alert: TallystickQuotaFilling
        expr: |
          max by (job, quota) (
            predict_linear(tallystick_quota_used_ratio{quota=~"idempotency_keys|daily_log_bytes"}[1h], 3 * 86400)
          ) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A principal will reach a quota within three days.
          runbook: docs/operations/monitoring.md#quota-nearly-full
      - alert: TallystickQuotaHigh
        expr: |
          max by (job, quota) (
            tallystick_quota_used_ratio{quota="idempotency_keys"} >= 0.5
            or tallystick_quota_used_ratio{quota="open_holds"} >= 0.4
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A principal has many idempotency keys or open holds.
          runbook: docs/operations/monitoring.md#quota-nearly-full
      - alert: TallystickPoolExhausted
        expr: increase(tallystick_pool_refusals_total{pool=~"connections|watches|health_watches"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node keeps refusing connections or watches.
          runbook: docs/operations/monitoring.md#pool-exhausted
      - alert: TallystickAlarm
        expr: increase(tallystick_alarms_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A node has raised an alarm.
          runbook: docs/operations/monitoring.md#alarm-raised
      - alert: TallystickFramesRejected
        expr: increase(tallystick_refused_frames_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A node has rejected a message from a peer.
          runbook: docs/operations/monitoring.md#alarm-raised
      - alert: TallystickFollowerLagging
        expr: max by (job, peer) (tallystick_follower_lag_entries) > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A follower is more than 1,000 log entries behind.
          runbook: docs/operations/monitoring.md#follower-lagging
      - alert: TallystickCertificateExpiring
        expr: tallystick_certificate_seconds_left < 60 * 86400
        labels: {severity: warning}
        annotations:
          summary: A node's certificate expires within 60 days.
          runbook: docs/operations/monitoring.md#certificate-expiring
      - alert: TallystickCaExpiring
        expr: tallystick_ca_seconds_left < 60 * 86400
        labels: {severity: warning}
        annotations:
          summary: The CA of a node's certificate expires within 60 days.
          runbook: docs/operations/monitoring.md#certificate-expiring
      - alert: TallystickNodeNotReady
        expr: tallystick_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node is running, but does not take part in the ledger.
          runbook: docs/operations/monitoring.md#node-not-ready
      - alert: TallystickLeaderUnstable
        expr: sum by (job) (increase(tallystick_elections_won_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The leader has changed more than five times in 15 minutes.
          runbook: docs/operations/monitoring.md#leader-unstable
      - alert: TallystickOverloaded
        expr: rate(tallystick_rejected_envelopes_total{code="OVERLOADED"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node keeps rejecting envelopes as OVERLOADED.
          runbook: docs/operations/monitoring.md#overloaded
  - name: tallystick-backups
    rules:
      - alert: TallystickBackupOld
        expr: time() - max by (job) (tallystick_last_backup_timestamp_seconds) > 26 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: No backup has been reported for 26 hours.
          runbook: docs/operations/monitoring.md#backup-old
      - alert: TallystickArchiveWriterDown
        expr: >-
          time() - max by (job) (tallystick_last_backup_timestamp_seconds) > 600
          and on (job) tallystick_archive_rounds_total
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The archive has not been brought up to date for ten minutes.
          runbook: docs/operations/monitoring.md#archive-behind
      - alert: TallystickArchiveBehind
        expr: tallystick_archive_signed_age_seconds > 2 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No epoch has been signed for two days, so the nodes' disks are filling.
          runbook: docs/operations/monitoring.md#archive-behind
      - alert: TallystickArchiveFailing
        expr: increase(tallystick_archive_failures_total[5m]) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: A node keeps finding the archive unreachable or damaged.
          runbook: docs/operations/monitoring.md#archive-failing
  - name: tallystick-gateways
    rules:
      - alert: TallystickGatewayDown
        expr: up{job=~"tallystick-gateway.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A gateway does not respond.
          runbook: docs/operations/monitoring.md#gateway-down
      - alert: TallystickGatewayLedgerUnreachable
        expr: tallystick_gateway_ledger_away == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A gateway cannot reach the ledger and rejects all calls.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayJournalFull
        expr: tallystick_gateway_journal_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A gateway cannot write its journal and rejects all calls.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayOverloaded
        expr: tallystick_gateway_overloaded == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A gateway is overloaded and rejects new calls.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayErrors
        expr: |
          sum by (job, instance) (rate(tallystick_gateway_answers_total{status=~"5.."}[5m]))
          / sum by (job, instance) (rate(tallystick_gateway_answers_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of a gateway's responses are server errors.
          runbook: docs/operations/monitoring.md#gateway-errors
      - alert: TallystickGatewayUncharged
        expr: delta(tallystick_gateway_uncharged[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The ledger has refused to charge a call that a gateway served.
          runbook: docs/operations/monitoring.md#calls-not-charged
      - alert: TallystickGatewayDatabaseUnreachable
        expr: tallystick_gateway_database_away == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A gateway cannot reach its database and rejects new calls.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayProviderFailing
        expr: |
          sum by (job, provider) (rate(tallystick_gateway_attempts_total{outcome="failed"}[5m]))
          / sum by (job, provider) (rate(tallystick_gateway_attempts_total[5m])) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 20% of the calls to a provider fail.
          runbook: docs/operations/monitoring.md#provider-failing
      - alert: TallystickGatewayProviderUnhealthy
        expr: max by (job, provider) (avg_over_time(tallystick_gateway_unhealthy[10m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A provider's server is unhealthy most of the time.
          runbook: docs/operations/monitoring.md#provider-failing
      - alert: TallystickGatewayInflatedCounts
        expr: max by (job, provider, model) (tallystick_gateway_count_ratio) > 1.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A provider reports more tokens than the hub counts.
          runbook: docs/operations/monitoring.md#inflated-counts
      - alert: TallystickGatewayImpossibleCounts
        expr: sum by (job, provider) (increase(tallystick_gateway_lowered_counts_total[15m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A provider reports more tokens than its calls can have had.
          runbook: docs/operations/monitoring.md#inflated-counts
      - alert: TallystickGatewayUnacceptedPrices
        expr: max by (job, provider) (tallystick_gateway_unaccepted_prices) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A provider's new prices get no calls until the hub accepts them.
          runbook: docs/operations/monitoring.md#unaccepted-prices
      - alert: TallystickGatewayArrears
        expr: max by (job, provider) (tallystick_gateway_arrears) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A hub cannot collect a provider's commission.
          runbook: docs/operations/monitoring.md#commission-in-arrears
      - alert: TallystickGatewayProviderSuspended
        expr: max by (job, provider) (tallystick_gateway_suspended) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A hub has stopped routing to a provider because of its arrears.
          runbook: docs/operations/monitoring.md#commission-in-arrears
      - alert: TallystickGatewayRenewalDue
        expr: max by (job, kind) (tallystick_gateway_renewals_due) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Something that a gateway depends on expires or runs out soon.
          runbook: docs/operations/monitoring.md#renewal-due
      - alert: TallystickGatewayRenewalUrgent
        expr: |
          min by (job, kind) (tallystick_gateway_expiry_seconds_left{kind=~"commission|gateway_key|zone|float"}) < 3 * 86400
          or min by (job, kind) (tallystick_gateway_amount_left_ratio{kind=~"commission|gateway_key|zone|float"}) < 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A gateway is about to stop selling or crediting top-ups.
          runbook: docs/operations/monitoring.md#renewal-due
      - alert: TallystickGatewayCheckFailing
        expr: max by (job) (tallystick_gateway_checks_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A gateway cannot check its expiries or top-ups.
          runbook: docs/operations/monitoring.md#renewal-due
      - alert: TallystickGatewayTopUpPending
        expr: max by (job) (tallystick_gateway_top_up_wait_seconds) > 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A customer has paid, and is still waiting for the credit.
          runbook: docs/operations/monitoring.md#top-ups-stuck
      - alert: TallystickGatewayTopUpFailed
        expr: max by (job) (tallystick_gateway_top_ups_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A top-up has failed, or is held for review.
          runbook: docs/operations/monitoring.md#top-ups-stuck
      - alert: TallystickGatewayProviderRemoved
        expr: max by (job) (tallystick_gateway_providers_removed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A hub has removed a provider that overcharged or revoked its key.
          runbook: docs/operations/monitoring.md#provider-removed
      - alert: TallystickGatewayLedgerRestored
        expr: time() - max by (job) (tallystick_gateway_restore_timestamp_seconds > 0) < 4 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The ledger was restored from a backup, so some calls may be unpaid.
          runbook: docs/operations/monitoring.md#ledger-restored
  - name: tallystick-bridges
    rules:
      - alert: TallystickBridgeDown
        expr: up{job=~"tallystick-bridge.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A relayer does not respond.
          runbook: docs/operations/monitoring.md#relayer-down
      - alert: TallystickBridgeRouteClosed
        expr: tallystick_bridge_open == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A route makes no offers.
          runbook: docs/operations/monitoring.md#route-closed
      - alert: TallystickBridgeFundsLow
        expr: tallystick_bridge_room < 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A route can cover fewer than three payments of its maximum size.
          runbook: docs/operations/monitoring.md#route-closed
      - alert: TallystickBridgePaymentStuck
        expr: tallystick_bridge_oldest_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A cross-ledger payment has been open for more than a minute.
          runbook: docs/operations/monitoring.md#payment-stuck
      - alert: TallystickBridgeAlarm
        expr: increase(tallystick_bridge_alarms_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: A relayer has raised an alarm, and may have lost money.
          runbook: docs/operations/monitoring.md#relayer-alarm
