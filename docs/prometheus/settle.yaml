# Prometheus alert rules for the metrics of settleotel. Add this file to rule_files and adjust the thresholds.
groups:
  - name: settle
    rules:
      - alert: SettleDeadLetters
        expr: sum by (job, messaging_system_name, messaging_destination_name) (increase(settle_handled_messages_total{settle_outcome="dead-letter"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Messages of {{ $labels.messaging_destination_name }} were dead-lettered"
          description: "{{ $value | humanize }} in ten minutes. `settle dead list` groups them by cause."

      - alert: SettleDeadLettersWait
        expr: max by (job, messaging_system_name, messaging_destination_name) (settle_depth{settle_state="dead"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The dead-letter queue of {{ $labels.messaging_destination_name }} is not empty"
          description: "It has {{ $value }} messages. Redrive or delete them."

      - alert: SettleOldMessages
        expr: max by (job, messaging_system_name, messaging_destination_name) (settle_age_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.messaging_destination_name }} is {{ $value | humanizeDuration }} behind"
          description: "Its consumers, or the relay of an outbox, are too slow or stuck."

      - alert: SettleNotConsuming
        # The second part covers queues whose processes are all down, for a day after their last scrape.
        expr: >-
          sum by (job, messaging_system_name, messaging_destination_name) (settle_open_sessions) == 0
          or (
            0 * count by (job, messaging_system_name, messaging_destination_name) (last_over_time(settle_open_sessions[1d]))
            unless count by (job, messaging_system_name, messaging_destination_name) (settle_open_sessions)
          )
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Nothing consumes {{ $labels.messaging_destination_name }}"
          description: "The service is down or paused, or the server is unavailable or rejects the consumer. Check the service's log."

      - alert: SettleSessionsLost
        expr: sum by (job, messaging_system_name, messaging_destination_name) (increase(settle_lost_sessions_total[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Connections to {{ $labels.messaging_destination_name }} fail repeatedly"
          description: "{{ $value | humanize }} in 15 minutes. The service's log has the reasons."

      - alert: SettleParked
        expr: sum by (job, messaging_system_name, messaging_destination_name) (settle_parked_messages) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The server rejects settlements for {{ $labels.messaging_destination_name }}"
          description: "{{ $value }} messages are handled but not settled, and will be redelivered after a restart. The service's log has the reason."
