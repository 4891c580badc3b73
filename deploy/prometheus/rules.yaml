# Alerts for the findings of docs/reference/findings.md. Add this file to `rule_files` of Prometheus, or use it as the `spec` of a
# PrometheusRule. Scrape all nodes of a cluster in one job, and give each cluster its own job or namespace.
groups:
  - name: ostraka
    rules:
      # A member that is cut off sees an outage while the others work. Therefore half of the nodes must see it.
      - alert: OstrakaOutage
        expr: quantile by (namespace, job, kind) (0.5, ostraka_findings{level="outage"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Requests fail: {{ $labels.kind }}."
          description: &doctor Run `ostraka doctor` for the cause and the next step.

      - alert: OstrakaBackupFails
        expr: max by (namespace, job, kind) (ostraka_findings{kind="backup_failed"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last scheduled backup has failed.
          description: *doctor

      - alert: OstrakaBackupOverdue
        expr: max by (namespace, job, kind) (ostraka_findings{kind="backup_overdue"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: There is no recent scheduled backup.
          description: *doctor

      - alert: OstrakaRestoreIncomplete
        expr: max by (namespace, job, kind) (ostraka_findings{kind="restore"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The restore of a backup is incomplete.
          description: *doctor

      - alert: OstrakaCertificateEnds
        expr: max by (namespace, job, kind) (ostraka_findings{kind="certificate"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate ends soon, has ended, or is used after its revocation.
          description: *doctor

      - alert: OstrakaSpaceLow
        expr: max by (namespace, job, kind) (ostraka_findings{kind="space"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A disk or quota is nearly full.
          description: *doctor

      # Puts go on while a majority has space, so nothing else may show this.
      - alert: OstrakaDiskFull
        expr: max by (namespace, job, kind) (ostraka_findings{kind="full_disk"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of a node is full.
          description: *doctor

      - alert: OstrakaMirrorLags
        expr: max by (namespace, job, kind) (ostraka_findings{kind="mirror"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The mirror lags behind its source, or has stopped.
          description: *doctor

      # The finding is missing while its node is down, which would reset a `for`.
      - alert: OstrakaRestarts
        expr: max by (namespace, job, kind) (max_over_time(ostraka_findings{kind="restarts"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node restarts again and again.
          description: *doctor

      # All other kinds, except old_history and backup_disk: they only advise a setting.
      - alert: OstrakaWarning
        expr: >
          max by (namespace, job, kind)
          (ostraka_findings{kind!~"backup_failed|backup_overdue|restore|certificate|space|full_disk|mirror|restarts|old_history|backup_disk"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has a problem: {{ $labels.kind }}."
          description: *doctor

      # Service discovery removes the targets of deleted pods, so `up` may be missing instead of 0.
      - alert: OstrakaUnreachable
        expr: >
          max by (namespace, job) (last_over_time(ostraka_version[1d])) unless on (namespace, job) up == 1
          or absent_over_time(ostraka_version[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node of the cluster answers Prometheus.
          description: *doctor
