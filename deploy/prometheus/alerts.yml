# Alert rules for Tallystick. Scrape all nodes of one ledger in one job, whose name starts with
# "tallystick-node". The jobs of gateways start with "tallystick-gateway", and those of relayers
# with "tallystick-bridge". A summary names the node, and a description has the first steps, so a
# notification is enough to start. Each runbook is a path in the repository, with the details.
groups:
  - name: tallystick-nodes
    rules:
      - alert: TallystickNodeDown
        expr: up{job=~"tallystick-node.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} does not respond.
          description: >-
            Read its log and its exit code, and start it again. After exit code 3, first do what the
            log says.
          runbook: docs/operations/monitoring.md#node-down
      - alert: TallystickQuorumLost
        expr: |
          count by (job) (up{job=~"tallystick-node.*"})
          unless on (job) tallystick_is_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The ledger has no leader and accepts no payments.
          description: >-
            Run `tallystick status`. Start the nodes that are down, and check the network between
            them. Delete no node's data.
          runbook: docs/operations/monitoring.md#quorum-lost
      - alert: TallystickDiskNearlyFull
        expr: tallystick_disk_low == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of node {{ $labels.instance }} is nearly full.
          description: >-
            Run `tallystick status`, which says why the node deletes no old log, and end that cause.
            Otherwise enlarge the disk. Never delete files in db/.
          runbook: docs/operations/monitoring.md#disk-nearly-full
      - alert: TallystickDiskFull
        expr: tallystick_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} rejects writes because its disk is full.
          description: >-
            Run `tallystick status`, which says why the node deletes no old log, and end that cause.
            Otherwise enlarge the disk. Never delete files in db/.
          runbook: docs/operations/monitoring.md#disk-nearly-full
      - alert: TallystickDiskFilling
        expr: avg_over_time(tallystick_disk_filling[5m]) > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk of node {{ $labels.instance }} will be full within three days.
          description: >-
            Run `tallystick status`, which says why the node deletes no old log, and end that cause.
            Otherwise enlarge the disk. Never delete files in db/.
          runbook: docs/operations/monitoring.md#disk-nearly-full
      - alert: TallystickMemoryNearlyFull
        expr: tallystick_memory_bytes + tallystick_state_bytes >= 0.8 * (tallystick_memory_limit_bytes > 0)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} will soon lack the memory to restart.
          description: >-
            Give it more memory before you restart it.
          runbook: docs/operations/monitoring.md#memory-nearly-full
      - alert: TallystickQuotaNearlyFull
        expr: max by (job, quota) (tallystick_quota_used_ratio{quota!="open_holds"}) >= 0.8
        labels: {severity: critical}
        annotations:
          summary: A principal has nearly used up the quota {{ $labels.quota }}.
          description: >-
            Run `tallystick status` with an AUDIT key, which names the principal. Have it send less,
            or raise the quota.
          runbook: docs/operations/monitoring.md#quota-nearly-full
      - alert: TallystickQuotaFilling
        expr: |
          max by (job, quota) (
            predict_linear(tallystick_quota_used_ratio{quota=~"idempotency_keys|daily_log_bytes"}[1h], 3 * 86400)
          ) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A principal will reach the quota {{ $labels.quota }} within three days.
          description: >-
            Run `tallystick status` with an AUDIT key, which names the principal. Have it send less,
            or raise the quota.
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
          summary: A principal has used much of the quota {{ $labels.quota }}.
          description: >-
            Run `tallystick status` with an AUDIT key, which names the principal. Have it send less,
            or raise the quota.
          runbook: docs/operations/monitoring.md#quota-nearly-full
      - alert: TallystickPoolExhausted
        expr: increase(tallystick_pool_refusals_total{pool=~"connections|watches|health_watches"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} keeps refusing {{ $labels.pool }}.
          description: >-
            Let each program share one client. All clients behind a proxy count as one host.
          runbook: docs/operations/monitoring.md#pool-exhausted
      - alert: TallystickAlarm
        expr: increase(tallystick_alarms_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has raised the alarm {{ $labels.kind }}.
          description: >-
            Read the node's log, and run `tallystick status`.
          runbook: docs/operations/monitoring.md#alarm-raised
      - alert: TallystickFramesRejected
        expr: increase(tallystick_refused_frames_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has rejected a message from a peer ({{ $labels.reason }}).
          description: >-
            Read the node's log, and run `tallystick status`.
          runbook: docs/operations/monitoring.md#alarm-raised
      - alert: TallystickFollowerLagging
        expr: max by (job, peer) (tallystick_follower_lag_entries) > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.peer }} is more than 1,000 log entries behind.
          description: >-
            That is expected while it joins or recovers. Otherwise check that it runs, and check its
            disk, processor and network.
          runbook: docs/operations/monitoring.md#follower-lagging
      - alert: TallystickCertificateExpiring
        expr: tallystick_certificate_seconds_left < 60 * 86400
        labels: {severity: warning}
        annotations:
          summary: The certificate of node {{ $labels.instance }} expires within 60 days.
          description: >-
            Run `tallystick status` for the date. Then renew the certificate with `tallystick node
            renew`.
          runbook: docs/operations/monitoring.md#certificate-expiring
      - alert: TallystickCaExpiring
        expr: tallystick_ca_seconds_left < 60 * 86400
        labels: {severity: warning}
        annotations:
          summary: The CA of node {{ $labels.instance }} expires within 60 days.
          description: >-
            Add a new CA with `tallystick authority add`, and then renew each node's certificate.
          runbook: docs/operations/monitoring.md#certificate-expiring
      - alert: TallystickNodeNotReady
        expr: tallystick_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} is running, but does not take part in the ledger.
          description: >-
            Run `tallystick status`, which says why. That is expected while the node joins or
            recovers.
          runbook: docs/operations/monitoring.md#node-not-ready
      - alert: TallystickLeaderUnstable
        expr: sum by (job) (increase(tallystick_elections_won_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The leader has changed more than five times in 15 minutes.
          description: >-
            Unless you are restarting nodes, check for packet loss, starved processors, slow disks
            and wrong clocks.
          runbook: docs/operations/monitoring.md#leader-unstable
      - alert: TallystickOverloaded
        expr: rate(tallystick_rejected_envelopes_total{code="OVERLOADED"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} keeps rejecting envelopes as OVERLOADED.
          description: >-
            Run `tallystick status`. If no disk is full and no quota is used up, the ledger is at
            its capacity.
          runbook: docs/operations/monitoring.md#overloaded
  - name: tallystick-backups
    rules:
      - alert: TallystickBackupOld
        expr: time() - max by (job) (tallystick_last_backup_timestamp_seconds) > 26 * 3600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: No backup has been reported for 26 hours.
          description: >-
            Run `tallystick backup` by hand to see why it fails.
          runbook: docs/operations/monitoring.md#backup-old
      - alert: TallystickArchiveWriterDown
        expr: >-
          time() - max by (job) (tallystick_last_backup_timestamp_seconds) > 600
          and on (job) tallystick_archive_rounds_total
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The archive has not been brought up to date for ten minutes.
          description: >-
            Read the output of `tallystick backup --follow`, and start it again. Nodes delete no log
            meanwhile, so payments stop when the disks are full.
          runbook: docs/operations/monitoring.md#archive-behind
      - alert: TallystickArchiveBehind
        expr: tallystick_archive_signed_age_seconds > 2 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has had no signed epoch for two days, so its disk is filling.
          description: >-
            Read the output of `tallystick backup --follow`, and check that a majority of the nodes
            has an [archive] section.
          runbook: docs/operations/monitoring.md#archive-behind
      - alert: TallystickArchiveFailing
        expr: increase(tallystick_archive_failures_total[5m]) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} keeps finding the archive unreachable or damaged.
          description: >-
            The node's log says what is wrong. Repair a damaged archive at once with `tallystick
            backup --repair`: it may be the only copy of old log.
          runbook: docs/operations/monitoring.md#archive-failing
  - name: tallystick-gateways
    rules:
      - alert: TallystickGatewayDown
        expr: up{job=~"tallystick-gateway.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Gateway {{ $labels.instance }} does not respond.
          description: >-
            Read its log, and start it again with the same directory, so that it charges the calls
            in its journal.
          runbook: docs/operations/monitoring.md#gateway-down
      - alert: TallystickGatewayLedgerUnreachable
        expr: tallystick_gateway_ledger_away == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Gateway {{ $labels.instance }} cannot reach the ledger and rejects all calls.
          description: >-
            Run `tallystick status` with the gateway's profile, on its machine.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayJournalFull
        expr: tallystick_gateway_journal_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Gateway {{ $labels.instance }} cannot write its journal and rejects all calls.
          description: >-
            Free space on the disk of the gateway's directory.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayOverloaded
        expr: tallystick_gateway_overloaded == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Gateway {{ $labels.instance }} is overloaded and rejects new calls.
          description: >-
            Raise `max_calls` or `--workers`, or add a replica.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayErrors
        expr: |
          sum by (job, instance) (rate(tallystick_gateway_answers_total{status=~"5.."}[5m]))
          / sum by (job, instance) (rate(tallystick_gateway_answers_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of the responses of gateway {{ $labels.instance }} are server errors.
          description: >-
            Run `tallystick gateway status`. The gateway's log names a failing model server.
          runbook: docs/operations/monitoring.md#gateway-errors
      - alert: TallystickGatewayUncharged
        expr: delta(tallystick_gateway_uncharged[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The ledger has refused to charge a call that gateway {{ $labels.instance }} served.
          description: >-
            Run `tallystick gateway uncharged`, which says why.
          runbook: docs/operations/monitoring.md#calls-not-charged
      - alert: TallystickGatewayDatabaseUnreachable
        expr: tallystick_gateway_database_away == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Gateway {{ $labels.instance }} cannot reach its database and rejects new calls.
          description: >-
            Check PostgreSQL, or the disk that has gateway.db. The gateway reconnects by itself.
          runbook: docs/operations/monitoring.md#gateway-cannot-serve
      - alert: TallystickGatewayProviderFailing
        expr: |
          sum by (job, provider) (rate(tallystick_gateway_attempts_total{outcome="failed"}[5m]))
          / sum by (job, provider) (rate(tallystick_gateway_attempts_total[5m])) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 20% of the calls to the provider {{ $labels.provider }} fail.
          description: >-
            Calls fall back to other providers. Read the gateway's log for the cause, and tell the
            provider.
          runbook: docs/operations/monitoring.md#provider-failing
      - alert: TallystickGatewayProviderUnhealthy
        expr: max by (job, provider) (avg_over_time(tallystick_gateway_unhealthy[10m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A server of the provider {{ $labels.provider }} is unhealthy most of the time.
          description: >-
            Calls fall back to other providers. Read the gateway's log for the cause, and tell the
            provider.
          runbook: docs/operations/monitoring.md#provider-failing
      - alert: TallystickGatewayInflatedCounts
        expr: max by (job, provider, model) (tallystick_gateway_count_ratio) > 1.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The provider {{ $labels.provider }} reports more tokens for {{ $labels.model }} than the hub counts.
          description: >-
            Check that the route has the tokenizer that the provider uses. If so, run `tallystick
            gateway pause-provider`.
          runbook: docs/operations/monitoring.md#inflated-counts
      - alert: TallystickGatewayImpossibleCounts
        expr: sum by (job, provider) (increase(tallystick_gateway_lowered_counts_total[15m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The provider {{ $labels.provider }} reports more tokens than its calls can have had.
          description: >-
            Check that the route has the tokenizer that the provider uses. If so, run `tallystick
            gateway pause-provider`.
          runbook: docs/operations/monitoring.md#inflated-counts
      - alert: TallystickGatewayUnacceptedPrices
        expr: max by (job, provider) (tallystick_gateway_unaccepted_prices) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The new prices of the provider {{ $labels.provider }} get no calls until the hub accepts them.
          description: >-
            Review them with `tallystick gateway accept-provider NAME --dry-run`, and accept them
            without `--dry-run`.
          runbook: docs/operations/monitoring.md#unaccepted-prices
      - alert: TallystickGatewayArrears
        expr: max by (job, provider) (tallystick_gateway_arrears) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A hub cannot collect the commission of the provider {{ $labels.provider }}.
          description: >-
            Run `tallystick gateway providers` for the amounts. Ask the provider to add funds, or to
            run `tallystick gateway renew`.
          runbook: docs/operations/monitoring.md#commission-in-arrears
      - alert: TallystickGatewayProviderSuspended
        expr: max by (job, provider) (tallystick_gateway_suspended) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A hub has stopped routing to the provider {{ $labels.provider }} because of its arrears.
          description: >-
            Run `tallystick gateway providers` for the amounts. Ask the provider to add funds, or to
            run `tallystick gateway renew`.
          runbook: docs/operations/monitoring.md#commission-in-arrears
      - alert: TallystickGatewayRenewalDue
        expr: max by (job, kind) (tallystick_gateway_renewals_due) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Something that a gateway depends on ({{ $labels.kind }}) expires or runs out soon.
          description: >-
            Run `tallystick gateway status`, which names what is due and the command that renews it.
          runbook: docs/operations/monitoring.md#renewal-due
      - alert: TallystickGatewayRenewalUrgent
        expr: |
          min by (job, kind) (tallystick_gateway_expiry_seconds_left{kind=~"commission|gateway_key|zone|float"}) < 3 * 86400
          or min by (job, kind) (tallystick_gateway_amount_left_ratio{kind=~"commission|gateway_key|zone|float"}) < 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A gateway is about to stop selling or crediting top-ups ({{ $labels.kind }}).
          description: >-
            Run `tallystick gateway status`, which names what is due and the command that renews it.
          runbook: docs/operations/monitoring.md#renewal-due
      - alert: TallystickGatewayCheckFailing
        expr: max by (job) (tallystick_gateway_checks_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A gateway cannot check its expiries or top-ups.
          description: >-
            Run `tallystick gateway status`, which gives the cause and the cure.
          runbook: docs/operations/monitoring.md#renewal-due
      - alert: TallystickGatewayTopUpPending
        expr: max by (job) (tallystick_gateway_top_up_wait_seconds) > 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A customer has paid, and is still waiting for the credit.
          description: >-
            Run `tallystick gateway status`, which gives the cause and the cure.
          runbook: docs/operations/monitoring.md#top-ups-stuck
      - alert: TallystickGatewayTopUpFailed
        expr: max by (job) (tallystick_gateway_top_ups_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A top-up has failed, or is held for review.
          description: >-
            Run `tallystick gateway status`, which gives the cause and the cure.
          runbook: docs/operations/monitoring.md#top-ups-stuck
      - alert: TallystickGatewayProviderRemoved
        expr: max by (job) (tallystick_gateway_providers_removed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A hub has removed a provider that overcharged or revoked its key.
          description: >-
            Run `tallystick gateway status`, which names the provider and the reason.
          runbook: docs/operations/monitoring.md#provider-removed
      - alert: TallystickGatewayLedgerRestored
        expr: time() - max by (job) (tallystick_gateway_restore_timestamp_seconds > 0) < 4 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The ledger was restored from a backup, so some calls may be unpaid.
          description: >-
            Run `tallystick gateway status`, which says how to find the lost calls.
          runbook: docs/operations/monitoring.md#ledger-restored
  - name: tallystick-bridges
    rules:
      - alert: TallystickBridgeDown
        expr: up{job=~"tallystick-bridge.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Relayer {{ $labels.instance }} does not respond.
          description: >-
            Start it again before its open holds expire, or it loses the money that it has already
            paid out.
          runbook: docs/operations/monitoring.md#relayer-down
      - alert: TallystickBridgeRouteClosed
        expr: tallystick_bridge_open == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The route {{ $labels.route }} of relayer {{ $labels.instance }} makes no offers.
          description: >-
            Run `tallystick bridge status` for the reason. Usually the relayer's account needs funds
            or a higher limit.
          runbook: docs/operations/monitoring.md#route-closed
      - alert: TallystickBridgeFundsLow
        expr: tallystick_bridge_room < 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The route {{ $labels.route }} of relayer {{ $labels.instance }} can cover fewer than three payments of its maximum size.
          description: >-
            Run `tallystick bridge status` for the reason. Usually the relayer's account needs funds
            or a higher limit.
          runbook: docs/operations/monitoring.md#route-closed
      - alert: TallystickBridgePaymentStuck
        expr: tallystick_bridge_oldest_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A payment on the route {{ $labels.route }} of relayer {{ $labels.instance }} has been open for more than a minute.
          description: >-
            The relayer's log has the hold and the cause.
          runbook: docs/operations/monitoring.md#payment-stuck
      - alert: TallystickBridgeAlarm
        expr: increase(tallystick_bridge_alarms_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Relayer {{ $labels.instance }} has raised the alarm {{ $labels.kind }}, and may have lost money.
          description: >-
            The relayer's log has the hold and the cause.
          runbook: docs/operations/monitoring.md#relayer-alarm
