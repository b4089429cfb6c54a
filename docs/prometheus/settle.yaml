# Prometheus alert rules for the metrics of settleotel. Add this file to rule_files and adjust the thresholds.
groups:
  - name: settle
    rules:
      # These two rules cover everything that `settle status` lists. Wake someone for SettleUrgent.
      # Both are silent when every process is down, which SettleNotConsuming reports.
      - alert: SettleUrgent
        expr: >-
          max by (job, settle_kind, settle_queue) (settle_problems{settle_severity="urgent"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Urgent: {{ $labels.settle_kind }} {{ $labels.settle_queue }}"
          description: "`settle status` has the evidence and the next step. See docs/on-call.md."

      - alert: SettleWarning
        expr: >-
          max by (job, settle_kind, settle_queue) (settle_problems{settle_severity="warning"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Can wait: {{ $labels.settle_kind }} {{ $labels.settle_queue }}"
          description: "`settle status` has the evidence and the next step. See docs/on-call.md."

      # The next four rules need no "for": a symptom has already lasted for settle.Attention.After.
      - alert: SettleStalled
        expr: >-
          max by (job, messaging_system_name, messaging_destination_name, settle_kind)
          (settle_symptoms{settle_kind=~"stalled|hung|unsettled|failing"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Due messages of {{ $labels.messaging_destination_name }} do not complete: {{ $labels.settle_kind }}"
          description: "`settle status` and the log line `needs attention` have the evidence. See docs/on-call.md."

      - alert: SettleJobsFailing
        expr: >-
          max by (job, messaging_system_name, messaging_destination_name, settle_kind)
          (settle_symptoms{settle_kind=~"failing-jobs|unhandled-type|looping|dropping"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "Messages of {{ $labels.messaging_destination_name }} keep failing: {{ $labels.settle_kind }}"
          description: "`settle status` and the log line `needs attention` have the evidence. See docs/on-call.md."

      - alert: SettleServiceFailing
        expr: >-
          max by (job, settle_service) (settle_symptoms{settle_kind="service"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.settle_service }} fails or hangs"
          description: "`settle status` and the log line `needs attention` have the evidence. See docs/on-call.md."

      - alert: SettleBatchStalled
        expr: >-
          max by (job, settle_service) (settle_symptoms{settle_kind="stalled-batch"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "Job batches make no progress"
          description: "`settle status` and the log line `needs attention` have the evidence. See docs/on-call.md."

      - alert: SettleCrashedMessages
        # The counter appears with its first use, which increase() does not see.
        expr: >-
          sum by (job, messaging_system_name, messaging_destination_name) (
            increase(settle_crashed_messages_total[10m]) > 0
            or settle_crashed_messages_total unless settle_crashed_messages_total offset 10m
          )
          unless on (job, messaging_system_name, messaging_destination_name) settle_exempt{settle_reason="disabled"}
        labels: { severity: warning }
        annotations:
          summary: "A message of {{ $labels.messaging_destination_name }} was running at repeated crashes"
          description: "It was dead-lettered. Fix the handler before you redrive it."

      - alert: SettleCrashLoop
        # The default registry of the Prometheus client has process_start_time_seconds.
        expr: >-
          changes(process_start_time_seconds[15m]) >= 3
          and on (job, instance) last_over_time(settle_open_sessions[15m])
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} restarts repeatedly"
          description: "Check its log. If a message causes the crashes, set Options.MaxCrashes."

      - alert: SettleDeadLetters
        expr: >-
          sum by (job, messaging_system_name, messaging_destination_name) (increase(settle_handled_messages_total{settle_outcome="dead-letter"}[10m])) > 0
          unless on (job, messaging_system_name, messaging_destination_name) settle_exempt{settle_reason="disabled"}
        labels: { severity: warning }
        annotations:
          summary: "Messages of {{ $labels.messaging_destination_name }} were dead-lettered"
          description: "{{ $value | humanize }} in ten minutes. `settle dead list` groups them by cause."

      - alert: SettleDeadLettersWait
        expr: >-
          max by (job, messaging_system_name, messaging_destination_name) (settle_depth{settle_state="dead"}) > 0
          unless on (job, messaging_system_name, messaging_destination_name) settle_exempt{settle_reason="disabled"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The dead-letter queue of {{ $labels.messaging_destination_name }} is not empty"
          description: "It has {{ $value }} messages. Redrive or delete them."

      - alert: SettleOldMessages
        # A backlog is not reported under a limit, or while it drains within a day. A queue table counts up to
        # 100,000 rows. Beyond that, an import has acks and an age that rises as fast as time passes.
        expr: >-
          max by (job, messaging_system_name, messaging_destination_name) (settle_age_seconds) > 300
          unless on (job, messaging_system_name, messaging_destination_name) last_over_time(settle_exempt[5m])
          unless on (job, messaging_system_name, messaging_destination_name) (
            deriv(settle_depth{settle_state="ready"}[5m]) < -settle_depth{settle_state="ready"} / 86400
          )
          unless on (job, messaging_system_name, messaging_destination_name) (
            settle_depth{settle_state="ready"} == 100000
            and on (job, messaging_system_name, messaging_destination_name) deriv(settle_age_seconds[2m]) > 0.9
            and on (job, messaging_system_name, messaging_destination_name) rate(settle_handled_messages_total{settle_outcome="ack"}[2m]) > 0
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.messaging_destination_name }} is {{ $value | humanizeDuration }} behind"
          description: "Its consumers, or the relay of an outbox, are too slow or stuck."

      - alert: SettleNotConsuming
        # The second part covers queues whose processes are all down, for a day after their last scrape.
        expr: >-
          sum by (job, messaging_system_name, messaging_destination_name) (settle_open_sessions) == 0
          unless on (job, messaging_system_name, messaging_destination_name) settle_exempt{settle_reason="disabled"}
          or (
            0 * count by (job, messaging_system_name, messaging_destination_name) (last_over_time(settle_open_sessions[1d]))
            unless count by (job, messaging_system_name, messaging_destination_name) (settle_open_sessions)
            unless on (job, messaging_system_name, messaging_destination_name) last_over_time(settle_exempt{settle_reason="disabled"}[1d])
          )
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Nothing consumes {{ $labels.messaging_destination_name }}"
          description: "The service is down or paused, or the server is unavailable or rejects the consumer. Check the service's log."

      - alert: SettleSessionsLost
        expr: >-
          sum by (job, messaging_system_name, messaging_destination_name) (increase(settle_lost_sessions_total[15m])) > 3
          unless on (job, messaging_system_name, messaging_destination_name) settle_exempt{settle_reason="disabled"}
        labels: { severity: warning }
        annotations:
          summary: "Connections to {{ $labels.messaging_destination_name }} fail repeatedly"
          description: "{{ $value | humanize }} in 15 minutes. The service's log has the reasons."

      - alert: SettleParked
        expr: >-
          sum by (job, messaging_system_name, messaging_destination_name) (settle_parked_messages) > 0
          unless on (job, messaging_system_name, messaging_destination_name) settle_exempt{settle_reason="disabled"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The server rejects settlements for {{ $labels.messaging_destination_name }}"
          description: "{{ $value }} messages are handled but not settled, and will be redelivered after a restart. The service's log has the reason."
