# Alert rules for Prometheus: add this file to `rule_files`. docs/operations/runbook.md says what to do for each alert.
#
# Nodes with the same labels `cluster`, `namespace` and `job` count as one cluster. Only `job` must be set. The rules find
# every cluster that has answered within the last day. The job `flotilla` is expected even if it has never answered: if
# yours has another name, change it in the first two rules.
#
# A faulty node's own metrics can be frozen, so several rules read those of the leader. A replaced leader may still claim
# to be the leader. The rules recognise it by its term, which is below the median. They repeat this condition, because recording rules
# would collide if several releases of the chart share one Prometheus.
groups:
  - name: flotilla
    rules:
      # Needs action now.
      - alert: FlotillaNodeDown
        expr: |
          up{job="flotilla"} == 0
          or (up == 0 and on (cluster, namespace, job, instance) last_over_time(flotilla_raft_is_leader[1d]))
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer. If another of three nodes fails, the cluster has no quorum"
          runbook: docs/operations/runbook.md#flotillanodedown
      - alert: FlotillaNoNodes
        # Discovery drops a pod that is deleted or has no address. All its series end, including `up`.
        expr: |
          (
            group by (cluster, namespace, job) (last_over_time(flotilla_raft_is_leader[1d]))
            unless on (cluster, namespace, job) flotilla_raft_is_leader
          )
          or on (job) absent(up{job="flotilla"})
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "no node of the cluster answers, or Prometheus finds none"
          runbook: docs/operations/runbook.md#flotillanonodes
      - alert: FlotillaVoterDown
        # Without a leader, `min` counts: a node that is cut off sees all others as down. A node that has not joined knows no voters.
        expr: |
          max by (cluster, namespace, job) (
            flotilla_members_down{role="voter"} and ignoring (role) flotilla_raft_is_leader == 1
            unless ignoring (role) flotilla_raft_term < on (cluster, namespace, job) group_left () quantile by (cluster, namespace, job) (0.5, flotilla_raft_term)
          ) > 0
          or min by (cluster, namespace, job) (flotilla_members_down{role="voter"} and flotilla_members{role="voter"} > 0) > 0
        for: 3m
        labels: { severity: page }
        annotations:
          summary: "voters that are down: {{ $value }}. Start them, because the cluster can lose its quorum if more fail"
          runbook: docs/operations/runbook.md#flotillavoterdown
      - alert: FlotillaNodeExcluded
        # Counts the nodes that answer, because the cluster forgets a silent learner. FlotillaVoterDown covers the voters.
        expr: |
          count by (cluster, namespace, job) (flotilla_raft_is_leader) - max by (cluster, namespace, job) (
            sum without (role) (flotilla_members) - ignoring (role) flotilla_members_down{role="learner"}
            and flotilla_raft_is_leader == 1
            unless flotilla_raft_term < on (cluster, namespace, job) group_left () quantile by (cluster, namespace, job) (0.5, flotilla_raft_term)
          ) > 0
        for: 3m
        labels: { severity: page }
        annotations:
          summary: "nodes that are running but are not live cluster members: {{ $value }}. Check their disks and their connections to the leader"
          runbook: docs/operations/runbook.md#flotillanodeexcluded
      - alert: FlotillaOutOfService
        # Without a leader, the surviving nodes can be out of service too. They are not the cause, and FlotillaNoLeader fires.
        expr: flotilla_out_of_service == 1 and on (cluster, namespace, job) flotilla_raft_is_leader == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} serves no clients because of a fault. Its /readyz names the cause"
          runbook: docs/operations/runbook.md#flotillaoutofservice
      - alert: FlotillaDiskHangs
        expr: flotilla_raft_open_sync_seconds > 10
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has waited {{ $value | humanizeDuration }} for its disk"
          runbook: docs/operations/runbook.md#flotilladiskhangs
      - alert: FlotillaCrashLoop
        # Three restarts can be planned: a change of keys takes three rollouts.
        expr: changes(process_start_time_seconds[15m]) > 3 and last_over_time(flotilla_raft_is_leader[15m])
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes"
          runbook: docs/operations/runbook.md#flotillacrashloop
      - alert: FlotillaNoLeader
        # A leader with an old term still counts if more nodes answer than it has members: it leads a second cluster.
        expr: |
          sum by (cluster, namespace, job) (
            flotilla_raft_is_leader unless (
              flotilla_raft_term < on (cluster, namespace, job) group_left () quantile by (cluster, namespace, job) (0.5, flotilla_raft_term)
              unless sum without (role) (flotilla_members)
                < on (cluster, namespace, job) group_left () count by (cluster, namespace, job) (flotilla_raft_is_leader)
            )
          ) != 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "the cluster has no leader, or more than one node claims to be the leader. Joins, connection attempts and replicated emits fail"
          runbook: docs/operations/runbook.md#flotillanoleader
      - alert: FlotillaChangesRefused
        expr: rate(flotilla_raft_changes_refused_total[5m]) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} rejects changes because the cluster has no quorum or is overloaded"
          runbook: docs/operations/runbook.md#flotillachangesrefused
      - alert: FlotillaNoWorkers
        expr: |
          sum by (cluster, namespace, job) (flotilla_workers) == 0
          and on (cluster, namespace, job) flotilla_gateway_enabled == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "no worker is connected to any node. New clients are rejected, and client events are waiting"
          runbook: docs/operations/runbook.md#flotillanoworkers
      - alert: FlotillaNoTokenKeys
        expr: flotilla_jwks_failing == 1 and flotilla_jwks_keys == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot load auth.jwks, so it rejects all tokens from the identity provider"
          runbook: docs/operations/runbook.md#flotillanotokenkeys
      - alert: FlotillaWebhookFails
        expr: |
          sum by (cluster, namespace, job) (rate(flotilla_webhook_events_total{outcome="failed"}[5m]))
            / sum by (cluster, namespace, job) (rate(flotilla_webhook_events_total[5m])) > 0.1
          unless max by (cluster, namespace, job) (max_over_time(sum by (cluster, namespace, job, event) (flotilla_event_clients_with_failures)[5m:15s])) < 3
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the webhook fails for {{ $value | humanizePercentage }} of client events. Those events get no ack"
          runbook: docs/operations/runbook.md#flotillawebhookfails
      - alert: FlotillaHandlersFail
        # One client must not page.
        expr: sum by (cluster, namespace, job, event) (flotilla_event_clients_failing) >= 3
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "handlers fail in 20 % or more of their calls for {{ if and $labels.event (ne $labels.event \"other\") }}the event {{ $labels.event }}{{ else }}an event that flotilla status names{{ end }}"
          runbook: docs/operations/runbook.md#flotillahandlersfail
      - alert: FlotillaAcksStopped
        expr: sum by (cluster, namespace, job, event) (flotilla_event_clients_stalled) >= 3
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "acks have stopped for {{ if and $labels.event (ne $labels.event \"other\") }}the event {{ $labels.event }}{{ else }}an event that flotilla status names{{ end }}"
          runbook: docs/operations/runbook.md#flotillaacksstopped
      - alert: FlotillaWorkersCrash
        expr: sum by (cluster, namespace, job) (increase(flotilla_workers_lost_total[10m])) >= 3
        labels: { severity: page }
        annotations:
          summary: "workers have crashed or lost their connection {{ $value | printf \"%.0f\" }} times in 10 minutes"
          runbook: docs/operations/runbook.md#flotillaworkerscrash
      - alert: FlotillaCertificateExpires
        expr: flotilla_certificate_expiry_timestamp_seconds - time() < 86400
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "the certificate in {{ $labels.setting }} on {{ $labels.instance }} expires within a day, or has expired"
          runbook: docs/operations/runbook.md#flotillacertificateexpires
      # Needs action within a day.
      - alert: FlotillaCertificateExpiresSoon
        expr: 86400 <= flotilla_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the certificate in {{ $labels.setting }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operations/runbook.md#flotillacertificateexpiressoon
      - alert: FlotillaNodesMissing
        # A cluster forgets a silent learner after ten minutes, so the nodes are also compared with those of the last hour.
        # That part ignores a planned change: at least three nodes stay, and members were down for less than five minutes.
        expr: |
          count by (cluster, namespace, job) (flotilla_raft_is_leader)
            < max by (cluster, namespace, job) (sum without (role) (flotilla_members))
          or (
            count by (cluster, namespace, job) (flotilla_raft_is_leader)
              < max_over_time(count by (cluster, namespace, job) (flotilla_raft_is_leader)[1h:1m])
            unless (
              count by (cluster, namespace, job) (flotilla_raft_is_leader) >= 3
              and sum_over_time((max by (cluster, namespace, job) (flotilla_members_down) > bool 0)[1h:1m]) < 5
            )
          )
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a node is missing. Nodes that answer: {{ $value }}"
          runbook: docs/operations/runbook.md#flotillanodesmissing
      - alert: FlotillaPeersMissing
        # A faulty node is missing for all others. So this names only the nodes with the fewest peers, or one that is out of service.
        expr: |
          flotilla_peers_up
            < on (cluster, namespace, job) group_left () count by (cluster, namespace, job) (flotilla_peers_up) - 1
          and flotilla_peers_up == on (cluster, namespace, job) group_left () min by (cluster, namespace, job) (flotilla_peers_up)
          unless (flotilla_out_of_service == 0 and on (cluster, namespace, job) flotilla_out_of_service == 1)
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot reach all other nodes"
          runbook: docs/operations/runbook.md#flotillapeersmissing
      - alert: FlotillaFallsBehind
        # A node that gets no entries does not know of new ones. So each node is compared with the one that knows most.
        expr: |
          max by (cluster, namespace, job) (flotilla_raft_commit_index offset 1m)
            - on (cluster, namespace, job) group_right () flotilla_raft_applied_index > 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} log entries that are older than a minute"
          runbook: docs/operations/runbook.md#flotillafallsbehind
      - alert: FlotillaMemberLags
        # More than four of ten minutes, in place of `for`: the lag is 0 while the cluster is idle or the member is down.
        expr: |
          count_over_time(max by (cluster, namespace, job) (
            flotilla_members_lag_seconds > 0.15 and flotilla_raft_is_leader == 1
            unless flotilla_raft_term < on (cluster, namespace, job) group_left () quantile by (cluster, namespace, job) (0.5, flotilla_raft_term)
          )[10m:15s]) > 16
        labels: { severity: ticket }
        annotations:
          summary: "a member takes 200 ms or more to store log entries. Its disk or its connection to the leader is slow"
          runbook: docs/operations/runbook.md#flotillamemberlags
      - alert: FlotillaMemberFlaps
        # Restarts and scaling also change the number of members that are down.
        expr: |
          max by (cluster, namespace, job) (
            changes(flotilla_members_down[15m]) > 5 and changes(flotilla_members[15m]) == 0
            and ignoring (role) flotilla_raft_is_leader == 1
          )
          unless on (cluster, namespace, job) time() - process_start_time_seconds < 20 * 60
        labels: { severity: ticket }
        annotations:
          summary: "a member keeps dropping out of the cluster without a restart. Check its disk and its network"
          runbook: docs/operations/runbook.md#flotillamemberflaps
      - alert: FlotillaClockWrong
        # A node's own value adds its name.
        expr: |
          abs(flotilla_clock_offset_seconds) > 5
          or on (cluster, namespace, job) max by (cluster, namespace, job) (
            flotilla_members_clock_offset_seconds > 5 and flotilla_raft_is_leader == 1
            unless flotilla_raft_term < on (cluster, namespace, job) group_left () quantile by (cluster, namespace, job) (0.5, flotilla_raft_term)
          )
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "the clock of {{ or $labels.instance \"a member\" }} differs from the cluster's time by {{ $value | humanizeDuration }}"
          runbook: docs/operations/runbook.md#flotillaclockwrong
      - alert: FlotillaSnapshotDamaged
        # `increase` misses what a node has counted before its first scrape.
        expr: |
          increase(flotilla_raft_snapshots_damaged_total[1h]) > 0
          or (flotilla_raft_snapshots_damaged_total > 0 unless time() - process_start_time_seconds > 3600)
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has found a damaged snapshot file. Check its disk"
          runbook: docs/operations/runbook.md#flotillasnapshotdamaged
      - alert: FlotillaTornWrite
        expr: flotilla_raft_torn_writes_total > 0 unless time() - process_start_time_seconds > 3600
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has dropped a half-written record at startup. Its machine has crashed or lost power"
          runbook: docs/operations/runbook.md#flotillatornwrite
      - alert: FlotillaRecoveryWindowShort
        expr: min by (cluster, namespace, job) (flotilla_recovery_window_coverage_ratio) < 0.95
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "a recovery window covers only {{ $value | humanizePercentage }} of its max_age. Raise its max_bytes"
          runbook: docs/operations/runbook.md#flotillarecoverywindowshort
      - alert: FlotillaTableFillsUp
        # One alert for each table, because all nodes report the replicated ones.
        expr: max by (cluster, namespace, job, table) (flotilla_table_usage_ratio) >= 0.8
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "the table {{ $labels.table }} is {{ $value | humanizePercentage }} full. flotilla status says what to do"
          runbook: docs/operations/runbook.md#flotillatablefillsup
      - alert: FlotillaPresenceBacklog
        # The leader's value, because a node that is cut off keeps an old copy of the queue.
        expr: |
          max by (cluster, namespace, job) (
            flotilla_presence_queue_age_seconds and flotilla_raft_is_leader == 1
            unless flotilla_raft_term < on (cluster, namespace, job) group_left () quantile by (cluster, namespace, job) (0.5, flotilla_raft_term)
          ) > 60
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: "presence events reach the backend {{ $value | humanizeDuration }} late, so its list of online users is outdated"
          runbook: docs/operations/runbook.md#flotillapresencebacklog
      - alert: FlotillaLoginsRefused
        expr: sum by (cluster, namespace, job) (flotilla_logins_failing) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "connection attempts used to succeed, but nearly all are now rejected. flotilla watch --all --event connect shows why"
          runbook: docs/operations/runbook.md#flotillaloginsrefused
      - alert: FlotillaConnectionHandlersFail
        expr: sum by (cluster, namespace, job) (flotilla_connection_handlers_failing) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "20 % or more of the connection handlers fail. flotilla watch --all --event connect shows the error"
          runbook: docs/operations/runbook.md#flotillaconnectionhandlersfail
      - alert: FlotillaSomeHandlersFail
        # A node judges each event name by itself. The counters add events that are too rare for one node to judge.
        expr: |
          (
            sum by (cluster, namespace, job, event) (flotilla_event_names_failing) > 0
            or (
              sum by (cluster, namespace, job, event) (increase(flotilla_events_failed_total[5m])) >= 10
                > 0.2 * sum by (cluster, namespace, job, event) (increase(flotilla_events_total[5m]))
            )
            or on (cluster, namespace, job) sum by (cluster, namespace, job) (rate(flotilla_webhook_events_total{outcome="failed"}[5m]))
              / sum by (cluster, namespace, job) (rate(flotilla_webhook_events_total[5m])) > 0.1
          )
          unless on (cluster, namespace, job) max_over_time(sum by (cluster, namespace, job, event) (flotilla_event_clients_failing)[6m:15s]) >= 3
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "handlers or the webhook often fail, perhaps only for one client. flotilla watch --all shows the errors"
          runbook: docs/operations/runbook.md#flotillasomehandlersfail
      - alert: FlotillaAcksMissing
        expr: |
          sum by (cluster, namespace, job, event) (flotilla_event_names_stalled) > 0
          unless sum by (cluster, namespace, job, event) (flotilla_event_clients_stalled) >= 3
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "acks that used to arrive are missing for {{ if and $labels.event (ne $labels.event \"other\") }}the event {{ $labels.event }}{{ else }}an event that flotilla status names{{ end }}"
          runbook: docs/operations/runbook.md#flotillaacksmissing
      - alert: FlotillaAcksSlow
        expr: sum by (cluster, namespace, job, event) (flotilla_event_names_slow) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "acks are much slower than usual for {{ if and $labels.event (ne $labels.event \"other\") }}the event {{ $labels.event }}{{ else }}an event that flotilla status names{{ end }}"
          runbook: docs/operations/runbook.md#flotillaacksslow
      - alert: FlotillaEventsWait
        # The node reports only waits that have lasted, so this rule fires at once.
        expr: |
          flotilla_event_wait_seconds >= 5
          unless flotilla_event_wait_seconds{cause="handlers"} <= ignoring (cause) group_left () flotilla_event_expected_wait_seconds
        labels: { severity: ticket }
        annotations:
          summary: "client events at {{ $labels.instance }} wait {{ $value | humanizeDuration }} for {{ $labels.cause }}. flotilla status names the worker or node"
          runbook: docs/operations/runbook.md#flotillaeventswait
      - alert: FlotillaWorkerOverloaded
        expr: flotilla_workers_overloaded > 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "a worker at {{ $labels.instance }} is overloaded, so its clients wait. flotilla status names it"
          runbook: docs/operations/runbook.md#flotillaworkeroverloaded
      - alert: FlotillaSecondWorker
        expr: |
          sum by (cluster, namespace, job) (flotilla_workers) > 1
          and on (cluster, namespace, job) flotilla_gateway_one_process == 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "the application must run as a single process, but {{ $value }} workers are running, each with its own data"
          runbook: docs/operations/runbook.md#flotillasecondworker
      - alert: FlotillaWebhookBacklog
        expr: flotilla_webhook_queue_age_seconds >= 10
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "client events have waited {{ $value | humanizeDuration }} at {{ $labels.instance }} for the webhook"
          runbook: docs/operations/runbook.md#flotillawebhookbacklog
      - alert: FlotillaTokenKeysOld
        expr: flotilla_jwks_failing == 1 and flotilla_jwks_keys > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot load auth.jwks, and still uses the keys that it loaded earlier"
          runbook: docs/operations/runbook.md#flotillatokenkeysold
      - alert: FlotillaDiskFillsUp
        expr: flotilla_disk_free_bytes and flotilla_disk_low == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the disk of {{ $labels.instance }} has only {{ $value | humanize }}B left. The node exits when it is full"
          runbook: docs/operations/runbook.md#flotilladiskfillsup
      - alert: FlotillaSlowDisk
        expr: |
          histogram_quantile(0.9, rate(flotilla_raft_sync_duration_seconds_bucket[5m])) > 0.1
          or histogram_quantile(0.99, rate(flotilla_raft_proposal_duration_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "syncs or commits take {{ $value | humanizeDuration }} on {{ $labels.instance }}. The usual cause is a slow disk"
          runbook: docs/operations/runbook.md#flotillaslowdisk
      - alert: FlotillaLeaderChanges
        # Each restart excuses one more change.
        expr: |
          increase(flotilla_raft_leader_changes_total[15m]) > 3
          unless increase(flotilla_raft_leader_changes_total[15m])
            <= on (cluster, namespace, job) group_left () 3 + sum by (cluster, namespace, job) (changes(process_start_time_seconds[20m]))
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | printf \"%.0f\" }} leader changes in 15 minutes"
          runbook: docs/operations/runbook.md#flotillaleaderchanges
      - alert: FlotillaRelaysFail
        expr: rate(flotilla_relay_failures_total{reason="unreachable"}[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a node does not answer requests that {{ $labels.instance }} relays. The affected clients reconnect"
          runbook: docs/operations/runbook.md#flotillarelaysfail
      - alert: FlotillaTooManyClients
        expr: increase(flotilla_client_streams_refused_total[5m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has no file descriptors left for new clients"
          runbook: docs/operations/runbook.md#flotillatoomanyclients
      - alert: FlotillaSlowConsumers
        expr: rate(flotilla_connections_closed_total{reason="slow_consumer"}[5m]) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "clients of {{ $labels.instance }} are disconnected because they read too slowly"
          runbook: docs/operations/runbook.md#flotillaslowconsumers
      - alert: FlotillaNamesakes
        expr: flotilla_namesakes > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "another node has the same node.name as {{ $labels.instance }}"
          runbook: docs/operations/runbook.md#flotillanamesakes
