# Alerts for Prometheus. docs/operate/monitoring.md shows how to load them, and docs/reference/alert-rules.md what to do about each.
# The job of the scrape configuration is `hourhand`. Deployments with stores of their own get jobs of their own: `hourhand-eu`, `hourhand-us`.
groups:
  - name: hourhand
    rules:
      - alert: HourhandJobsLate
        # Jobs that wait for a rate, a key or the end of a pause are not late.
        # A backlog that has just kept to a limit is old on purpose, so it must also have been late 30 s ago.
        expr: >-
          max by (job, queue) (hourhand_problem_age_seconds{state="late", queue!=""}) > 30
          unless on (job, queue) (
            max_over_time(hourhand_problem_age_seconds{cause=~"rate|fleet_limit"}[2m])
            unless on (job, queue) hourhand_problem_age_seconds{state="late"} offset 30s
          )
        labels:
          severity: critical
        annotations:
          summary: 'Jobs in queue {{ $labels.queue }} are late by {{ $value | humanizeDuration }}'
          description: '`hourhand stats` names the cause, and the next step.'

      - alert: HourhandJobsHeld
        expr: max by (job, queue) (hourhand_problem_size{state="held", cause="held_key"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Jobs of queue {{ $labels.queue }} wait behind a dead letter that holds their key: {{ $value }}'
          description: 'They never start by themselves. `hourhand stats` names the dead letter: retry or delete it.'

      - alert: HourhandPausedQueueHasDueJobs
        expr: max by (job, queue) (hourhand_problem_age_seconds{cause="paused_queue"}) > 30
        labels:
          severity: warning
        annotations:
          summary: 'Queue {{ $labels.queue }} is paused, and its jobs have been due for {{ $value | humanizeDuration }}'
          description: '`hourhand queue resume QUEUE` lets them start.'

      - alert: HourhandQueueWithoutHandler
        # The second metric also counts a kind without a handler in a queue whose other kinds have one.
        expr: max by (job, queue) (hourhand_unserved_queues or hourhand_problem_size{state="late", cause="no_handler"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Queue {{ $labels.queue }} has late jobs, and no runner has a handler for them'
          description: '`hourhand doctor` names their kinds. `hourhand handler list` on a runner shows modules that do not load.'

      - alert: HourhandJobsUnserved
        expr: max by (job, queue) (hourhand_problem_size{state="held", cause="no_handler"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'No runner has a handler for jobs of queue {{ $labels.queue }} that are due later'
          description: '`hourhand stats` names their kinds.'

      - alert: HourhandNoClaims
        # A runner whose slots are all busy claims nothing, and is well.
        expr: hourhand_last_claim_age_seconds > 30 unless hourhand_slots_busy >= hourhand_slots
        # Nor is one broken whose slots have just become free.
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Runner {{ $labels.instance }} has claimed no jobs for {{ $value | humanizeDuration }}'
          description: 'It starts no jobs. Its log has the reason: look for "store unavailable".'

      - alert: HourhandRunnerDown
        expr: up{job=~"hourhand.*"} == 0 and on (job) up == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Runner {{ $labels.instance }} does not answer'
          description: 'Other runners take over its jobs. Look at its process, and whether its token is still valid.'

      - alert: HourhandNoRunners
        # Each store needs a runner. Service discovery removes the targets of runners that are gone: a job counts for an hour more.
        expr: >-
          (max by (job) (max_over_time(up{job=~"hourhand.*"}[1h])) unless on (job) up == 1)
          or absent_over_time(up{job=~"hourhand.*"}[1h])
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'No runner{{ with $labels.job }} of {{ . }}{{ end }} answers'
          description: 'Jobs wait until one starts. Nothing is lost.'

      - alert: HourhandKindFailing
        expr: max by (job, name) (hourhand_problem_size{state="failing", cause=~"failing|retrying"}) > 0
        # A short burst of failures leaves the list within two minutes.
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: 'Attempts of kind {{ $labels.name }} fail'
          description: '`hourhand job list --kind KIND` shows the errors. The jobs become dead letters after their last attempt.'

      - alert: HourhandNeedsRepair
        expr: max by (job, cause, name) (hourhand_problem_size{cause=~"trouble|ignored_file|not_granted|unserved_schedule|store_at_risk"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Hourhand has the problem {{ $labels.cause }} ({{ $labels.name }})'
          description: '`hourhand stats` has the error and the next step.'

      - alert: HourhandDoesNotLoad
        expr: max by (job, cause, name) (hourhand_problem_size{cause=~"broken_module|broken_schedule"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ if eq $labels.cause "broken_module" }}Module{{ else }}Schedule{{ end }} {{ $labels.name }} does not load'
          description: '`hourhand stats` has the error.'

      - alert: HourhandNewDeadLetters
        # The counters miss what has failed before a runner's first scrape.
        expr: >-
          sum by (job, kind) (increase(hourhand_outcomes_total{outcome="dead"}[10m])) > 0
          or max by (job, kind) (label_replace(hourhand_problem_size{cause="dead_letters"}, "kind", "$1", "name", "(.*)")) > 0
          or sum by (job) (increase(hourhand_reclaimed_jobs_total{outcome="dead"}[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: 'Jobs have failed for good: {{ with $labels.kind }}{{ . }}{{ else }}their runners crashed{{ end }}'
          description: '`hourhand dead list --by error` shows why. `hourhand dead retry --kind KIND` runs them again.'

      - alert: HourhandStoreDown
        expr: hourhand_store_up == 0 or max without (state) (hourhand_problems{state="unknown"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Runner {{ $labels.instance }} has no answer from its store'
          description: 'Jobs wait. `hourhand doctor` on that machine names the cause.'

      - alert: HourhandStoreRefusesJobs
        expr: max by (job) (hourhand_problem_size{cause="refusing_store"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'The store takes no new jobs'
          description: 'It is full or read-only. `hourhand doctor` names the cause.'

      - alert: HourhandJobsLost
        expr: max by (job, cause) (hourhand_problem_size{cause=~"data_lost|refused_enqueues"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Jobs are missing from the store: {{ $labels.cause }}'
          description: '`hourhand stats` has the next step, and `hourhand events` the time.'

      - alert: HourhandLostRunnerOrSchedule
        expr: max by (job, cause) (hourhand_problem_size{cause=~"lost_runner|skipped_schedule"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'A runner or a schedule no longer runs: {{ $labels.cause }}'
          description: '`hourhand stats` has the next step, and `hourhand events` the time.'

      - alert: HourhandJobsExpire
        expr: max by (job, name) (hourhand_problem_size{cause="expired", state="failing"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Jobs of kind {{ $labels.name }} expire'
          description: 'They were cancelled. `hourhand stats` has the next step.'

      - alert: HourhandDatabaseDown
        expr: hourhand_database_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Runner {{ $labels.instance }} cannot use database {{ $labels.database }}'
          description: 'Its jobs wait, and use no attempts. `hourhand doctor` names the cause.'

      - alert: HourhandOutboxLate
        # One runner that drains is enough. A row can be old when it appears, as after a retry.
        expr: min by (job, database) (hourhand_outbox_oldest_row_age_seconds) > 30
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'A row has waited for {{ $value | humanizeDuration }} in the outbox of database {{ $labels.database }}'
          description: 'Its jobs are not enqueued yet, and none is lost. `hourhand doctor` names the cause.'

      - alert: HourhandOutboxUnreadable
        expr: max by (job, database) (hourhand_outbox_up) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'No runner can read the outbox of database {{ $labels.database }}'
          description: 'Its jobs are not enqueued yet, and none is lost. `hourhand doctor` names the cause.'

      - alert: HourhandOutboxRefusedRows
        expr: max by (job, database) (hourhand_outbox_refused_rows) > 0
        labels:
          severity: warning
        annotations:
          summary: 'The outbox of database {{ $labels.database }} has refused rows: {{ $value }}'
          description: '`hourhand outbox list` shows why. Then use `hourhand outbox retry` or `hourhand outbox delete`.'

      - alert: HourhandVersionsDiffer
        expr: max by (job) (hourhand_version_differences{what=~"versions|refused|release"}) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'A deployment has not reached all runners'
          description: '`hourhand runner list` names the kinds, the versions and the runners.'

      - alert: HourhandStoreSlow
        # For each runner: many that are near the store would hide one that is far from it.
        expr: max by (job) (histogram_quantile(0.9, rate(hourhand_store_round_trip_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The store takes {{ $value | humanizeDuration }} for a heartbeat'
          description: 'Jobs start late. `hourhand doctor` measures the server, its disk and the network.'
