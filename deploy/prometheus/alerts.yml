# Alert rules for Tallystick nodes. Scrape all nodes of one ledger in one job, whose name starts
# with "tallystick-node". Each runbook link is relative to the root of the repository.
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
        expr: tallystick_disk_free_bytes < 5 * 2^30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node has less than 5 GiB of free disk space.
          runbook: docs/operations/monitoring.md#disk-nearly-full
      - alert: TallystickDiskFull
        expr: tallystick_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A node rejects writes because its disk is full.
          runbook: docs/operations/monitoring.md#disk-nearly-full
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
        expr: tallystick_certificate_seconds_left < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: A node's certificate expires within 30 days.
          runbook: docs/operations/monitoring.md#certificate-expiring
