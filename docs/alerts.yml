# Alerting rules for Prometheus. Add this file to `rule_files`, and adjust the thresholds to your traffic.
#
# Every process reports the gauges of shared state, so the rules take their maximum. Counters are summed.
# Failure and loss counters are registered at zero, so that Prometheus sees the first incident as an increase.
#
# To test the rules against real incidents, run `scripts/test --all --only case_studies --name alerts`.
groups:
  - name: patterns
    rules:
      # Work that waits for an operator. These alerts last until it is settled.
      - alert: SagaParked
        expr: |
          max by (job, name) (patterns_saga_parked_now) > 0
            or sum by (job, name) (increase(patterns_saga_ended{outcome="parked"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "A saga of {{ $labels.name }} is parked. Fix the cause, and settle it with `patterns saga`."

      - alert: DeadLetters
        expr: |
          max by (job, name, group) (patterns_streams_dead_now) > 0
            or sum by (job, name, group) (increase(patterns_streams_entries{outcome="dead"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.group }} gave up records or jobs of {{ $labels.name }}. Fix the cause, and run `patterns streams redrive` or `patterns jobs retry`."

      - alert: EventStreamParked
        expr: max by (job, reader) (patterns_cqrs_parked_now) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.reader }} cannot apply an event. Fix the cause, and call `replay`."

      # Data that is gone.
      - alert: SagaRecordsLost
        expr: sum by (job, name) (increase(patterns_saga_troubles{outcome="lost"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "The log of {{ $labels.name }} lost records, or was down when a saga started. Check its server and its replication."

      - alert: EventsLost
        expr: sum by (job) (increase(patterns_cqrs_lost[5m])) > 0 or sum by (job) (increase(patterns_cqrs_discarded[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "An event store lost events, for example in a failover. Rebuild its views, and check its reactors."

      - alert: StreamRecordsLost
        expr: |
          sum by (job, name) (increase(patterns_streams_entries{outcome="lost"}[5m])) > 0
            or sum by (job, name) (increase(patterns_streams_hints{outcome=~"expired|refused"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Records of {{ $labels.name }} were deleted before they were handled, or its hints became dead letters."

      - alert: NotificationsLost
        expr: sum by (job, channel) (increase(patterns_notification_messages{outcome=~"dead|expired"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Messages on {{ $labels.channel }} were given up or expired. Look at the dead letters."

      - alert: SubscriptionHasGaps
        expr: sum by (job) (increase(patterns_pubsub_received{outcome=~"lost|gaps"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A subscriber missed messages. If you use `Overflow::Conflate`, remove `lost` from this rule."

      - alert: CacheInvalidationsLost
        expr: sum by (job, name) (increase(patterns_cache_events{outcome="invalidations_dropped"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The cache {{ $labels.name }} may serve old values until they expire. Clear it if that takes too long."

      # Work that falls behind.
      - alert: StreamBacklogIsOld
        expr: max by (job, name, group) (patterns_streams_oldest_waiting_seconds{group!="redrive",group!=""}) > 900
        labels: { severity: warning }
        annotations:
          summary: "A record or a job of {{ $labels.name }} has waited for {{ $labels.group }} for more than 15 minutes."

      - alert: ScheduledJobsAreOverdue
        expr: max by (job, name) (patterns_streams_overdue_seconds) > 60
        labels: { severity: warning }
        annotations:
          summary: "A job of {{ $labels.name }} has been due for over a minute, and no worker takes it. Start a worker for its kind, or see the workers' logs."

      - alert: EventStreamWaits
        expr: max by (job, reader) (patterns_cqrs_oldest_waiting_seconds) > 900
        labels: { severity: warning }
        annotations:
          summary: "An event has waited for {{ $labels.reader }} for more than 15 minutes. `waiting` shows why."

      - alert: EventReaderLags
        expr: max by (job, reader) (patterns_cqrs_lag) > 1000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.reader }} is {{ $value }} events behind. Its handler is slow, hangs or keeps failing."

      # Servers and services that fail.
      - alert: StreamAppendsFail
        expr: sum by (job, name) (increase(patterns_streams_entries{outcome="append_failed"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Appends or pushes to {{ $labels.name }} fail. Its server is down or full."

      - alert: BackendCallsFail
        expr: |
          sum by (job, backend) (increase(patterns_rate_limiter_decisions{outcome=~"unavailable|timeout"}[5m])) > 0
            or sum by (job, backend) (increase(patterns_saga_ended{outcome=~"unavailable|timeout"}[5m])) > 0
            or sum by (job, backend) (increase(patterns_cqrs_commands{outcome=~"unavailable|timeout"}[5m])) > 0
            or sum by (job, backend) (increase(patterns_pubsub_published{outcome=~"unavailable|timeout"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Calls to {{ $labels.backend }} fail or time out. Check its servers."

      - alert: RateLimiterStoreFails
        expr: sum by (job, policy) (increase(patterns_rate_limiter_decided_here[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Requests are decided without the shared limit, by the policy {{ $labels.policy }}. Check its server."

      - alert: CircuitStaysOpen
        expr: sum by (job, name) (increase(patterns_circuit_breaker_calls{outcome="rejected"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The circuit {{ $labels.name }} has been rejecting calls for 5 minutes. Check the service behind it."

      - alert: ServerErrors
        expr: sum by (job) (increase(patterns_http_requests{status="5xx"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} responds with server errors. Its log names the cause."
