# Each alert fires when it should, and a healthy deployment has none: promtool test rules monitoring/rules.test.yml
rule_files: [rules.yml]
evaluation_interval: 1m

tests:
  - name: healthy
    interval: 1m
    input_series:
      - { series: 'up{job="hourhand", instance="a"}', values: '1x20' }
      - { series: 'hourhand_store_up{job="hourhand", instance="a"}', values: '1x20' }
      - { series: 'hourhand_problems{job="hourhand", instance="a", state="unknown"}', values: '0x20' }
      - { series: 'hourhand_database_up{job="hourhand", instance="a", database="shop"}', values: '1x20' }
      - { series: 'hourhand_last_claim_age_seconds{job="hourhand", instance="a"}', values: '5x20' }
      - { series: 'hourhand_oldest_due_age_seconds{job="hourhand", instance="a", queue="orders"}', values: '2x20' }
      - { series: 'hourhand_unserved_queues{job="hourhand", instance="a", queue="orders"}', values: '0x20' }
      - { series: 'hourhand_outcomes_total{job="hourhand", instance="a", kind="close", outcome="completed"}', values: '0+60x20' }
      - { series: 'hourhand_outcomes_total{job="hourhand", instance="a", kind="close", outcome="dead"}', values: '3x20' }
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="a", le="0.001"}', values: '0+60x20' }
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="a", le="+Inf"}', values: '0+60x20' }
    alert_rule_test:
      - { eval_time: 20m, alertname: HourhandJobsLate }
      - { eval_time: 20m, alertname: HourhandJobsHeld }
      - { eval_time: 20m, alertname: HourhandPausedQueueHasDueJobs }
      - { eval_time: 20m, alertname: HourhandKindFailing }
      - { eval_time: 20m, alertname: HourhandDoesNotLoad }
      - { eval_time: 20m, alertname: HourhandJobsUnserved }
      - { eval_time: 20m, alertname: HourhandNeedsRepair }
      - { eval_time: 20m, alertname: HourhandQueueWithoutHandler }
      - { eval_time: 20m, alertname: HourhandNoClaims }
      - { eval_time: 20m, alertname: HourhandRunnerDown }
      - { eval_time: 20m, alertname: HourhandNoRunners }
      - { eval_time: 20m, alertname: HourhandNewDeadLetters }
      - { eval_time: 20m, alertname: HourhandStoreDown }
      - { eval_time: 20m, alertname: HourhandDatabaseDown }
      - { eval_time: 20m, alertname: HourhandStoreSlow }

  - name: a backlog at its rate pages no one, a pause warns, and a late kind beside them pages
    interval: 1m
    input_series:
      - { series: 'hourhand_problems{job="hourhand", instance="a", state="waiting"}', values: '4x5' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", instance="a", state="waiting", cause="rate", queue="mail"}', values: '600x5' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", instance="a", state="waiting", cause="fleet_limit", queue="export"}', values: '600x5' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", instance="a", state="waiting", cause="key", queue="ship"}', values: '600x5' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", instance="a", state="waiting", cause="paused_queue", queue="bill"}', values: '0+60x5' }
      - { series: 'hourhand_oldest_due_age_seconds{job="hourhand", instance="a", queue="bill"}', values: '0+60x5' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", instance="a", state="late", cause="limit", queue="mail"}', values: '_x4 5 65' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", instance="b", state="late", cause="limit", queue="mail"}', values: '_x4 4 64' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", instance="a", state="late", cause="unavailable_database", name="shop"}', values: '600x5' }
    alert_rule_test:
      - { eval_time: 0m, alertname: HourhandPausedQueueHasDueJobs }
      - eval_time: 1m
        alertname: HourhandPausedQueueHasDueJobs
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, queue: bill }
            exp_annotations:
              summary: 'Queue bill is paused, and its jobs have been due for 1m 0s'
              description: '`hourhand queue resume QUEUE` lets them start.'
      - { eval_time: 4m, alertname: HourhandJobsLate }
      - eval_time: 5m
        alertname: HourhandJobsLate
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, queue: mail }
            exp_annotations:
              summary: 'Jobs in queue mail are late by 1m 5s'
              description: '`hourhand stats` names the cause, and the next step.'

  - name: a backlog at its rate pages only when its runners stay full
    interval: 15s
    input_series:
      - { series: 'hourhand_problem_age_seconds{job="hourhand", state="waiting", cause="rate", queue="mail"}', values: '600 stale 600 600 stale' }
      - { series: 'hourhand_problem_age_seconds{job="hourhand", state="late", cause="full_runners", queue="mail"}', values: '_ 600 stale _ 600 600 600' }
    alert_rule_test:
      - { eval_time: 1m, alertname: HourhandJobsLate }
      - eval_time: 2m
        alertname: HourhandJobsLate
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, queue: mail }
            exp_annotations:
              summary: 'Jobs in queue mail are late by 10m 0s'
              description: '`hourhand stats` names the cause, and the next step.'

  - name: jobs behind a dead letter, until it is deleted
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="held", cause="held_key", queue="post"}', values: '200 200 stale' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="b", state="held", cause="held_key", queue="post"}', values: '200 200 stale' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="held", cause="refused_rows", name="shop"}', values: '2x2' }
    alert_rule_test:
      - { eval_time: 0m, alertname: HourhandJobsHeld }
      - eval_time: 1m
        alertname: HourhandJobsHeld
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, queue: post }
            exp_annotations:
              summary: 'Jobs of queue post wait behind a dead letter that holds their key: 200'
              description: 'They never start by themselves. `hourhand stats` names the dead letter: retry or delete it.'
      - { eval_time: 2m, alertname: HourhandJobsHeld }

  - name: a kind that keeps failing, but not a short burst
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="failing", name="charge"}', values: '15 15 stale' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="retrying", name="charge"}', values: '_ _ 15x2' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="failing", name="sync"}', values: '_ 3 3 stale' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="dead_letters", name="refund"}', values: '3x4' }
    alert_rule_test:
      - { eval_time: 2m, alertname: HourhandKindFailing }
      - eval_time: 4m
        alertname: HourhandKindFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, name: charge }
            exp_annotations:
              summary: 'Attempts of kind charge fail'
              description: '`hourhand job list --kind KIND` shows the errors. The jobs become dead letters after their last attempt.'

  - name: alerts do not reach their webhook
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="broken", cause="trouble", name="alert_webhook"}', values: '1x1' }
    alert_rule_test:
      - { eval_time: 0m, alertname: HourhandNeedsRepair }
      - eval_time: 1m
        alertname: HourhandNeedsRepair
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, cause: trouble, name: alert_webhook }
            exp_annotations:
              summary: 'Hourhand has the problem trouble (alert_webhook)'
              description: '`hourhand stats` has the error and the next step.'

  - name: a module and a schedule that do not load
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="broken", cause="broken_module", name="invoice"}', values: '2x1' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="broken", cause="broken_schedule", name="nightly"}', values: '2x1' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="broken", cause="versions", name="label"}', values: '2x1' }
    alert_rule_test:
      - { eval_time: 0m, alertname: HourhandDoesNotLoad }
      - eval_time: 1m
        alertname: HourhandDoesNotLoad
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, cause: broken_module, name: invoice }
            exp_annotations:
              summary: 'Module invoice does not load'
              description: '`hourhand stats` has the error.'
          - exp_labels: { severity: warning, job: hourhand, cause: broken_schedule, name: nightly }
            exp_annotations:
              summary: 'Schedule nightly does not load'
              description: '`hourhand stats` has the error.'

  - name: a kind without a handler, beside one that has a handler
    interval: 1m
    input_series:
      - { series: 'hourhand_unserved_queues{job="hourhand", instance="a", queue="orders"}', values: '0x1' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="late", cause="no_handler", queue="orders"}', values: '4x1' }
    alert_rule_test:
      - eval_time: 1m
        alertname: HourhandQueueWithoutHandler
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, queue: orders }
            exp_annotations:
              summary: 'Queue orders has late jobs, and no runner has a handler for them'
              description: '`hourhand doctor` names their kinds. `hourhand handler list` on a runner shows modules that do not load.'

  - name: jobs without a handler that are due later
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="held", cause="no_handler", queue="orders"}', values: '4x1' }
    alert_rule_test:
      - { eval_time: 1m, alertname: HourhandQueueWithoutHandler }
      - eval_time: 1m
        alertname: HourhandJobsUnserved
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, queue: orders }
            exp_annotations:
              summary: 'No runner has a handler for jobs of queue orders that are due later'
              description: '`hourhand stats` names their kinds.'

  - name: a store that answers only in part
    interval: 1m
    input_series:
      - { series: 'hourhand_store_up{job="hourhand", instance="a"}', values: '1x1' }
      - { series: 'hourhand_problems{job="hourhand", instance="a", state="unknown"}', values: '1x1' }
    alert_rule_test:
      - eval_time: 1m
        alertname: HourhandStoreDown
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, instance: a }
            exp_annotations:
              summary: 'Runner a has no answer from its store'
              description: 'Jobs wait. `hourhand doctor` on that machine names the cause.'

  - name: of three stores, one has no runner that answers, and one has no target left
    interval: 1m
    input_series:
      - { series: 'up{job="hourhand-eu", instance="a"}', values: '1 0x70' }
      - { series: 'up{job="hourhand-us", instance="b"}', values: '1x71' }
      - { series: 'up{job="hourhand-asia", instance="c"}', values: '1 stale' }
    alert_rule_test:
      - { eval_time: 1m, alertname: HourhandNoRunners }
      - eval_time: 3m
        alertname: HourhandNoRunners
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand-eu }
            exp_annotations:
              summary: 'No runner of hourhand-eu answers'
              description: 'Jobs wait until one starts. Nothing is lost.'
          - exp_labels: { severity: critical, job: hourhand-asia }
            exp_annotations:
              summary: 'No runner of hourhand-asia answers'
              description: 'Jobs wait until one starts. Nothing is lost.'
      - { eval_time: 3m, alertname: HourhandRunnerDown }
      - eval_time: 70m
        alertname: HourhandNoRunners
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand-eu }
            exp_annotations:
              summary: 'No runner of hourhand-eu answers'
              description: 'Jobs wait until one starts. Nothing is lost.'

  - name: no runner was ever scraped
    interval: 1m
    input_series:
      - { series: 'up{job="node", instance="a"}', values: '1x2' }
    alert_rule_test:
      - eval_time: 2m
        alertname: HourhandNoRunners
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: 'No runner answers'
              description: 'Jobs wait until one starts. Nothing is lost.'

  - name: a queue without a handler
    interval: 1m
    input_series:
      - { series: 'hourhand_unserved_queues{job="hourhand", instance="a", queue="orders"}', values: '0 1x5' }
    alert_rule_test:
      - { eval_time: 1m, alertname: HourhandQueueWithoutHandler }
      - eval_time: 2m
        alertname: HourhandQueueWithoutHandler
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, queue: orders }
            exp_annotations:
              summary: 'Queue orders has late jobs, and no runner has a handler for them'
              description: '`hourhand doctor` names their kinds. `hourhand handler list` on a runner shows modules that do not load.'

  - name: the store refuses claims, and then everything; another runner is full
    interval: 1m
    input_series:
      - { series: 'hourhand_slots{job="hourhand", instance="a"}', values: '8x2' }
      - { series: 'hourhand_slots_busy{job="hourhand", instance="a"}', values: '7x2' }
      - { series: 'hourhand_last_claim_age_seconds{job="hourhand", instance="full"}', values: '5 65 125' }
      - { series: 'hourhand_slots{job="hourhand", instance="full"}', values: '8x2' }
      - { series: 'hourhand_slots_busy{job="hourhand", instance="full"}', values: '8x2' }
      - { series: 'hourhand_last_claim_age_seconds{job="hourhand", instance="a"}', values: '5 65 125' }
      - { series: 'hourhand_store_up{job="hourhand", instance="a"}', values: '1 0 0' }
    alert_rule_test:
      - { eval_time: 1m, alertname: HourhandNoClaims }
      - eval_time: 2m
        alertname: HourhandNoClaims
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, instance: a }
            exp_annotations:
              summary: 'Runner a has claimed no jobs for 2m 5s'
              description: 'It starts no jobs. Its log has the reason: look for "store unavailable".'
      - { eval_time: 1m, alertname: HourhandStoreDown }
      - eval_time: 2m
        alertname: HourhandStoreDown
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, instance: a }
            exp_annotations:
              summary: 'Runner a has no answer from its store'
              description: 'Jobs wait. `hourhand doctor` on that machine names the cause.'

  - name: one runner is gone, and then the other
    interval: 1m
    input_series:
      - { series: 'up{job="hourhand-eu", instance="a"}', values: '1 0x9' }
      - { series: 'up{job="hourhand-eu", instance="b"}', values: '1x5 0x4' }
    alert_rule_test:
      - eval_time: 3m
        alertname: HourhandRunnerDown
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand-eu, instance: a }
            exp_annotations:
              summary: 'Runner a does not answer'
              description: 'Other runners take over its jobs. Look at its process, and whether its token is still valid.'
      - { eval_time: 5m, alertname: HourhandNoRunners }
      - eval_time: 7m
        alertname: HourhandNoRunners
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand-eu }
            exp_annotations:
              summary: 'No runner of hourhand-eu answers'
              description: 'Jobs wait until one starts. Nothing is lost.'

  - name: new dead letters, by kind, and those of crashed runners
    interval: 1m
    input_series:
      - { series: 'hourhand_outcomes_total{job="hourhand", instance="a", kind="close", outcome="dead"}', values: '0 0 1x20' }
      - { series: 'hourhand_reclaimed_jobs_total{job="hourhand", instance="a", outcome="dead"}', values: '0 0 1x20' }
    alert_rule_test:
      - eval_time: 3m
        alertname: HourhandNewDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, kind: close }
            exp_annotations:
              summary: 'Jobs have failed for good: close'
              description: '`hourhand dead list --by error` shows why. `hourhand dead retry --kind KIND` runs them again.'
          - exp_labels: { severity: warning, job: hourhand }
            exp_annotations:
              summary: 'Jobs have failed for good: their runners crashed'
              description: '`hourhand dead list --by error` shows why. `hourhand dead retry --kind KIND` runs them again.'
      - { eval_time: 15m, alertname: HourhandNewDeadLetters }

  - name: dead letters from before the first scrape
    interval: 1m
    input_series:
      - { series: 'hourhand_outcomes_total{job="hourhand", instance="a", kind="close", outcome="dead"}', values: '2x5' }
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="dead_letters", name="close"}', values: '2x5' }
    alert_rule_test:
      - eval_time: 3m
        alertname: HourhandNewDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, kind: close }
            exp_annotations:
              summary: 'Jobs have failed for good: close'
              description: '`hourhand dead list --by error` shows why. `hourhand dead retry --kind KIND` runs them again.'

  - name: a store that is full
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="refusing_store"}', values: '1x5' }
    alert_rule_test:
      - eval_time: 1m
        alertname: HourhandStoreRefusesJobs
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand }
            exp_annotations:
              summary: 'The store takes no new jobs'
              description: 'It is full or read-only. `hourhand doctor` names the cause.'

  - name: the problem data_lost
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="data_lost"}', values: '1x5' }
    alert_rule_test:
      - eval_time: 2m
        alertname: HourhandJobsLost
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, cause: data_lost }
            exp_annotations:
              summary: 'Jobs are missing from the store: data_lost'
              description: '`hourhand stats` has the next step, and `hourhand events` the time.'

  - name: the problem lost_runner
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="lost_runner"}', values: '1x5' }
    alert_rule_test:
      - eval_time: 2m
        alertname: HourhandLostRunnerOrSchedule
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, cause: lost_runner }
            exp_annotations:
              summary: 'A runner or a schedule no longer runs: lost_runner'
              description: '`hourhand stats` has the next step, and `hourhand events` the time.'

  - name: the problem expired
    interval: 1m
    input_series:
      - { series: 'hourhand_problem_size{job="hourhand", instance="a", state="failing", cause="expired", name="sms"}', values: '30x5' }
    alert_rule_test:
      - eval_time: 2m
        alertname: HourhandJobsExpire
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, name: sms }
            exp_annotations:
              summary: 'Jobs of kind sms expire'
              description: 'They were cancelled. `hourhand stats` has the next step.'

  - name: a database that is down
    interval: 1m
    input_series:
      - { series: 'hourhand_database_up{job="hourhand", instance="a", database="shop"}', values: '1 0 0 0' }
      - { series: 'hourhand_database_up{job="hourhand", instance="a", database="reports"}', values: '1 1 1 0' }
    alert_rule_test:
      - eval_time: 3m
        alertname: HourhandDatabaseDown
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, instance: a, database: shop }
            exp_annotations:
              summary: 'Runner a cannot use database shop'
              description: 'Its jobs wait, and use no attempts. `hourhand doctor` names the cause.'

  - name: rows that wait in an outbox, but not an old row that passes through, nor one stalled runner of two
    interval: 1m
    input_series:
      - { series: 'hourhand_outbox_oldest_row_age_seconds{job="hourhand", instance="a", database="shop"}', values: '0+60x3' }
      - { series: 'hourhand_outbox_oldest_row_age_seconds{job="hourhand", instance="a", database="blog"}', values: '0 0 0 900' }
      - { series: 'hourhand_outbox_oldest_row_age_seconds{job="hourhand", instance="a", database="mail"}', values: '0+60x3' }
      - { series: 'hourhand_outbox_oldest_row_age_seconds{job="hourhand", instance="b", database="mail"}', values: '0x3' }
    alert_rule_test:
      - eval_time: 3m
        alertname: HourhandOutboxLate
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, database: shop }
            exp_annotations:
              summary: 'A row has waited for 3m 0s in the outbox of database shop'
              description: 'Its jobs are not enqueued yet, and none is lost. `hourhand doctor` names the cause.'

  - name: an outbox that no runner can read, but not one that another runner drains
    interval: 1m
    input_series:
      - { series: 'hourhand_outbox_up{job="hourhand", instance="a", database="shop"}', values: '1 0 0 0' }
      - { series: 'hourhand_outbox_up{job="hourhand", instance="a", database="blog"}', values: '1 0 0 0' }
      - { series: 'hourhand_outbox_up{job="hourhand", instance="b", database="blog"}', values: '1 1 1 1' }
    alert_rule_test:
      - eval_time: 3m
        alertname: HourhandOutboxUnreadable
        exp_alerts:
          - exp_labels: { severity: critical, job: hourhand, database: shop }
            exp_annotations:
              summary: 'No runner can read the outbox of database shop'
              description: 'Its jobs are not enqueued yet, and none is lost. `hourhand doctor` names the cause.'

  - name: refused rows, once for all runners
    interval: 1m
    input_series:
      - { series: 'hourhand_outbox_refused_rows{job="hourhand", instance="a", database="shop"}', values: '0 2 0' }
      - { series: 'hourhand_outbox_refused_rows{job="hourhand", instance="b", database="shop"}', values: '0 2 0' }
    alert_rule_test:
      - eval_time: 1m
        alertname: HourhandOutboxRefusedRows
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand, database: shop }
            exp_annotations:
              summary: 'The outbox of database shop has refused rows: 2'
              description: '`hourhand outbox list` shows why. Then use `hourhand outbox retry` or `hourhand outbox delete`.'
      - { eval_time: 2m, alertname: HourhandOutboxRefusedRows }

  - name: versions that differ for long, and not on purpose
    interval: 1m
    input_series:
      - { series: 'hourhand_version_differences{job="hourhand", instance="a", what="versions"}', values: '1x31 0x40' }
      - { series: 'hourhand_version_differences{job="hourhand", instance="a", what="intended"}', values: '1x72' }
    alert_rule_test:
      - { eval_time: 29m, alertname: HourhandVersionsDiffer }
      - eval_time: 31m
        alertname: HourhandVersionsDiffer
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand }
            exp_annotations:
              summary: 'A deployment has not reached all runners'
              description: '`hourhand runner list` names the kinds, the versions and the runners.'
      - { eval_time: 70m, alertname: HourhandVersionsDiffer }

  - name: a store that is slow for one runner, and fast for many
    interval: 1m
    input_series:
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="near", le="0.1"}', values: '0+6000x20' }
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="near", le="0.25"}', values: '0+6000x20' }
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="near", le="+Inf"}', values: '0+6000x20' }
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="a", le="0.1"}', values: '0x20' }
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="a", le="0.25"}', values: '0+60x20' }
      - { series: 'hourhand_store_round_trip_seconds_bucket{job="hourhand", instance="a", le="+Inf"}', values: '0+60x20' }
    alert_rule_test:
      - eval_time: 10m
        alertname: HourhandStoreSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: hourhand }
            exp_annotations:
              summary: 'The store takes 235ms for a heartbeat'
              description: 'Jobs start late. `hourhand doctor` measures the server, its disk and the network.'
