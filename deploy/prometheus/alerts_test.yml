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
              summary: A node does not respond.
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
              runbook: docs/operations/monitoring.md#quorum-lost
  - name: TallystickDiskNearlyFull
    interval: 30s
    input_series:
      - series: 'tallystick_disk_free_bytes{job="tallystick-node", instance="a"}'
        values: 9000000000 4000000000x15
      - series: 'tallystick_disk_free_bytes{job="tallystick-node", instance="b"}'
        values: 9000000000x16
    alert_rule_test:
      - {alertname: TallystickDiskNearlyFull, eval_time: 5m}
      - alertname: TallystickDiskNearlyFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: A node has less than 5 GiB of free disk space.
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
              summary: A node rejects writes because its disk is full.
              runbook: docs/operations/monitoring.md#disk-nearly-full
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
              summary: A node has raised an alarm.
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
              summary: A node has rejected a message from a peer.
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
              summary: A follower is more than 1,000 log entries behind.
              runbook: docs/operations/monitoring.md#follower-lagging
  - name: TallystickCertificateExpiring
    interval: 30s
    input_series:
      - series: 'tallystick_certificate_seconds_left{job="tallystick-node", instance="a"}'
        values: 2592090-30x8
    alert_rule_test:
      - {alertname: TallystickCertificateExpiring, eval_time: 1m}
      - alertname: TallystickCertificateExpiring
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: tallystick-node, instance: a}
            exp_annotations:
              summary: A node's certificate expires within 30 days.
              runbook: docs/operations/monitoring.md#certificate-expiring
