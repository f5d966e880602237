# Prometheus alert rules for Holdfast. Scrape each cluster as one job whose name starts with "holdfast".
#
# The nodes decide what is an alert (see docs/alerts.md). These rules pass that on, and add what a node cannot report.
groups:
  - name: holdfast
    rules:
      # Every node exports all alerts of the cluster.
      - alert: HoldfastAlert
        expr: max by (job, code, severity, subject) (holdfast_alert{severity!="info"})
        for: 1m
        annotations:
          summary: Cluster {{ $labels.job }} reports {{ $labels.code }} {{ $labels.subject }}. Run `holdfast status`.

      - alert: HoldfastTargetDown
        expr: up{job=~"holdfast.*"} == 0
        for: 2m
        labels: { severity: error }
        annotations:
          summary: Node {{ $labels.instance }} cannot be scraped. Run `systemctl status holdfastd` there.
