# Run with: promtool test rules rules_test.yaml
# Each series is healthy for 14 minutes, and then shows the problem.
rule_files: [rules.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'fairlead_control_leading{job="fairlead", instance="a"}', values: 1x14 stale}
    alert_rule_test:
      - {alertname: FairleadControlPlaneDown, eval_time: 14m}
      - alertname: FairleadControlPlaneDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, owner: default}
            exp_annotations:
              summary: No control-plane replica can be scraped.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#no-leader
  - interval: 1m
    input_series:
      - {series: 'fairlead_control_leading{job="fairlead", instance="a"}', values: 1x14 0x30}
      - {series: 'fairlead_control_leading{job="fairlead", instance="b"}', values: 0x45}
    alert_rule_test:
      - {alertname: FairleadNoLeader, eval_time: 14m}
      - alertname: FairleadNoLeader
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, owner: default, job: fairlead}
            exp_annotations:
              summary: No control-plane replica of fairlead is the leader.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#no-leader
  - interval: 1m
    input_series:
      - {series: 'up{job="fairlead", instance="a"}', values: 1x5 0x2 1x5 0x30}
      - {series: 'up{job="other", instance="c"}', values: 0x45}
    alert_rule_test:
      - {alertname: FairleadProcessDown, eval_time: 14m}
      - alertname: FairleadProcessDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: a cannot be scraped.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#process-down
  - interval: 1m
    input_series:
      - {series: 'fairlead_discovery_bucket_unavailable_seconds{job="fairlead", instance="a"}', values: 0x14 600x30}
    alert_rule_test:
      - {alertname: FairleadBucketUnavailable, eval_time: 14m}
      - alertname: FairleadBucketUnavailable
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: Writes to the bucket have failed for more than 5 minutes.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#bucket-unavailable
  - interval: 1m
    input_series:
      - {series: 'fairlead_audit_sealing_stalled_seconds{job="fairlead", instance="a"}', values: 0x14 600x30}
      - {series: 'fairlead_audit_backlog_records{job="fairlead", instance="a"}', values: 10x45}
    alert_rule_test:
      - {alertname: FairleadAuditBacklog, eval_time: 14m}
      - alertname: FairleadAuditBacklog
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: Audit records are not reaching the bucket.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#audit-log-problem
  - interval: 1m
    input_series:
      - {series: 'fairlead_audit_dropped_records_total{job="fairlead", instance="a"}', values: 0x14 3x30}
    alert_rule_test:
      - {alertname: FairleadAuditRecordsDropped, eval_time: 14m}
      - alertname: FairleadAuditRecordsDropped
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: a dropped audit records.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#audit-log-problem
  - interval: 1m
    input_series:
      - {series: 'fairlead_alerts_receiver_failing_seconds{job="fairlead", instance="a", receiver="main"}', values: 0x14 600x30}
    alert_rule_test:
      - {alertname: FairleadAlertDeliveryFailing, eval_time: 14m}
      - alertname: FairleadAlertDeliveryFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, owner: default, job: fairlead, instance: a, receiver: main}
            exp_annotations:
              summary: Fairlead cannot deliver alerts to receiver main.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#alert-delivery-failing
  - interval: 1m
    input_series:
      - {series: 'fairlead_alerts_dropped_total{job="fairlead", instance="a", receiver="main"}', values: 0x14 3x30}
    alert_rule_test:
      - {alertname: FairleadAlertsDropped, eval_time: 14m}
      - alertname: FairleadAlertsDropped
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a, receiver: main}
            exp_annotations:
              summary: Notifications for receiver main were discarded.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#alert-delivery-failing
  - interval: 1m
    input_series:
      - {series: 'fairlead_alerts_unrouted{job="fairlead", instance="a"}', values: 0x14 1x30}
    alert_rule_test:
      - {alertname: FairleadAlertsUnrouted, eval_time: 14m}
      - alertname: FairleadAlertsUnrouted
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: Some firing alerts match no receiver.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#alert-delivery-failing
  - interval: 1m
    input_series:
      - {series: 'fairlead_gateway_views_age_seconds{job="fairlead", instance="a"}', values: 5x45}
      - {series: 'fairlead_gateway_table_age_seconds{job="fairlead", instance="a"}', values: 0x14 600x30}
    alert_rule_test:
      - {alertname: FairleadGatewayStale, eval_time: 14m}
      - alertname: FairleadGatewayStale
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: Gateway a routes from cached state.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#stale-views
  - interval: 1m
    input_series:
      - {series: 'fairlead_agent_age_seconds{job="fairlead", instance="a"}', values: 0x14 600x30}
    alert_rule_test:
      - {alertname: FairleadAgentStale, eval_time: 14m}
      - alertname: FairleadAgentStale
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: Agent a serves cached endpoints.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#stale-views
  - interval: 1m
    input_series:
      - {series: 'fairlead_relay_views_age_seconds{job="fairlead", instance="a"}', values: 0x14 600x30}
    alert_rule_test:
      - {alertname: FairleadRelayStale, eval_time: 14m}
      - alertname: FairleadRelayStale
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a}
            exp_annotations:
              summary: Relay a serves cached endpoints.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#stale-views
  - interval: 1m
    input_series:
      - {series: 'fairlead_gateway_certificate_expiry_timestamp_seconds{job="fairlead", instance="a", name="web"}', values: 173700x45}
      - {series: 'fairlead_gateway_certificate_expiry_timestamp_seconds{job="fairlead", instance="a", name="pending"}', values: 0x45}
    alert_rule_test:
      - {alertname: FairleadHTTPSCertificateExpiring, eval_time: 14m}
      - alertname: FairleadHTTPSCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, owner: default, job: fairlead, instance: a, name: web}
            exp_annotations:
              summary: The HTTPS certificate web expires within two days.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#https-certificate
  - interval: 1m
    input_series:
      - {series: 'fairlead_certificate_renewal_timestamp_seconds{job="fairlead", instance="a", certificate="host", name="h1"}', values: 300x45}
    alert_rule_test:
      - {alertname: FairleadCertificateNotRenewed, eval_time: 14m}
      - alertname: FairleadCertificateNotRenewed
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a, certificate: host, name: h1}
            exp_annotations:
              summary: The certificate of host h1 is overdue for renewal.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#identity-certificate
  - interval: 1m
    input_series:
      - {series: 'fairlead_certificate_renewal_timestamp_seconds{job="fairlead", instance="a", certificate="host", name="h1"}', values: 300x45}
      - {series: 'fairlead_certificate_expiry_timestamp_seconds{job="fairlead", instance="a", certificate="host", name="h1"}', values: 86400x45}
      - {series: 'fairlead_certificate_renewal_timestamp_seconds{job="fairlead", instance="a", certificate="agent", name="attested"}', values: 3600x45}
      - {series: 'fairlead_certificate_expiry_timestamp_seconds{job="fairlead", instance="a", certificate="agent", name="attested"}', values: 10800x45}
    alert_rule_test:
      - {alertname: FairleadCertificateExpiring, eval_time: 14m}
      - alertname: FairleadCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, owner: default, job: fairlead, instance: a, certificate: host, name: h1}
            exp_annotations:
              summary: The certificate of host h1 is not being renewed, and expires within three days.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#identity-certificate
  - interval: 1m
    input_series:
      - {series: 'fairlead_certificate_expiry_timestamp_seconds{job="fairlead", instance="a", certificate="ca"}', values: 2592900x45}
      - {series: 'fairlead_certificate_expiry_timestamp_seconds{job="fairlead", instance="a", certificate="host", name="h1"}', values: 86400x45}
    alert_rule_test:
      - {alertname: FairleadCAExpiring, eval_time: 14m}
      - alertname: FairleadCAExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, owner: default, job: fairlead}
            exp_annotations:
              summary: The CA expires within 30 days.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#identity-certificate
  - interval: 1m
    input_series:
      - {series: 'fairlead_backup_last_success_timestamp_seconds{job="fairlead", instance="a"}', values: -92760x45}
      - {series: 'fairlead_backup_last_success_timestamp_seconds{job="unused", instance="a"}', values: 0x45}
    alert_rule_test:
      - {alertname: FairleadBackupOverdue, eval_time: 14m}
      - alertname: FairleadBackupOverdue
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead}
            exp_annotations:
              summary: The last verified backup is more than 26 hours old.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#backup-overdue
  - interval: 1m
    input_series:
      - {series: 'fairlead_signal_usable_locations{job="fairlead", instance="a", reader="gateway"}', values: 2x9 0x20}
      - {series: 'fairlead_signal_usable_locations{job="fairlead", instance="b", reader="gateway"}', values: 1x30}
    alert_rule_test:
      - {alertname: FairleadSignalUnavailable, eval_time: 14m}
      - alertname: FairleadSignalUnavailable
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, owner: default, job: fairlead, instance: a, reader: gateway}
            exp_annotations:
              summary: The gateway a cannot read the region signal.
              runbook_url: https://github.com/fairlead-platform/fairlead/blob/main/docs/reference/runbook.md#region-signal
