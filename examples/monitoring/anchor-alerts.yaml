# Further alert rules for a service with an anchor. Load them beside alerts.yaml. docs/recovery.md
# describes both incidents.
groups:
  - name: quorate-anchor
    rules:
      - alert: QuorateAnchorDown
        expr: quorate_waiting_for_anchor == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} runs no jobs, because it cannot use its anchor."
      # The founder has often just started, and `increase` misses an event before the first scrape.
      - alert: QuorateRecovered
        expr: >-
          increase(quorate_recoveries_total[15m]) > 0
          or (quorate_recoveries_total > 0
            unless quorate_recoveries_total
              == last_over_time(quorate_recoveries_total[5m] offset 15m))
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} was replaced. The log of {{ $labels.instance }} says what it kept."
