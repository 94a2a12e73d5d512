# Alert rules for Prometheus. docs/observing.md describes the metrics, and cli/docs/jobs.md the
# commands. They assume one `job` label for each cluster. Also alert on Prometheus's own `up`.
groups:
  - name: quorate-members
    rules:
      - alert: QuorateNoLeader
        expr: quorate_has_leader == 0 unless ignoring (role) quorate_role{role="ended"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader, and cannot write. Run `quorate status`."
      - alert: QuorateEnded
        expr: quorate_role{role="ended"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The member on {{ $labels.instance }} has stopped. Its log has the cause."
      - alert: QuorateNoSpareVoter
        expr: >-
          1 + sum without (peer) (quorate_peer_connected{peer!="other"} >= 0)
            <= floor((quorate_voters >= 3) / 2) + 1
          and ignoring (role) quorate_role{role="leader"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "One more failure in {{ $labels.job }} costs the quorum. Run `quorate members`."
      - alert: QuorateMemberBehind
        expr: quorate_members_behind > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A member of {{ $labels.job }} is down or lags. Run `quorate members`."
      - alert: QuorateFrequentElections
        expr: sum without (cause) (increase(quorate_leader_losses_total{cause!="transfer"}[15m])) > 3.5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps losing its leader. `quorate status` says why."
      # This fires before the member starts to refuse writes.
      - alert: QuorateDiskFillsUp
        expr: quorate_disk_free_bytes < quorate_snapshot_bytes + 256 * 1024 * 1024
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full. Run `quorate du`."
      # The threshold is a fifth of the default election timeout.
      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, rate(quorate_fsync_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow enough to cause elections."
      - alert: QuorateCertificateNotRenewed
        expr: time() > quorate_certificate_renewal_timestamp_seconds
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Renew the {{ $labels.port }} certificate of {{ $labels.instance }}."
      - alert: QuorateCertificateExpired
        expr: time() > quorate_certificate_expiry_timestamp_seconds
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} has expired."

  - name: quorate-jobs
    rules:
      - alert: QuorateJobStalled
        expr: quorate_jobs_stalled > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A job of {{ $labels.path }} hangs on {{ $labels.instance }}. See `quorate evict`."
      - alert: QuorateJobFailing
        expr: increase(quorate_job_failures_total[5m]) > 2.5
        labels: { severity: warning }
        annotations:
          summary: "A job of {{ $labels.path }} keeps failing. See the log of {{ $labels.instance }}."
      # `increase` misses an event before the first scrape of its series, as just after a start.
      # The next three rules therefore also compare each counter with its last sample before the
      # window. With `offset` alone, one failed scrape would make an old event look new.
      - alert: QuorateScheduledRunFailed
        expr: >-
          sum by (job, path) (
            increase(quorate_schedule_runs_total{outcome=~"failed|timed_out|given_up"}[15m]) > 0
            or (quorate_schedule_runs_total{outcome=~"failed|timed_out|given_up"} > 0
              unless quorate_schedule_runs_total
                == last_over_time(quorate_schedule_runs_total[5m] offset 15m))
          )
        labels: { severity: warning }
        annotations:
          summary: "A run has failed. Run `quorate schedule {{ $labels.path }}`."
      - alert: QuorateScheduledRunLost
        expr: >-
          sum by (job, path, outcome) (
            increase(quorate_schedule_losses_total{outcome!="paused"}[15m]) > 0
            or (quorate_schedule_losses_total{outcome!="paused"} > 0
              unless quorate_schedule_losses_total
                == last_over_time(quorate_schedule_losses_total[5m] offset 15m))
          )
        labels: { severity: critical }
        annotations:
          summary: "A due time is {{ $labels.outcome }}. Run `quorate schedule {{ $labels.path }}`."
      - alert: QuorateClaimLost
        expr: >-
          increase(quorate_recipe_losses_total[15m]) > 0
          or (quorate_recipe_losses_total > 0
            unless quorate_recipe_losses_total
              == last_over_time(quorate_recipe_losses_total[5m] offset 15m))
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $labels.path }}: {{ $labels.cause }}."
      # A drained candidate counts as a waiter, and a finished job has none. Scrape all candidates.
      - alert: QuorateElectionVacant
        expr: >-
          sum by (job, path) (quorate_recipe_waiters{recipe="election"}) > 0
          unless sum by (job, path) (quorate_recipe_holders{recipe="election"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No instance leads {{ $labels.path }}. `quorate jobs` shows drains and failures."
      # The next three need the metrics of `quorate ui`, which work when every instance is down.
      - alert: QuorateJobProblem
        expr: quorate_job_problem{problem!="paused"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.path }} is {{ $labels.problem }}. Run `quorate jobs --problems`."
      - alert: QuorateJobsUnknown
        expr: quorate_jobs_fresh == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "`quorate ui` on {{ $labels.instance }} cannot read the cluster."
      - alert: QuorateJobsHidden
        expr: quorate_jobs_hidden_znodes > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "ACLs may hide jobs from `quorate ui` on {{ $labels.instance }}."
