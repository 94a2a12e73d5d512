# Further alert rules for a service with an anchor. Load them beside alerts.yaml. docs/anchors.md
# describes these incidents.
groups:
  - name: quorate-anchor
    rules:
      # With the chart's defaults, the gauge is positive only from 10 s to 80 s after the last renewal.
      # A `for` could delay this warning until the cluster has paused.
      - alert: QuorateWithoutAnchor
        expr: quorate_anchor_outage_remaining_seconds > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} runs without its anchor, and pauses in {{ $value | humanizeDuration }}."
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
