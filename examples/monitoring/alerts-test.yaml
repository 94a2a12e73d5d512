# promtool test rules alerts-test.yaml
#
# In each case, the instances or paths `bad` and `new` must raise the alert, and the others must not.
# These cases check the thresholds. tests/operating/test_alerts.py causes the real incidents.
rule_files: [alerts.yaml, anchor-alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'quorate_has_leader{instance="bad"}', values: 0x20 }
      - { series: 'quorate_has_leader{instance="good"}', values: 1x8 0 1x10 }
      - { series: 'quorate_has_leader{instance="ended"}', values: 0x20 }
      - { series: 'quorate_role{instance="ended",role="ended"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateNoLeader",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_role{instance="bad",role="ended"}', values: 1x20 }
      - { series: 'quorate_role{instance="good",role="ended"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateEnded",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_voters{instance="bad"}', values: 3x20 }
      - { series: 'quorate_role{instance="bad",role="leader"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="bad",peer="other"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="bad",peer="2"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="bad",peer="3"}', values: 0x20 }
      - { series: 'quorate_voters{instance="good"}', values: 5x20 }
      - { series: 'quorate_role{instance="good",role="leader"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="good",peer="other"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="good",peer="2"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="good",peer="3"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="good",peer="4"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="good",peer="5"}', values: 0x20 }
      - { series: 'quorate_voters{instance="alone"}', values: 1x20 }
      - { series: 'quorate_role{instance="alone",role="leader"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="alone",peer="other"}', values: 1x20 }
      - { series: 'quorate_voters{instance="follower"}', values: 3x20 }
      - { series: 'quorate_role{instance="follower",role="leader"}', values: 0x20 }
      - { series: 'quorate_peer_connected{instance="follower",peer="other"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="follower",peer="2"}', values: 1x20 }
      - { series: 'quorate_peer_connected{instance="follower",peer="3"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateNoSpareVoter",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_members_behind{instance="bad"}', values: 1x20 }
      - { series: 'quorate_members_behind{instance="good"}', values: 0x6 1x12 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateMemberBehind",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_leader_losses_total{instance="bad",cause="silent"}', values: 0+1x20 }
      - { series: 'quorate_leader_losses_total{instance="good",cause="transfer"}', values: 0+1x20 }
      - { series: 'quorate_leader_losses_total{instance="good",cause="silent"}', values: 0x4 2x15 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateFrequentElections",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_disk_free_bytes{instance="bad"}', values: 300000000x20 }
      - { series: 'quorate_snapshot_bytes{instance="bad"}', values: 50000000x20 }
      - { series: 'quorate_disk_free_bytes{instance="good"}', values: 300000000x20 }
      - { series: 'quorate_snapshot_bytes{instance="good"}', values: 1000x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateDiskFillsUp",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_fsync_seconds_bucket{instance="bad",le="0.1"}', values: 0+900x20 }
      - { series: 'quorate_fsync_seconds_bucket{instance="bad",le="1"}', values: 0+1000x20 }
      - { series: 'quorate_fsync_seconds_bucket{instance="bad",le="+Inf"}', values: 0+1000x20 }
      - { series: 'quorate_fsync_seconds_bucket{instance="good",le="0.1"}', values: 0+999x20 }
      - { series: 'quorate_fsync_seconds_bucket{instance="good",le="1"}', values: 0+1000x20 }
      - { series: 'quorate_fsync_seconds_bucket{instance="good",le="+Inf"}', values: 0+1000x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateDiskSlow",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_certificate_renewal_timestamp_seconds{instance="bad"}', values: 100x20 }
      - { series: 'quorate_certificate_renewal_timestamp_seconds{instance="good"}', values: 100x3 9000x15 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateCertificateNotRenewed",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_certificate_expiry_timestamp_seconds{instance="bad"}', values: 599x20 }
      - { series: 'quorate_certificate_expiry_timestamp_seconds{instance="good"}', values: 601x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateCertificateExpired",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_jobs_stalled{instance="bad"}', values: 1x20 }
      - { series: 'quorate_jobs_stalled{instance="good"}', values: 1x8 0x10 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateJobStalled",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_job_failures_total{instance="bad"}', values: 0+2x20 }
      - { series: 'quorate_job_failures_total{instance="good"}', values: 0x7 1x10 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateJobFailing",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_schedule_runs_total{path="/bad",outcome="timed_out"}', values: 0x4 1x15 }
      - { series: 'quorate_schedule_runs_total{path="/good",outcome="ok"}', values: 0+1x20 }
      - { series: 'quorate_schedule_runs_total{path="/good",outcome="interrupted"}', values: 0+1x20 }
    promql_expr_test:
      - expr: count by (path) (ALERTS{alertname="QuorateScheduledRunFailed",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{path="/bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_schedule_losses_total{path="/bad",outcome="missed"}', values: 0x24 1x15 }
      - { series: 'quorate_schedule_losses_total{path="/new",outcome="unknown"}', values: _x25 1x15 }
      - { series: 'quorate_schedule_losses_total{path="/old",outcome="missed"}', values: 1x40 }
      - { series: 'quorate_schedule_losses_total{path="/good",outcome="paused"}', values: 0+1x40 }
    promql_expr_test:
      - expr: count by (path) (ALERTS{alertname="QuorateScheduledRunLost",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{path="/bad"}', value: 1 }, { labels: '{path="/new"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_recipe_losses_total{instance="bad"}', values: 0x24 1x15 }
      - { series: 'quorate_recipe_losses_total{instance="new"}', values: _x25 1x15 }
      - { series: 'quorate_recipe_losses_total{instance="good"}', values: 3x40 }
      - { series: 'quorate_recipe_losses_total{instance="failed-scrape"}', values: 3x14 stale 3x24 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateClaimLost",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }, { labels: '{instance="new"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_recipe_waiters{recipe="election",path="/bad"}', values: 1x20 }
      - { series: 'quorate_recipe_waiters{recipe="election",path="/finished"}', values: 0x20 }
      - { series: 'quorate_recipe_holders{recipe="election",path="/finished"}', values: 0x20 }
      - { series: 'quorate_recipe_waiters{recipe="election",path="/good",instance="a"}', values: 1x20 }
      - { series: 'quorate_recipe_waiters{recipe="lock",path="/lock"}', values: 1x20 }
      - { series: 'quorate_recipe_holders{recipe="lock",path="/lock"}', values: 0x20 }
      - { series: 'quorate_recipe_holders{recipe="election",path="/good",instance="a"}', values: 0x20 }
      - { series: 'quorate_recipe_holders{recipe="election",path="/good",instance="b"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (path) (ALERTS{alertname="QuorateElectionVacant",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{path="/bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_job_problem{path="/bad",problem="vacant"}', values: 1x20 }
      - { series: 'quorate_job_problem{path="/good",problem="paused"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (path) (ALERTS{alertname="QuorateJobProblem",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{path="/bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_jobs_fresh{instance="bad"}', values: 0x20 }
      - { series: 'quorate_jobs_fresh{instance="good"}', values: 1x9 0x10 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateJobsUnknown",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_jobs_hidden_znodes{instance="bad"}', values: 1x20 }
      - { series: 'quorate_jobs_hidden_znodes{instance="good"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateJobsHidden",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_anchor_outage_remaining_seconds{instance="bad"}', values: 0x9 40 0x9 }
      - { series: 'quorate_anchor_outage_remaining_seconds{instance="good"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateWithoutAnchor",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_waiting_for_anchor{instance="bad"}', values: 1x20 }
      - { series: 'quorate_waiting_for_anchor{instance="good"}', values: 0x9 1 0x9 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateAnchorDown",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{instance="bad"}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'quorate_recoveries_total{instance="bad"}', values: 0x25 1x10 }
      - { series: 'quorate_recoveries_total{instance="new"}', values: _x25 1x10 }
      - { series: 'quorate_recoveries_total{instance="long ago"}', values: 1x35 }
      - { series: 'quorate_recoveries_total{instance="good"}', values: 0x35 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="QuorateRecovered",alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }
          - { labels: '{instance="new"}', value: 1 }
