# promtool test rules alerts_test.yml
rule_files:
  - alerts.yml
evaluation_interval: 10s
tests:
  - name: backups fail
    interval: 1m
    input_series:
      - series: node_systemd_unit_state{instance="fails", name="trex-backup.service", state="inactive"}
        values: 1x4 0x90
      - series: node_systemd_unit_state{instance="recovers", name="trex-backup.service", state="inactive"}
        values: 1x4 0x9 1x80
      - series: kube_cronjob_created{namespace="new", cronjob="trex-backup"}
        values: 0x90
      - series: kube_cronjob_created{namespace="works", cronjob="trex-backup"}
        values: 0x90
      - series: kube_cronjob_status_last_successful_time{namespace="works", cronjob="trex-backup"}
        values: 0x59 3600x30
    alert_rule_test:
      - eval_time: 14m
        alertname: TrexBackupFails
      - eval_time: 30m
        alertname: TrexBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: fails, name: trex-backup.service, state: inactive}
            exp_annotations:
              summary: The backups on fails have failed or hung for 20 minutes
              description: '`journalctl -u trex-backup` on that machine says why.'
      - eval_time: 70m
        alertname: TrexBackupOld
      - eval_time: 85m
        alertname: TrexBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, namespace: new, cronjob: trex-backup}
            exp_annotations:
              summary: No backup in the namespace new has succeeded for 80 minutes
              description: '`kubectl -n new logs -l part=backup` says why.'
  - name: a journal has a corrupt segment until retention deletes it
    interval: 1m
    input_series:
      - series: trex_journal_corrupt{instance="v1"}
        values: 0 1 1 0
    alert_rule_test:
      - eval_time: 30s
        alertname: TrexJournalCorrupt
      - eval_time: 2m
        alertname: TrexJournalCorrupt
        exp_alerts:
          - exp_labels: {severity: warning, instance: v1}
            exp_annotations:
              summary: Voter v1 has a corrupt or missing segment in its journal
              description: Check its disk, and run `trex-voter verify` on its machine before you restart it. `trex doctor` says more.
      - eval_time: 3m
        alertname: TrexJournalCorrupt
  - name: old voters serve beside a recovery, first for a moment and then until they are stopped
    interval: 10s
    input_series:
      - series: trex_voter_rivals{instance="v1"}
        values: 0 2 0 0 0 0 3x17 0x12
    alert_rule_test:
      - eval_time: 50s
        alertname: TrexTwoClusters
      - eval_time: 3m
        alertname: TrexTwoClusters
        exp_alerts:
          - exp_labels: {severity: critical, instance: v1}
            exp_annotations:
              summary: Voter v1 finds a second cluster, which has missed a recovery
              description: The old voters accept writes and grant the same locks. `trex status` lists them. Stop them, unless the recovery was a practice or a mistake.
              manual: docs/troubleshooting.md#two-clusters-are-running
      - eval_time: 5m
        alertname: TrexTwoClusters
  - name: a voter keeps data that a recovery left out, until the file is moved
    interval: 1m
    input_series:
      - series: trex_voter_given_up_files{instance="v1"}
        values: 0 1 1 0
    alert_rule_test:
      - eval_time: 30s
        alertname: TrexRecoveryLostWrites
      - eval_time: 2m
        alertname: TrexRecoveryLostWrites
        exp_alerts:
          - exp_labels: {severity: warning, instance: v1}
            exp_annotations:
              summary: Voter v1 has saved data that a recovery left out
              description: The cluster may have lost acknowledged writes and revocations. `trex doctor` names the file. The alert clears when you move it out of the voter's directory.
              manual: docs/troubleshooting.md#a-recovery-has-lost-writes
      - eval_time: 3m
        alertname: TrexRecoveryLostWrites
  - name: heartbeats pass, and proposals do not
    interval: 10s
    input_series:
      - series: trex_commit_wait_seconds{job="trex-voters", instance="v1"}
        values: 0 0.5 3 0 10+10x10
      - series: trex_vote_wait_seconds{job="trex-voters", instance="v1", voter="2"}
        values: _ _ 3 stale 10+10x10
    alert_rule_test:
      - eval_time: 30s
        alertname: TrexNothingCommitted
      - eval_time: 1m
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
      - eval_time: 90s
        alertname: TrexVoterMissesProposals
      - eval_time: 2m
        alertname: TrexVoterMissesProposals
        exp_alerts:
          - exp_labels:
              severity: warning
              voter: "2"
            exp_annotations:
              summary: Voter 2 answers heartbeats, but not the proposals of the leader
              description: The cluster has lost a part of its reserve. `trex status` names the likely cause.
  - name: a disk stands still now and then
    interval: 10s
    input_series:
      - series: trex_journal_fsync_longest_seconds{instance="v1"}
        values: 0 1.5 3 3
    alert_rule_test:
      - eval_time: 10s
        alertname: TrexDiskStalls
      - eval_time: 20s
        alertname: TrexDiskStalls
        exp_alerts:
          - exp_labels: {severity: warning, instance: v1}
            exp_annotations:
              summary: The disk of voter v1 has stalled
              description: A sync has taken 3s. Check the disk, what else writes to it, and the log of the kernel.
  - name: two of three voters end
    interval: 10s
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 1x30
      - series: up{job="trex-voters", instance="v2"}
        values: 1 1 1 0x27
      - series: up{job="trex-voters", instance="v3"}
        values: 1 1 1 0x27
      - series: trex_ready{job="trex-voters", instance="v1"}
        values: 1 1 1 0x27
      - series: trex_ready{job="trex-voters", instance="v2"}
        values: 1 1 1 stale
      - series: trex_ready{job="trex-voters", instance="v3"}
        values: 1 1 1 stale
    alert_rule_test:
      - eval_time: 20s
        alertname: TrexNoMajority
      - eval_time: 40s
        alertname: TrexNoMajority
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: Writes fail, because fewer than a majority of the voters are ready
              description: 0 voters are ready. Start all voters that can be started, then run `trex status`.
              manual: docs/troubleshooting.md#writes-fail
      - eval_time: 3m
        alertname: TrexVoterDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: trex-voters
              instance: v2
            exp_annotations:
              summary: Voter v2 does not answer
              description: The cluster has lost a part of its reserve. Run `trex doctor`, which says what to do. If you removed the voter, remove it from the targets too.
          - exp_labels:
              severity: warning
              job: trex-voters
              instance: v3
            exp_annotations:
              summary: Voter v3 does not answer
              description: The cluster has lost a part of its reserve. Run `trex doctor`, which says what to do. If you removed the voter, remove it from the targets too.
  - name: all voters end
    interval: 10s
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 0x30
      - series: up{job="trex-voters", instance="v2"}
        values: 0x30
    alert_rule_test:
      - eval_time: 1m
        alertname: TrexNoMajority
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: Writes fail, because fewer than a majority of the voters are ready
              description: 0 voters are ready. Start all voters that can be started, then run `trex status`.
              manual: docs/troubleshooting.md#writes-fail
  - name: one voter of five ends
    interval: 10s
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 0x30
      - series: up{job="trex-voters", instance="v2"}
        values: 1x30
      - series: up{job="trex-voters", instance="v3"}
        values: 1x30
      - series: trex_ready{job="trex-voters", instance="v2"}
        values: 1x30
      - series: trex_ready{job="trex-voters", instance="v3"}
        values: 1x30
    alert_rule_test:
      - eval_time: 4m
        alertname: TrexNoMajority
  - name: a disk fills up
    interval: 10s
    input_series:
      - series: trex_disk_free_bytes{instance="v1"}
        values: 1000 300x20
      - series: trex_disk_free_min_bytes{instance="v1"}
        values: 100x21
    alert_rule_test:
      - eval_time: 2m
        alertname: TrexDiskFull
      - eval_time: 2m
        alertname: TrexDiskNearlyFull
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: v1
            exp_annotations:
              summary: The disk of voter v1 is nearly full
              description: 300B are free.
  - name: a voter that hears nobody is cut off, and the others are not
    interval: 10s
    input_series:
      - series: trex_ready{job="trex-voters", instance="v1"}
        values: 1x30
      - series: trex_ready{job="trex-voters", instance="v3"}
        values: 0x30
      - series: trex_peer_heard_age_seconds{instance="v1", voter="2"}
        values: 1x30
      - series: trex_peer_heard_age_seconds{instance="v1", voter="3"}
        values: 0+10x30
      - series: trex_peer_heard_age_seconds{instance="v3", voter="1"}
        values: 0+10x30
    alert_rule_test:
      - eval_time: 3m
        alertname: TrexVoterCutOff
        exp_alerts:
          - exp_labels:
              severity: warning
              voter: "3"
            exp_annotations:
              summary: Messages of voter 3 do not reach 1 of the others
              description: Run `trex status`, which may name the cause. If the voter runs and is not dormant, possible causes are the network, a firewall (peer_port), a wrong address or clock, and outdated or revoked credentials.
  - name: one restart is no alarm, three are
    interval: 1m
    input_series:
      - series: process_start_time_seconds{job="trex-voters", instance="v1"}
        values: 1 2 2 3 4
    alert_rule_test:
      - eval_time: 2m
        alertname: TrexVoterRestarts
      - eval_time: 4m
        alertname: TrexVoterRestarts
        exp_alerts:
          - exp_labels:
              severity: warning
              job: trex-voters
              instance: v1
            exp_annotations:
              summary: Voter v1 restarts again and again
              description: The end of its log says why it stops.
  - name: a quota is one alert from 80 %, however many voters report it
    interval: 1m
    input_series:
      - series: trex_quota_used{instance="v1", quota="keys"}
        values: 159999x3 160000x3
      - series: trex_quota_used{instance="v2", quota="keys"}
        values: 159999x3 160000x3
      - series: trex_quota_limit{instance="v1", quota="keys"}
        values: 200000x7
      - series: trex_quota_limit{instance="v2", quota="keys"}
        values: 200000x7
    alert_rule_test:
      - eval_time: 3m
        alertname: TrexQuotaNearlyUsed
      - eval_time: 6m
        alertname: TrexQuotaNearlyUsed
        exp_alerts:
          - exp_labels:
              severity: warning
              quota: keys
            exp_annotations:
              summary: The cluster uses 80% of its limit of keys
              description: Writes that would exceed the limit are rejected, and no setting raises it. Remove what is no longer needed.
  - name: replicas differ, and a snapshot fails
    interval: 10s
    input_series:
      - series: trex_diverged_slot{job="trex-voters", instance="v1"}
        values: 0 0 2048x20
      - series: trex_listener_diverged_slot{job="trex-voters", instance="v1", listener="web"}
        values: _ _ 1024x20
      - series: trex_agent_problem{job="trex-voters", instance="v1", listener="agent-a", problem="stale_file", tables="files.upstreams"}
        values: _ _ 1x20
      - series: trex_agent_problem{job="trex-voters", instance="v2", listener="agent-a", problem="stale_file", tables="files.upstreams"}
        values: _ _ 1x20
      - series: trex_agent_problem{job="trex-voters", instance="v1", listener="agent-b", problem="reload_refused"}
        values: _ _ 1x20
      - series: trex_agent_problem{job="trex-voters", instance="v1", listener="agent-c", problem="idle_ring", tables="files.jobs"}
        values: 1x20
      - series: trex_snapshots_differ_slot{job="trex-voters", instance="v1"}
        values: 0 0 7x20
      - series: trex_snapshot_failed{job="trex-voters", instance="v1"}
        values: 0 0 1x20
    alert_rule_test:
      - eval_time: 10s
        alertname: TrexVotersDiffer
      - eval_time: 20s
        alertname: TrexVotersDiffer
        exp_alerts:
          - exp_labels: {severity: critical, job: trex-voters, instance: v1}
            exp_annotations:
              summary: Voter v1 has other results or another state than another voter
              description: First seen at slot 2048. Back up every voter before you restart or replace any, because a majority may be wrong. `trex status` says how.
              manual: docs/troubleshooting.md#replicas-differ
      - eval_time: 20s
        alertname: TrexListenerDiffers
        exp_alerts:
          - exp_labels: {severity: critical, listener: web}
            exp_annotations:
              summary: Listener web has other results or another state than the voters
              description: Save its data before you restart it, because it may hold the only right copy. `trex status` says how.
              manual: docs/troubleshooting.md#replicas-differ
      - eval_time: 10s
        alertname: TrexAgentHasProblem
      - eval_time: 20s
        alertname: TrexAgentHasProblem
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, listener: agent-a, problem: stale_file, tables: files.upstreams}
            exp_annotations:
              summary: 'agent-a has the problem stale_file: files.upstreams'
              description: For the cause, run `trex agent status` on that machine, or read the log of its `trex render`, or of an agent that cannot start. `trex listeners` shows all agents that have a problem.
          - exp_labels: {severity: warning, job: trex-voters, listener: agent-b, problem: reload_refused}
            exp_annotations:
              summary: agent-b has the problem reload_refused
              description: For the cause, run `trex agent status` on that machine, or read the log of its `trex render`, or of an agent that cannot start. `trex listeners` shows all agents that have a problem.
      - eval_time: 2m
        alertname: TrexSnapshotsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, instance: v1}
            exp_annotations:
              summary: Voter v1 writes other snapshots than another voter
              description: Either your `snapshot` method writes equal states as different bytes, or the states differ. Run `trex status`.
      - eval_time: 2m
        alertname: TrexSnapshotFails
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, instance: v1}
            exp_annotations:
              summary: Voter v1 cannot write a snapshot
              description: Its journal grows until it can. Never delete it. `trex status` names the attribute or the error.
  - name: an agent with files is silent, and another only for a moment
    interval: 15s
    input_series:
      - series: trex_agent_silent{job="trex-voters", instance="v1", listener="edge7"}
        values: 1x8 stale
      - series: trex_agent_silent{job="trex-voters", instance="v2", listener="edge7"}
        values: 1x8 stale
      - series: trex_agent_silent{job="trex-voters", instance="v1", listener="edge8"}
        values: _ _ _ 1 1 stale
    alert_rule_test:
      - eval_time: 1m
        alertname: TrexAgentSilent
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, listener: edge7}
            exp_annotations:
              summary: edge7 has fallen silent, so its files or its DNS may be out of date
              description: Start its agent or `trex render` again, or repair its network. The voters forget it after 15 minutes, so the end of this alert does not mean that it is back.
      - eval_time: 3m
        alertname: TrexAgentSilent
  - name: an agent answers SERVFAIL for long, and another only at its start
    interval: 1m
    input_series:
      - series: trex_dns_answers_total{job="trex-agents", instance="a1", code="SERVFAIL"}
        values: 0+20x8 160x10
      - series: trex_dns_answers_total{job="trex-agents", instance="a2", code="SERVFAIL"}
        values: 0 20x18
      - series: trex_dns_answers_total{job="trex-agents", instance="a2", code="NXDOMAIN"}
        values: 0+20x18
    alert_rule_test:
      - eval_time: 4m
        alertname: TrexAgentDnsFails
      - eval_time: 7m
        alertname: TrexAgentDnsFails
        exp_alerts:
          - exp_labels: {severity: critical, job: trex-agents, instance: a1, code: SERVFAIL}
            exp_annotations:
              summary: The DNS of agent a1 answers SERVFAIL
              description: It has not reached the voters since its start, or its listener cannot start. For the cause, run `trex agent status` on that machine.
              manual: docs/troubleshooting.md#an-agent-has-a-problem
      - eval_time: 14m
        alertname: TrexAgentDnsFails
  - name: clients are relayed for a while
    interval: 1m
    input_series:
      - series: trex_relayed_clients{instance="v1"}
        values: 0 3x7 0x5
    alert_rule_test:
      - eval_time: 3m
        alertname: TrexClientsRelayed
      - eval_time: 7m
        alertname: TrexClientsRelayed
        exp_alerts:
          - exp_labels: {severity: warning, instance: v1}
            exp_annotations:
              summary: Clients reach voter v1 only through other voters
              description: Their requests still succeed. Possible causes are packet loss, a busy machine, a firewall, a missing route, and a host name that resolves to another address. Check the connection from the clients' machines to this voter's client_port.
      - eval_time: 11m
        alertname: TrexClientsRelayed
  - name: leases end late for a while
    interval: 1m
    input_series:
      - series: trex_leases_late_total{instance="v1"}
        values: 0 0 3x10
    alert_rule_test:
      - eval_time: 3m
        alertname: TrexLeasesLate
        exp_alerts:
          - exp_labels: {severity: warning, instance: v1}
            exp_annotations:
              summary: Leases end late at voter v1
              description: A dead holder keeps its lock for longer. As the leader, this voter was paused, overloaded or without a majority. Check the load of its machine.
      - eval_time: 10m
        alertname: TrexLeasesLate
  - name: an etcd endpoint is down, and another fails and refuses calls
    interval: 1m
    input_series:
      - series: trex_etcd_ready{instance="a"}
        values: 1 0x20
      - series: trex_etcd_calls_total{instance="b", method="Put", code="OK"}
        values: 0+100x20
      - series: trex_etcd_calls_total{instance="b", method="Put", code="UNAVAILABLE"}
        values: 0+10x20
      - series: trex_etcd_refused_total{instance="b", reason="quota"}
        values: 0+1x20
      - series: trex_etcd_refused_total{instance="b", reason="permission"}
        values: 0+1x20
    alert_rule_test:
      - eval_time: 1m
        alertname: TrexEtcdNotReady
      - eval_time: 3m
        alertname: TrexEtcdNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The etcd endpoint of a does not work
              description: The `/readyz` of its listener says why.
      - eval_time: 15m
        alertname: TrexEtcdCallsFail
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: Calls to the etcd endpoint of b fail
              description: Run `trex doctor` on its machine, and read its listener's log.
      - eval_time: 15m
        alertname: TrexEtcdAtLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, reason: quota}
            exp_annotations:
              summary: The etcd endpoint of b refuses calls at its limit of quota
              description: The errors that its clients get name the limit. See docs/add-ons/etcd.md.
  - name: a ring loses its nodes, and a listener that is behind raises no alert
    interval: 1m
    input_series:
      - series: trex_ready{job="trex-listeners", instance="a"}
        values: 1x20
      - series: trex_ready{job="trex-listeners", instance="b"}
        values: 1x20
      - series: trex_ready{job="trex-listeners", instance="behind"}
        values: 0x20
      - series: trex_ring_short_share{job="trex-listeners", instance="a", ring="s", lack="degraded"}
        values: 1x20
      - series: trex_ring_short_share{job="trex-listeners", instance="a", ring="s", lack="unwritable"}
        values: 0 0 0.5x18
      - series: trex_ring_short_share{job="trex-listeners", instance="b", ring="s", lack="unwritable"}
        values: 0 0 0.5x18
      - series: trex_ring_short_share{job="trex-listeners", instance="a", ring="s", lack="unreadable"}
        values: 0 0 0 0 0.25x16
      - series: trex_ring_short_share{job="trex-listeners", instance="behind", ring="s", lack="unwritable"}
        values: 1x20
      - series: trex_ring_short_share{job="trex-listeners", instance="behind", ring="s", lack="unreadable"}
        values: 1x20
      - series: trex_ring_node_since_timestamp_seconds{job="trex-listeners", instance="a", ring="s", node="s/1", status="down"}
        values: 60x20
      - series: trex_ring_node_since_timestamp_seconds{job="trex-listeners", instance="a", ring="s", node="s/2", status="returning"}
        values: 60x20
      - series: trex_ring_node_since_timestamp_seconds{job="trex-listeners", instance="behind", ring="s", node="s/3", status="down"}
        values: 0x20
      - series: trex_ring_stuck_plans{job="trex-listeners", instance="a", ring="s"}
        values: 0 1x19
      - series: trex_ring_stuck_plans{job="trex-listeners", instance="behind", ring="s"}
        values: 1x20
      - series: trex_ring_stuck_nodes{job="trex-listeners", instance="a", ring="s"}
        values: 0 1x19
      - series: trex_ring_stuck_nodes{job="trex-listeners", instance="behind", ring="s"}
        values: 1x20
    alert_rule_test:
      - eval_time: 2m
        alertname: TrexRingUnwritable
      - eval_time: 3m
        alertname: TrexRingUnwritable
        exp_alerts:
          - exp_labels: {severity: critical, ring: s}
            exp_annotations:
              summary: 50% of the keys of ring s cannot be written
              description: They have too few current copies. `trex doctor` says what to do.
              manual: docs/add-ons/store.md#what-may-fail
      - eval_time: 4m
        alertname: TrexRingUnreadable
      - eval_time: 5m
        alertname: TrexRingUnreadable
        exp_alerts:
          - exp_labels: {severity: critical, ring: s}
            exp_annotations:
              summary: 25% of the keys of ring s cannot be read
              description: They have no current copy. `trex doctor` names the nodes to start.
              manual: docs/add-ons/changing-ring.md#when-data-has-no-source
      - eval_time: 11m
        alertname: TrexNodeDown
      - eval_time: 12m
        alertname: TrexNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, ring: s, node: s/1}
            exp_annotations:
              summary: Node s/1 has been down for 11m 0s
              description: Its keys have one copy less. Start it again, or replace it. `trex doctor` says how.
      - eval_time: 5m
        alertname: TrexPlanStuck
      - eval_time: 6m
        alertname: TrexPlanStuck
        exp_alerts:
          - exp_labels: {severity: warning, ring: s}
            exp_annotations:
              summary: A plan of ring s is stuck
              description: '`trex doctor` says whom it waits for, and what to do.'
      - eval_time: 5m
        alertname: TrexNodeStuck
      - eval_time: 6m
        alertname: TrexNodeStuck
        exp_alerts:
          - exp_labels: {severity: warning, ring: s}
            exp_annotations:
              summary: A node of ring s needs an operator
              description: It is reported or held out, has no source, or fails to copy. `trex doctor` says what to do.
  - name: partitions without an owner, in a grace time, and with a function that does not stop
    interval: 1m
    input_series:
      - series: trex_ready{job="trex-listeners", instance="a"}
        values: 1x20
      - series: trex_ready{job="trex-listeners", instance="behind"}
        values: 0x20
      - series: trex_partitions_unowned_since_timestamp_seconds{job="trex-listeners", instance="a", group="dead"}
        values: _ 60x19
      # Kept for five minutes, and then seen once on its way to the next owner.
      - series: trex_partitions{job="trex-listeners", instance="a", group="grace", state="kept"}
        values: 16x4 0x15
      - series: trex_partitions_unowned_since_timestamp_seconds{job="trex-listeners", instance="a", group="grace"}
        values: _x5 0 stale
      - series: trex_partitions_unowned_since_timestamp_seconds{job="trex-listeners", instance="behind", group="old"}
        values: 0x20
      - series: trex_partitions_overdue{job="trex-listeners", instance="a", group="hangs"}
        values: 0 1x19
      - series: trex_partitions_overdue{job="trex-listeners", instance="behind", group="old"}
        values: 1x20
    alert_rule_test:
      - eval_time: 3m
        alertname: TrexPartitionsUnowned
      - eval_time: 5m
        alertname: TrexPartitionsUnowned
        exp_alerts:
          - exp_labels: {severity: critical, group: dead}
            exp_annotations:
              summary: Partitions of group dead have had no owner for 4m 0s
              description: Nobody works on them. `trex doctor` says why, and how to remove a group that was stopped on purpose.
              manual: docs/add-ons/partitions.md#operate
      - eval_time: 1m
        alertname: TrexPartitionOverdue
      - eval_time: 2m
        alertname: TrexPartitionOverdue
        exp_alerts:
          - exp_labels: {severity: warning, group: hangs}
            exp_annotations:
              summary: A function of group hangs does not stop
              description: Its partition cannot move. `trex doctor` names the worker, and the command that ends its hold.
  - name: partitions that are owned, but not worked on
    interval: 1m
    input_series:
      - series: trex_ready{job="trex-listeners", instance="a"}
        values: 1x20
      - series: trex_partitions_failing{job="trex-listeners", instance="a", group="bad"}
        values: 3x20
      - series: trex_partitions_failing{job="trex-listeners", instance="a", group="blip"}
        values: 0x5 1 0x14
      - series: trex_partitions_failing_everywhere{job="trex-listeners", instance="a", group="bad"}
        values: 3x20
      - series: trex_partitions_failing_everywhere{job="trex-listeners", instance="a", group="blip"}
        values: 0x5 1 0x14
      - series: trex_partitions_stalled{job="trex-listeners", instance="a", group="bad"}
        values: 3x20
      - series: trex_partitions_stalled{job="trex-listeners", instance="a", group="blip"}
        values: 0x5 1 0x14
      - series: trex_partitions_returned{job="trex-listeners", instance="a", group="bad"}
        values: 3x20
      - series: trex_partitions_returned{job="trex-listeners", instance="a", group="blip"}
        values: 0x5 1 0x14
      - series: trex_partitions_without_thread{job="trex-listeners", instance="a", group="bad"}
        values: 3x20
      - series: trex_partitions_without_thread{job="trex-listeners", instance="a", group="blip"}
        values: 0x5 1 0x14
      - series: trex_partitions_deaths{job="trex-listeners", instance="a", group="bad"}
        values: 3x20
      - series: trex_partitions_deaths{job="trex-listeners", instance="a", group="blip"}
        values: 2x20
    alert_rule_test:
      - eval_time: 6m
        alertname: TrexPartitionsFailing
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations:
              summary: Functions of group bad keep failing
              description: Nobody works on their partitions. `trex partitions show` has the errors.
      - eval_time: 6m
        alertname: TrexPartitionsFailEverywhere
        exp_alerts:
          - exp_labels: {severity: critical, group: bad}
            exp_annotations:
              summary: Partitions of group bad fail at every worker
              description: The cause is not in one worker. `trex partitions show` has the errors.
              manual: docs/add-ons/partitions.md#when-a-worker-is-failing
      - eval_time: 6m
        alertname: TrexPartitionsStalled
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations:
              summary: Functions of group bad make no progress
              description: They were stopped, and have not worked since. `trex partitions show` names them.
      - eval_time: 6m
        alertname: TrexPartitionsReturned
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations:
              summary: Functions of group bad have returned
              description: Nobody works on their partitions. If they should run for ever, give the worker restart=True, or --restart.
      - eval_time: 6m
        alertname: TrexPartitionsWithoutThread
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations:
              summary: Functions of group bad wait for a thread
              description: A pool of threads is full. Use partition.run_in_thread.
      - eval_time: 6m
        alertname: TrexWorkersKeepDying
        exp_alerts:
          - exp_labels: {severity: warning, group: bad}
            exp_annotations:
              summary: Workers of group bad keep dying
              description: One is probably in a crash loop. `trex doctor` names the last that has died.
  - name: a store stops, and goes on
    interval: 1m
    input_series:
      - series: trex_store_failed{job="trex-listeners", instance="full"}
        values: 0 1 1 1 0
    alert_rule_test:
      - eval_time: 3m
        alertname: TrexListenerStoreStopped
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-listeners, instance: full}
            exp_annotations:
              summary: The store of listener full has stopped
              description: Its SQL fails, and it serves all else from memory. The event `listener.store.refused` in its log says why.
      - eval_time: 4m
        alertname: TrexListenerStoreStopped
  - name: the disk of a store fills up
    interval: 1m
    input_series:
      - series: trex_store_free_bytes{job="trex-listeners", instance="full"}
        values: 1400000000x20
      - series: trex_store_free_bytes{job="trex-listeners", instance="roomy"}
        values: 9000000000x20
      - series: trex_store_reserve_bytes{job="trex-listeners", instance="full"}
        values: 1200000000x20
      - series: trex_store_reserve_bytes{job="trex-listeners", instance="roomy"}
        values: 1200000000x20
      - series: trex_store_size_bytes{job="trex-listeners", instance="full"}
        values: 2000000000x20
      - series: trex_store_size_bytes{job="trex-listeners", instance="roomy"}
        values: 2000000000x20
    alert_rule_test:
      - eval_time: 9m
        alertname: TrexListenerDiskLow
      - eval_time: 11m
        alertname: TrexListenerDiskLow
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-listeners, instance: full}
            exp_annotations:
              summary: The disk of listener full is nearly full
              description: Its store.duckdb will stop growing, to leave a voter its space. Then new history replaces the oldest, or SQL fails. Free some space, or restart the listener with a lower `--history`.
  - name: the certificate of a client ends, and is renewed
    interval: 1m
    input_series:
      - series: trex_used_certificate_expiry_timestamp_seconds{job="trex-voters", instance="one", kind="client", name="mailer"}
        values: 864000x5 stale
      - series: trex_used_certificate_expiry_timestamp_seconds{job="trex-voters", instance="two", kind="client", name="mailer"}
        values: 864000x5 stale
    alert_rule_test:
      - eval_time: 1m
        alertname: TrexUsedCertificateEndsSoon
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, kind: client, name: mailer}
            exp_annotations:
              summary: The certificate of client mailer ends soon, or has ended
              description: '`trex status` says when, and how to renew it. The program cannot connect after the end.'
      - eval_time: 7m
        alertname: TrexUsedCertificateEndsSoon
  - name: a short certificate alerts only when it is due, and a machine that is gone does not
    interval: 1m
    input_series:
      - series: trex_certificate_expiry_timestamp_seconds{job="trex-listeners", instance="healthy"}
        values: 3600x9
      - series: trex_certificate_due{job="trex-listeners", instance="healthy"}
        values: 0x9
      - series: trex_etcd_certificate_expiry_timestamp_seconds{job="trex-listeners", instance="healthy"}
        values: 3600x9
      - series: trex_etcd_certificate_due{job="trex-listeners", instance="healthy"}
        values: 0x9
      - series: trex_http_port_certificate_expiry_timestamp_seconds{job="trex-listeners", instance="healthy"}
        values: 3600x9
      - series: trex_http_port_certificate_due{job="trex-listeners", instance="healthy"}
        values: 0x9
      - series: trex_etcd_port_certificate_expiry_timestamp_seconds{job="trex-listeners", instance="healthy"}
        values: 3600x9
      - series: trex_etcd_port_certificate_due{job="trex-listeners", instance="healthy"}
        values: 0x9
      - series: trex_certificate_expiry_timestamp_seconds{job="trex-listeners", instance="late"}
        values: 180x2 stale
      - series: trex_certificate_due{job="trex-listeners", instance="late"}
        values: 0 1 1 stale
      - series: trex_certificate_expiry_timestamp_seconds{job="trex-listeners", instance="old"}
        values: 86460x2 stale
    alert_rule_test:
      - eval_time: 1m
        alertname: TrexCertificateEndsSoon
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-listeners, instance: late}
            exp_annotations:
              summary: The certificate of late ends soon
              description: 'It ends in 2m 0s. Run `trex cert renew` where the authority is, and copy the new files. If another authority issues it, check the program that renews it. New files are used without a restart.'
          - exp_labels: {severity: warning, job: trex-listeners, instance: old}
            exp_annotations:
              summary: The certificate of old ends soon
              description: 'It ends in 1d 0h 0m 0s. Run `trex cert renew` where the authority is, and copy the new files. If another authority issues it, check the program that renews it. New files are used without a restart.'
      - eval_time: 4m
        alertname: TrexCertificateEndsSoon
      - eval_time: 4m
        alertname: TrexEtcdCertificateEndsSoon
      - eval_time: 4m
        alertname: TrexHttpPortCertificateEndsSoon
      - eval_time: 4m
        alertname: TrexEtcdPortCertificateEndsSoon
  - name: a listener's ring gets old
    interval: 10s
    input_series:
      - series: trex_listener_age_seconds{job="trex-listeners", instance="l1"}
        values: 1 4 1 11+10x10
    alert_rule_test:
      - eval_time: 50s
        alertname: TrexListenerRingOld
      - eval_time: 1m
        alertname: TrexListenerRingOld
        exp_alerts:
          - exp_labels:
              severity: warning
              job: trex-listeners
              instance: l1
            exp_annotations:
              summary: Listener l1 routes by a ring that may be 41s old
              description: No voter that is in touch with a majority has confirmed the ring. The listener's `/readyz` or its log says why.
  - name: troubles of members come and go, and a cut-off voter keeps an old one
    interval: 1m
    input_series:
      - series: trex_ready{job="trex-voters", instance="one"}
        values: 1x9
      - series: trex_ready{job="trex-voters", instance="cut"}
        values: 0x9
      - series: trex_members_in_trouble{job="trex-voters", instance="one", ring="none_serves", trouble="none_serves"}
        values: 4x3 stale
      - series: trex_members_in_trouble{job="trex-voters", instance="cut", ring="none_serves", trouble="none_serves"}
        values: 5x9
      - series: trex_members_in_trouble{job="trex-voters", instance="one", ring="health_ignored", trouble="health_ignored"}
        values: 4x3 stale
      - series: trex_members_in_trouble{job="trex-voters", instance="cut", ring="health_ignored", trouble="health_ignored"}
        values: 5x9
      - series: trex_members_in_trouble{job="trex-voters", instance="one", ring="many_lost", trouble="many_lost"}
        values: 4x3 stale
      - series: trex_members_in_trouble{job="trex-voters", instance="cut", ring="many_lost", trouble="many_lost"}
        values: 5x9
      - series: trex_members_in_trouble{job="trex-voters", instance="one", ring="unsteady", trouble="unsteady"}
        values: 4x3 stale
      - series: trex_members_in_trouble{job="trex-voters", instance="cut", ring="unsteady", trouble="unsteady"}
        values: 5x9
      - series: trex_members_in_trouble{job="trex-voters", instance="one", ring="out_of_order", trouble="out_of_order"}
        values: 4x3 stale
      - series: trex_members_in_trouble{job="trex-voters", instance="one", ring="never_up", trouble="never_up"}
        values: 4x3 stale
      - series: trex_members{job="trex-voters", instance="one", ring="out_of_order", condition="failing"}
        values: 4x3
      - series: trex_members{job="trex-voters", instance="one", ring="out_of_order", condition="up"}
        values: 2 2 2 3
    alert_rule_test:
      - eval_time: 2m
        alertname: TrexNoMemberServes
        exp_alerts:
          - exp_labels: {severity: critical, job: trex-voters, ring: none_serves}
            exp_annotations:
              summary: No member of the ring none_serves serves
              description: '`trex status` says why. Start or repair a member.'
              manual: docs/troubleshooting.md#members-are-down
      - eval_time: 6m
        alertname: TrexNoMemberServes
      - eval_time: 2m
        alertname: TrexMemberHealthIgnored
        exp_alerts:
          - exp_labels: {severity: critical, job: trex-voters, ring: health_ignored}
            exp_annotations:
              summary: The ring health_ignored sends requests to 4 silent or failing members
              description: 'They are two thirds of the ring or more. `trex status` says what to do.'
              manual: docs/troubleshooting.md#members-are-down
      - eval_time: 6m
        alertname: TrexMemberHealthIgnored
      - eval_time: 2m
        alertname: TrexManyMembersLost
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, ring: many_lost}
            exp_annotations:
              summary: The ring many_lost has lost 4 members within ten minutes
              description: 'Their leases have expired. `trex status` says whether they are back.'
      - eval_time: 6m
        alertname: TrexManyMembersLost
      - eval_time: 2m
        alertname: TrexMemberComesAndGoes
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, ring: unsteady}
            exp_annotations:
              summary: Members of the ring unsteady keep coming and going
              description: '`trex status` names them. Look in their logs for a crash loop.'
      - eval_time: 6m
        alertname: TrexMemberComesAndGoes
      - eval_time: 2m
        alertname: TrexMembersOutOfOrder
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, ring: out_of_order}
            exp_annotations:
              summary: The ring out_of_order has 4 members out of order
              description: 'They get no requests. `trex members` shows their errors.'
      - eval_time: 6m
        alertname: TrexMembersOutOfOrder
      - eval_time: 2m
        alertname: TrexMembersDoNotComeUp
        exp_alerts:
          - exp_labels: {severity: warning, job: trex-voters, ring: never_up}
            exp_annotations:
              summary: The ring never_up has 4 members that do not come up
              description: 'Their checks have not passed in three minutes. `trex members` shows their errors.'
      - eval_time: 6m
        alertname: TrexMembersDoNotComeUp
      - eval_time: 2m
        alertname: TrexMostMembersFail
        exp_alerts:
          - exp_labels: {severity: critical, job: trex-voters, ring: out_of_order}
            exp_annotations:
              summary: Two thirds or more of the ring out_of_order are silent or failing
              description: 'The others get all requests. `trex members` shows the errors.'
              manual: docs/troubleshooting.md#members-are-down
      - eval_time: 3m
        alertname: TrexMostMembersFail
  - name: leaders resign in turn, because none can commit
    interval: 2s
    input_series:
      - series: trex_commit_wait_seconds{job="trex-voters", instance="v1"}
        values: 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 0x150
      - series: trex_commit_wait_seconds{job="trex-voters", instance="v2"}
        values: 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0 0 1 3 0x150
      - series: trex_leader_changes_total{job="trex-voters", instance="v1"}
        values: 0+0.5x79 40x150
    alert_rule_test:
      - eval_time: 40s
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
      - eval_time: 100s
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
      - {eval_time: 7m, alertname: TrexNothingCommitted}
  - name: leaders resign in turn, and most scrapes of one a minute miss the wait
    interval: 1m
    input_series:
      - series: trex_commit_wait_seconds{job="trex-voters", instance="v1"}
        values: 0 0 3 1 0 1 3 0 0
      - series: trex_leader_changes_total{job="trex-voters", instance="v1"}
        values: 0 0 12+6x6
    alert_rule_test:
      - eval_time: 150s
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
      - eval_time: 4m
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
      - eval_time: 330s
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
      - eval_time: 8m
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
  - name: one slow commit in a rolling restart is no outage
    interval: 5s
    input_series:
      - series: trex_commit_wait_seconds{job="trex-voters", instance="v1"}
        values: 0x5 3 0x40
      - series: trex_leader_changes_total{job="trex-voters", instance="v1"}
        values: 0x3 1x3 2x3 3x40
    alert_rule_test:
      - {eval_time: 30s, alertname: TrexNothingCommitted}
      - {eval_time: 40s, alertname: TrexNothingCommitted}
      - {eval_time: 1m, alertname: TrexNothingCommitted}
      - {eval_time: 3m, alertname: TrexNothingCommitted}
  - name: slow scrapes show two voters of a rolling restart as down together
    interval: 1m
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 1 0 1 1
      - series: trex_ready{job="trex-voters", instance="v1"}
        values: 1 stale 1 1
      - series: up{job="trex-voters", instance="v2"}
        values: 1 0 1 1
      - series: trex_ready{job="trex-voters", instance="v2"}
        values: 1 stale 1 1
      - series: up{job="trex-voters", instance="v3"}
        values: 1x3
      - series: trex_ready{job="trex-voters", instance="v3"}
        values: 1x3
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v3"}
        values: 0.1x3
    alert_rule_test:
      - {eval_time: 90s, alertname: TrexNoMajority}
      - {eval_time: 3m, alertname: TrexNoMajority}
      - {eval_time: 90s, alertname: TrexNothingCommitted}
      - {eval_time: 3m, alertname: TrexNothingCommitted}
      - {eval_time: 90s, alertname: TrexVoterNotReady}
      - {eval_time: 3m, alertname: TrexVoterNotReady}
  - name: a voter restarts after another was removed, which is still a target
    interval: 10s
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 1x30
      - series: trex_ready{job="trex-voters", instance="v1"}
        values: 1x30
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v1"}
        values: 0.1x30
      - series: up{job="trex-voters", instance="v2"}
        values: 1x30
      - series: trex_ready{job="trex-voters", instance="v2"}
        values: 1x30
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v2"}
        values: 0.1x30
      - series: up{job="trex-voters", instance="v3"}
        values: 1x5 0x3 1x20
      - series: trex_ready{job="trex-voters", instance="v3"}
        values: 1x5 stale _x3 1x20
      - series: up{job="trex-voters", instance="v4"}
        values: 1x30
      - series: trex_ready{job="trex-voters", instance="v4"}
        values: 0x30
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v4"}
        values: 5+10x30
    alert_rule_test:
      - {eval_time: 90s, alertname: TrexNoMajority}
      - {eval_time: 4m, alertname: TrexNoMajority}
      - {eval_time: 90s, alertname: TrexNothingCommitted}
      - {eval_time: 4m, alertname: TrexNothingCommitted}
      - {eval_time: 90s, alertname: TrexListenerNotReady}
      - {eval_time: 4m, alertname: TrexListenerNotReady}
  - name: a voter is ready, but the disks of the others are full
    interval: 10s
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 1x9
      - series: trex_ready{job="trex-voters", instance="v1"}
        values: 1x9
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v1"}
        values: 0.1x9
      - series: up{job="trex-voters", instance="v2"}
        values: 1x9
      - series: trex_ready{job="trex-voters", instance="v2"}
        values: 0x9
      - series: up{job="trex-voters", instance="v3"}
        values: 1x9
      - series: trex_ready{job="trex-voters", instance="v3"}
        values: 0x9
      - series: trex_disk_free_bytes{job="trex-voters", instance="v2"}
        values: 1x9
      - series: trex_disk_free_min_bytes{job="trex-voters", instance="v2"}
        values: 5x9
      - series: trex_disk_free_bytes{job="trex-voters", instance="v3"}
        values: 1x9
      - series: trex_disk_free_min_bytes{job="trex-voters", instance="v3"}
        values: 5x9
    alert_rule_test:
      - eval_time: 1m
        alertname: TrexNoMajority
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because fewer than a majority of the voters are ready
              description: 1 voters are ready. Start all voters that can be started, then run `trex status`.
              manual: docs/troubleshooting.md#writes-fail
  - name: a healthy cluster does not hide one whose voters are all down
    interval: 10s
    input_series:
      - series: up{job="trex-voters", instance="v1", cluster="staging"}
        values: 1x9
      - series: trex_ready{job="trex-voters", instance="v1", cluster="staging"}
        values: 1x9
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v1", cluster="staging"}
        values: 0.1x9
      - series: up{job="trex-voters", instance="v2", cluster="staging"}
        values: 1x9
      - series: trex_ready{job="trex-voters", instance="v2", cluster="staging"}
        values: 1x9
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v2", cluster="staging"}
        values: 0.1x9
      - series: up{job="trex-voters", instance="v3", cluster="staging"}
        values: 1x9
      - series: trex_ready{job="trex-voters", instance="v3", cluster="staging"}
        values: 1x9
      - series: trex_quorum_age_seconds{job="trex-voters", instance="v3", cluster="staging"}
        values: 0.1x9
      - series: up{job="trex-voters", instance="v1", cluster="production"}
        values: 0x9
      - series: trex_commit_wait_seconds{job="trex-voters", instance="v1", cluster="other"}
        values: 3+10x9
    alert_rule_test:
      - eval_time: 1m
        alertname: TrexNoMajority
        exp_alerts:
          - exp_labels: {severity: critical, cluster: production}
            exp_annotations:
              summary: Writes fail, because fewer than a majority of the voters are ready
              description: 0 voters are ready. Start all voters that can be started, then run `trex status`.
              manual: docs/troubleshooting.md#writes-fail
      - eval_time: 1m
        alertname: TrexNothingCommitted
        exp_alerts:
          - exp_labels: {severity: critical, cluster: other}
            exp_annotations:
              summary: Writes fail, because the leader commits none of its proposals
              description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
              manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
  - name: all targets of one cluster have gone, and another has just got its label
    interval: 1m
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 1 1 stale
      - series: trex_ready{job="trex-voters", instance="v1"}
        values: 1 1 stale
      - series: up{job="trex-voters", instance="v1", cluster="staging"}
        values: _ _ 1x9
      - series: trex_ready{job="trex-voters", instance="v1", cluster="staging"}
        values: _ _ 1x9
      - series: up{job="trex-voters", instance="v2", cluster="production"}
        values: 1x3 stale
      - series: trex_ready{job="trex-voters", instance="v2", cluster="production"}
        values: 1x3 stale
    alert_rule_test:
      - {eval_time: 3m, alertname: TrexNoMajority}
      - eval_time: 10m
        alertname: TrexNoMajority
        exp_alerts:
          - exp_labels: {severity: critical, cluster: production}
            exp_annotations:
              summary: Writes fail, because fewer than a majority of the voters are ready
              description: 0 voters are ready. Start all voters that can be started, then run `trex status`.
              manual: docs/troubleshooting.md#writes-fail
  - name: all targets of the only cluster have gone
    interval: 1m
    input_series:
      - series: up{job="trex-voters", instance="v1"}
        values: 1 1 stale
      - series: trex_ready{job="trex-voters", instance="v1"}
        values: 1 1 stale
    alert_rule_test:
      - {eval_time: 1m, alertname: TrexNoMajority}
      - eval_time: 3m
        alertname: TrexNoMajority
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Writes fail, because fewer than a majority of the voters are ready
              description: 0 voters are ready. Start all voters that can be started, then run `trex status`.
              manual: docs/troubleshooting.md#writes-fail
  - name: one revoked certificate is still in use, and another was disconnected once
    interval: 1m
    input_series:
      - series: trex_reject_total{job="trex-voters", instance="v1", cluster="a", reason="revoked"}
        values: _ 1+3x10
      - series: trex_reject_total{job="trex-voters", instance="v1", cluster="b", reason="revoked"}
        values: 1 1 4x10
    alert_rule_test:
      - {eval_time: 3m, alertname: TrexRevokedCertificateInUse}
      - {eval_time: 6m, alertname: TrexRevokedCertificateInUse}
      - eval_time: 8m
        alertname: TrexRevokedCertificateInUse
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations:
              summary: A program keeps connecting with a revoked certificate
              description: Its requests fail. If the program is yours, give it a new certificate from `trex cert issue`, or stop it.
  - name: an application's listener is stale and its requests fail, and another has one failure
    interval: 1m
    input_series:
      - series: trex_ready{job="shop", instance="web1"}
        values: 1 0x5
      - series: trex_listener_age_seconds{job="shop", instance="web1"}
        values: 1 60x5
      - series: trex_client_recent_failures{job="shop", instance="web1"}
        values: 0 4x5
      - series: trex_client_recent_failures{job="shop", instance="web2"}
        values: 0 1 1 0x3
      - series: trex_ready{job="pods", instance="v1"}
        values: 0x6
      - series: trex_is_leader{job="pods", instance="v1"}
        values: 0x6
    alert_rule_test:
      - eval_time: 3m
        alertname: TrexListenerNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: web1}
            exp_annotations:
              summary: Listener web1 is not ready
              description: Its `/readyz` says why. For an embedded listener, read the application's log.
      - eval_time: 3m
        alertname: TrexListenerRingOld
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: web1}
            exp_annotations:
              summary: Listener web1 routes by a ring that may be 1m 0s old
              description: No voter that is in touch with a majority has confirmed the ring. The listener's `/readyz` or its log says why.
      - eval_time: 3m
        alertname: TrexClientRequestsFail
        exp_alerts:
          - exp_labels: {severity: critical, job: shop, instance: web1}
            exp_annotations:
              summary: Requests of web1 to the voters keep failing
              description: Read the errors in the application. Possible causes are a blocked client_port, a revoked or expired certificate, and an outage of the voters.
              manual: docs/monitoring.md#monitor-your-application
