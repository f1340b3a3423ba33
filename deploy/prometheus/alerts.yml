# Alerts for a TRex cluster. The jobs are called trex-voters and trex-listeners, as in
# docs/monitoring.md. What to do is in docs/troubleshooting.md.
# To monitor several clusters, give each target the label `cluster`. Every rule keeps that label.
# A listener's etcd port exports only these of etcd's own metrics: etcd_server_has_leader,
# etcd_mvcc_db_total_size_in_bytes, etcd_mvcc_db_total_size_in_use_in_bytes,
# etcd_server_quota_backend_bytes and grpc_server_handled_total.
# Every listener exports the same values for data stores and worker groups, so in rules of your own,
# aggregate those with `max by (cluster, ring)` or `max by (cluster, group)`, not with a sum.
groups:
  - name: trex-voters
    rules:
      - alert: TrexNoMajority
        # The targets can make a majority look lost: a removed voter may still be one, and slow scrapes
        # can show two voters of a rolling restart as down together. So a ready voter that is in touch
        # with a majority clears the alert, unless a disk is full or has stalled.
        # The last two lines are for a cluster whose targets have all gone, as pods do.
        expr: |
          (
            sum by (cluster) (trex_ready{job="trex-voters"} or 0 * up{job="trex-voters"})
              <= count by (cluster) (up{job="trex-voters"}) / 2
            unless on (cluster) (
              trex_quorum_age_seconds >= 0 and trex_ready{job="trex-voters"} == 1
              unless on (cluster) (trex_disk_free_bytes < trex_disk_free_min_bytes or trex_journal_fsync_wait_seconds > 2))
          )
          or 0 * count by (cluster) (max_over_time(up{job="trex-voters", cluster!=""}[1h]) unless on (cluster) up{job="trex-voters"})
          or 0 * count by (cluster) (max_over_time(up{job="trex-voters"}[1h]) unless on () up{job="trex-voters"})
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: Writes fail, because fewer than a majority of the voters are ready
          description: '{{ $value }} voters are ready. Start all voters that can be started, then run `trex status`.'
          manual: docs/troubleshooting.md#writes-fail
      - alert: TrexNothingCommitted
        # A leader that commits nothing may resign, and the wait of the next one starts at 0.
        expr: |
          max by (cluster) (trex_commit_wait_seconds) > 2
          or (
            max by (cluster) (max_over_time(trex_commit_wait_seconds[4m])) > 2
            and max by (cluster) (increase(trex_leader_changes_total[4m])) > 5)
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: Writes fail, because the leader commits none of its proposals
          description: Heartbeats pass, so a path may lose large packets, or disks may be stuck. `trex status` names the likely cause.
          manual: docs/troubleshooting.md#a-disk-or-link-partly-fails
      - alert: TrexVoterMissesProposals
        expr: count by (cluster, voter) (trex_vote_wait_seconds)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.voter }} answers heartbeats, but not the proposals of the leader
          description: The cluster has lost a part of its reserve. `trex status` names the likely cause.
      - alert: TrexNotScraped
        expr: absent(up{job="trex-voters"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Prometheus knows no voter of TRex
          description: 'The job that scrapes the voters must be called `trex-voters`. Without it no other alert can be raised.'
      - alert: TrexVoterDown
        expr: up{job="trex-voters"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.instance }} does not answer
          description: The cluster has lost a part of its reserve. Run `trex doctor`, which says what to do. If you removed the voter, remove it from the targets too.
      - alert: TrexVoterNotReady
        expr: trex_ready{job="trex-voters"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.instance }} is not ready
          description: 'Its `/readyz` says why.'
      - alert: TrexVoterCutOff
        expr: count by (cluster, voter) (trex_peer_heard_age_seconds > 3 and on (cluster, instance) trex_ready{job="trex-voters"} == 1)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Messages of voter {{ $labels.voter }} do not reach {{ $value }} of the others
          description: Run `trex status`, which may name the cause. If the voter runs and is not dormant, possible causes are the network, a firewall (peer_port), a wrong address or clock, and outdated or revoked credentials.
      - alert: TrexVoterRestarts
        expr: changes(process_start_time_seconds{job="trex-voters"}[10m]) >= 3
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.instance }} restarts again and again
          description: The end of its log says why it stops.
      - alert: TrexMixedVersions
        expr: count by (cluster) (count by (cluster, version) (trex_info)) > 1
        for: 1d
        labels:
          severity: info
        annotations:
          summary: Voters and listeners have run different versions for a day
          description: '`trex upgrade status` says which ones are left to upgrade.'
      - alert: TrexManyLeaderChanges
        expr: increase(trex_leader_changes_total[10m]) > 3
        labels:
          severity: warning
        annotations:
          summary: The leader changes often
          description: 'Voter {{ $labels.instance }} has seen {{ $value | printf "%.0f" }} new leaders in 10 minutes. Check the load of the voters and the network between them.'
      - alert: TrexSlowDisk
        expr: histogram_quantile(0.99, rate(trex_journal_fsync_seconds_bucket[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of voter {{ $labels.instance }} is slow
          description: '1 % of its syncs take longer than {{ $value | humanizeDuration }}. Commits wait for the disks of a majority.'
      - alert: TrexDiskStalls
        expr: trex_journal_fsync_longest_seconds > 2
        labels:
          severity: warning
        annotations:
          summary: The disk of voter {{ $labels.instance }} has stalled
          description: 'A sync has taken {{ $value | humanizeDuration }}. Check the disk, what else writes to it, and the log of the kernel.'
      - alert: TrexSlowCommits
        expr: histogram_quantile(0.99, rate(trex_commit_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Commits are slow
          description: '1 % take longer than {{ $value | humanizeDuration }} at the leader {{ $labels.instance }}.'
      - alert: TrexDiskNearlyFull
        expr: trex_disk_free_bytes < 4 * trex_disk_free_min_bytes
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The disk of voter {{ $labels.instance }} is nearly full
          description: '{{ $value | humanize1024 }}B are free.'
      - alert: TrexDiskFull
        expr: trex_disk_free_bytes < trex_disk_free_min_bytes
        labels:
          severity: critical
        annotations:
          summary: Voter {{ $labels.instance }} accepts no writes, because its disk is full
          description: Free some space. The voter then continues by itself.
          manual: docs/troubleshooting.md#writes-fail
      - alert: TrexQuotaNearlyUsed
        expr: max by (cluster, quota) (trex_quota_used / trex_quota_limit) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The cluster uses {{ $value | humanizePercentage }} of its limit of {{ $labels.quota }}
          description: Writes that would exceed the limit are rejected, and no setting raises it. Remove what is no longer needed.
      - alert: TrexVotersDiffer
        expr: trex_diverged_slot{job="trex-voters"} > 0
        labels:
          severity: critical
        annotations:
          summary: Voter {{ $labels.instance }} has other results or another state than another voter
          description: 'First seen at slot {{ $value | printf "%.0f" }}. Back up every voter before you restart or replace any, because a majority may be wrong. `trex status` says how.'
          manual: docs/troubleshooting.md#replicas-differ
      - alert: TrexSnapshotsDiffer
        expr: trex_snapshots_differ_slot > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.instance }} writes other snapshots than another voter
          description: Either your `snapshot` method writes equal states as different bytes, or the states differ. Run `trex status`.
      - alert: TrexSnapshotFails
        expr: trex_snapshot_failed == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.instance }} cannot write a snapshot
          description: Its journal grows until it can. Never delete it. `trex status` names the attribute or the error.
      - alert: TrexJournalCorrupt
        expr: trex_journal_corrupt == 1
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.instance }} has a corrupt or missing segment in its journal
          description: Check its disk, and run `trex-voter verify` on its machine before you restart it. `trex doctor` says more.
      - alert: TrexTwoClusters
        expr: trex_voter_rivals > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Voter {{ $labels.instance }} finds a second cluster, which has missed a recovery
          description: The old voters accept writes and grant the same locks. `trex status` lists them. Stop them, unless the recovery was a practice or a mistake.
          manual: docs/troubleshooting.md#two-clusters-are-running
      - alert: TrexRecoveryLostWrites
        expr: trex_voter_given_up_files > 0
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.instance }} has saved data that a recovery left out
          description: The cluster may have lost acknowledged writes and revocations. `trex doctor` names the file. The alert clears when you move it out of the voter's directory.
          manual: docs/troubleshooting.md#a-recovery-has-lost-writes
      - alert: TrexClientsRelayed
        expr: trex_relayed_clients > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Clients reach voter {{ $labels.instance }} only through other voters
          description: Their requests still succeed. Possible causes are packet loss, a busy machine, a firewall, a missing route, and a host name that resolves to another address. Check the connection from the clients' machines to this voter's client_port.
      # Revoking a certificate closes its connections once. Only a program that keeps trying counts.
      - alert: TrexRevokedCertificateInUse
        expr: sum by (cluster) (increase(trex_reject_total{reason="revoked"}[4m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A program keeps connecting with a revoked certificate
          description: Its requests fail. If the program is yours, give it a new certificate from `trex cert issue`, or stop it.
      - alert: TrexLeasesLate
        expr: increase(trex_leases_late_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Leases end late at voter {{ $labels.instance }}
          description: A dead holder keeps its lock for longer. As the leader, this voter was paused, overloaded or without a majority. Check the load of its machine.
  - name: trex-listeners
    rules:
      - alert: TrexListenerDown
        expr: up{job="trex-listeners"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Listener {{ $labels.instance }} does not answer
          description: 'Check its process: `systemctl status trex-listener@NAME`.'
      - alert: TrexListenerNotReady
        # Any job, because an embedded listener is scraped with its application.
        expr: trex_ready{job!="trex-voters"} == 0 unless trex_is_leader
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Listener {{ $labels.instance }} is not ready
          description: Its `/readyz` says why. For an embedded listener, read the application's log.
      - alert: TrexListenerRingOld
        expr: trex_listener_age_seconds > 10
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Listener {{ $labels.instance }} routes by a ring that may be {{ $value | humanizeDuration }} old
          description: No voter that is in touch with a majority has confirmed the ring. The listener's `/readyz` or its log says why.
      - alert: TrexListenerStoreStopped
        expr: trex_store_failed == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The store of listener {{ $labels.instance }} has stopped
          description: Its SQL fails, and it serves all else from memory. The event `listener.store.refused` in its log says why.
      - alert: TrexListenerDiskLow
        expr: trex_store_free_bytes - trex_store_reserve_bytes < 0.15 * trex_store_size_bytes + 128 * 2^20
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of listener {{ $labels.instance }} is nearly full
          description: Its store.duckdb will stop growing, to leave a voter its space. Then new history replaces the oldest, or SQL fails. Free some space, or restart the listener with a lower `--history`.
      - alert: TrexListenerDiffers
        expr: max by (cluster, listener) (trex_listener_diverged_slot) > 0
        labels:
          severity: critical
        annotations:
          summary: Listener {{ $labels.listener }} has other results or another state than the voters
          description: Save its data before you restart it, because it may hold the only right copy. `trex status` says how.
          manual: docs/troubleshooting.md#replicas-differ
      # The agent has already waited for a minute.
      - alert: TrexAgentHasProblem
        expr: max by (cluster, job, listener, problem, tables) (trex_agent_problem{problem!="idle_ring"})
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.listener }} has the problem {{ $labels.problem }}{{ with $labels.tables }}: {{ . }}{{ end }}'
          description: For the cause, run `trex agent status` on that machine, or read the log of its `trex render`, or of an agent that cannot start. `trex listeners` shows all agents that have a problem.
      - alert: TrexAgentSilent
        expr: max by (cluster, job, listener) (trex_agent_silent)
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.listener }} has fallen silent, so its files or its DNS may be out of date'
          description: Start its agent or `trex render` again, or repair its network. The voters forget it after 15 minutes, so the end of this alert does not mean that it is back.
      # A short burst, as at a start, leaves the window before the time has passed.
      - alert: TrexAgentDnsFails
        expr: rate(trex_dns_answers_total{code="SERVFAIL"}[4m]) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The DNS of agent {{ $labels.instance }} answers SERVFAIL
          description: It has not reached the voters since its start, or its listener cannot start. For the cause, run `trex agent status` on that machine.
          manual: docs/troubleshooting.md#an-agent-has-a-problem
      - alert: TrexListenerLosesPackets
        expr: rate(trex_nack_sent_total[5m]) * 60 >= 20
        for: 10m
        labels:
          severity: info
        annotations:
          summary: Listener {{ $labels.instance }} loses packets
          description: It keeps up by repairs. Run `trex doctor` on its machine.
  # These metrics come from applications that call export_metrics: see docs/monitoring.md.
  - name: trex-clients
    rules:
      - alert: TrexClientRequestsFail
        expr: trex_client_recent_failures > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Requests of {{ $labels.instance }} to the voters keep failing
          description: Read the errors in the application. Possible causes are a blocked client_port, a revoked or expired certificate, and an outage of the voters.
          manual: docs/monitoring.md#monitor-your-application
  # Every listener reports every ring. Only those that are ready count, since the others may be behind.
  # A voter that is not ready may have an old state.
  - name: trex-members
    rules:
      - alert: TrexNoMemberServes
        expr: max by (cluster, job, ring) (trex_members_in_trouble{trouble="none_serves"} and on (cluster, job, instance) trex_ready == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No member of the ring {{ $labels.ring }} serves
          description: '`trex status` says why. Start or repair a member.'
          manual: docs/troubleshooting.md#members-are-down
      - alert: TrexMemberHealthIgnored
        expr: max by (cluster, job, ring) (trex_members_in_trouble{trouble="health_ignored"} and on (cluster, job, instance) trex_ready == 1)
        labels:
          severity: critical
        annotations:
          summary: The ring {{ $labels.ring }} sends requests to {{ $value }} silent or failing members
          description: 'They are two thirds of the ring or more. `trex status` says what to do.'
          manual: docs/troubleshooting.md#members-are-down
      - alert: TrexMembersOutOfOrder
        expr: max by (cluster, job, ring) (trex_members_in_trouble{trouble="out_of_order"} and on (cluster, job, instance) trex_ready == 1)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The ring {{ $labels.ring }} has {{ $value }} members out of order
          description: 'They get no requests. `trex members` shows their errors.'
      - alert: TrexMembersDoNotComeUp
        expr: max by (cluster, job, ring) (trex_members_in_trouble{trouble="never_up"} and on (cluster, job, instance) trex_ready == 1)
        labels:
          severity: warning
        annotations:
          summary: The ring {{ $labels.ring }} has {{ $value }} members that do not come up
          description: 'Their checks have not passed in three minutes. `trex members` shows their errors.'
      - alert: TrexMostMembersFail
        expr: |
          max by (cluster, job, ring) (
            trex_members_in_trouble{trouble="out_of_order"}
            and on (cluster, job, instance, ring) sum without (condition) (trex_members{condition=~"silent|failing"})
              >= 2 * sum without (condition) (trex_members{condition=~"up|standby"})
            and on (cluster, job, instance) trex_ready == 1)
        labels:
          severity: critical
        annotations:
          summary: Two thirds or more of the ring {{ $labels.ring }} are silent or failing
          description: 'The others get all requests. `trex members` shows the errors.'
          manual: docs/troubleshooting.md#members-are-down
      - alert: TrexManyMembersLost
        expr: max by (cluster, job, ring) (trex_members_in_trouble{trouble=~"many_lost|many_returned"} and on (cluster, job, instance) trex_ready == 1)
        labels:
          severity: warning
        annotations:
          summary: The ring {{ $labels.ring }} has lost {{ $value }} members within ten minutes
          description: 'Their leases have expired. `trex status` says whether they are back.'
      - alert: TrexMemberComesAndGoes
        expr: max by (cluster, job, ring) (trex_members_in_trouble{trouble="unsteady"} and on (cluster, job, instance) trex_ready == 1)
        labels:
          severity: warning
        annotations:
          summary: Members of the ring {{ $labels.ring }} keep coming and going
          description: '`trex status` names them. Look in their logs for a crash loop.'
  - name: trex-rings
    rules:
      - alert: TrexRingUnreadable
        expr: max by (cluster, ring) (trex_ring_short_share{lack="unreadable"} and on (cluster, job, instance) trex_ready == 1) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | humanizePercentage }} of the keys of ring {{ $labels.ring }} cannot be read'
          description: They have no current copy. `trex doctor` names the nodes to start.
          manual: docs/add-ons/changing-ring.md#when-data-has-no-source
      - alert: TrexRingUnwritable
        expr: max by (cluster, ring) (trex_ring_short_share{lack="unwritable"} and on (cluster, job, instance) trex_ready == 1) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | humanizePercentage }} of the keys of ring {{ $labels.ring }} cannot be written'
          description: They have too few current copies. `trex doctor` says what to do.
          manual: docs/add-ons/store.md#what-may-fail
      - alert: TrexNodeDown
        expr: time() - max by (cluster, ring, node) (trex_ring_node_since_timestamp_seconds{status="down"} and on (cluster, job, instance) trex_ready == 1) > 600
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} has been down for {{ $value | humanizeDuration }}
          description: Its keys have one copy less. Start it again, or replace it. `trex doctor` says how.
      - alert: TrexPlanStuck
        expr: max by (cluster, ring) (trex_ring_stuck_plans and on (cluster, job, instance) trex_ready == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A plan of ring {{ $labels.ring }} is stuck
          description: '`trex doctor` says whom it waits for, and what to do.'
      - alert: TrexNodeStuck
        expr: max by (cluster, ring) (trex_ring_stuck_nodes and on (cluster, job, instance) trex_ready == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node of ring {{ $labels.ring }} needs an operator
          description: It is reported or held out, has no source, or fails to copy. `trex doctor` says what to do.
  - name: trex-partitions
    rules:
      - alert: TrexPartitionsUnowned
        expr: time() - min by (cluster, group) (trex_partitions_unowned_since_timestamp_seconds and on (cluster, job, instance) trex_ready == 1) > 60
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Partitions of group {{ $labels.group }} have had no owner for {{ $value | humanizeDuration }}
          description: Nobody works on them. `trex doctor` says why, and how to remove a group that was stopped on purpose.
          manual: docs/add-ons/partitions.md#operate
      - alert: TrexPartitionOverdue
        expr: max by (cluster, group) (trex_partitions_overdue and on (cluster, job, instance) trex_ready == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A function of group {{ $labels.group }} does not stop
          description: Its partition cannot move. `trex doctor` names the worker, and the command that ends its hold.
      - alert: TrexPartitionsFailing
        expr: max by (cluster, group) (trex_partitions_failing and on (cluster, job, instance) trex_ready == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Functions of group {{ $labels.group }} keep failing
          description: Nobody works on their partitions. `trex partitions show` has the errors.
      - alert: TrexPartitionsFailEverywhere
        expr: max by (cluster, group) (trex_partitions_failing_everywhere and on (cluster, job, instance) trex_ready == 1) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Partitions of group {{ $labels.group }} fail at every worker
          description: The cause is not in one worker. `trex partitions show` has the errors.
          manual: docs/add-ons/partitions.md#when-a-worker-is-failing
      - alert: TrexPartitionsStalled
        expr: max by (cluster, group) (trex_partitions_stalled and on (cluster, job, instance) trex_ready == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Functions of group {{ $labels.group }} make no progress
          description: They were stopped, and have not worked since. `trex partitions show` names them.
      - alert: TrexPartitionsReturned
        expr: max by (cluster, group) (trex_partitions_returned and on (cluster, job, instance) trex_ready == 1) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Functions of group {{ $labels.group }} have returned
          description: Nobody works on their partitions. If they should run for ever, give the worker restart=True, or --restart.
      - alert: TrexPartitionsWithoutThread
        expr: max by (cluster, group) (trex_partitions_without_thread and on (cluster, job, instance) trex_ready == 1) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Functions of group {{ $labels.group }} wait for a thread
          description: A pool of threads is full. Use partition.run_in_thread.
      - alert: TrexWorkersKeepDying
        expr: max by (cluster, group) (trex_partitions_deaths and on (cluster, job, instance) trex_ready == 1) > 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Workers of group {{ $labels.group }} keep dying
          description: One is probably in a crash loop. `trex doctor` names the last that has died.
  # Backups do not run in a voter or listener, so these metrics are of other exporters: see docs/install.md.
  - name: trex-backups
    rules:
      - alert: TrexBackupFails
        # The unit is inactive only after a success. Otherwise it has failed, or is still trying.
        expr: node_systemd_unit_state{name="trex-backup.service", state="inactive"} == 0
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: The backups on {{ $labels.instance }} have failed or hung for 20 minutes
          description: '`journalctl -u trex-backup` on that machine says why.'
      - alert: TrexBackupOld
        expr: time() - (kube_cronjob_status_last_successful_time{cronjob="trex-backup"} or kube_cronjob_created{cronjob="trex-backup"}) > 80 * 60
        labels:
          severity: warning
        annotations:
          summary: No backup in the namespace {{ $labels.namespace }} has succeeded for 80 minutes
          description: '`kubectl -n {{ $labels.namespace }} logs -l part=backup` says why.'
  - name: trex-etcd
    rules:
      - alert: TrexEtcdNotReady
        expr: trex_etcd_ready == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The etcd endpoint of {{ $labels.instance }} does not work
          description: 'The `/readyz` of its listener says why.'
      - alert: TrexEtcdCallsFail
        expr: sum by (cluster, instance) (rate(trex_etcd_calls_total{code=~"UNAVAILABLE|INTERNAL"}[5m])) / sum by (cluster, instance) (rate(trex_etcd_calls_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Calls to the etcd endpoint of {{ $labels.instance }} fail
          description: Run `trex doctor` on its machine, and read its listener's log.
      - alert: TrexEtcdAtLimit
        expr: rate(trex_etcd_refused_total{reason!~"permission|web_page"}[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The etcd endpoint of {{ $labels.instance }} refuses calls at its limit of {{ $labels.reason }}
          description: The errors that its clients get name the limit. See docs/add-ons/etcd.md.
  # Each process says whether its certificate is due. Without that metric, the 30 days alone count.
  - name: trex-certificates
    rules:
      - alert: TrexEtcdCertificateEndsSoon
        expr: trex_etcd_certificate_expiry_timestamp_seconds - time() < 30 * 86400 unless trex_etcd_certificate_due == 0
        labels:
          severity: warning
        annotations:
          summary: The certificate of the etcd endpoint of {{ $labels.instance }} ends soon
          description: Run `trex cert renew` where the authority is, and copy the new files. If another authority issues it, check the program that renews it. New files are used without a restart.
      - alert: TrexHttpPortCertificateEndsSoon
        expr: trex_http_port_certificate_expiry_timestamp_seconds - time() < 30 * 86400 unless trex_http_port_certificate_due == 0
        labels:
          severity: warning
        annotations:
          summary: The certificate that the HTTP port of {{ $labels.instance }} presents ends soon, or has ended
          description: Replace the file that `port.certificate.ends` or `port.certificate.invalid` in its log names. It is used without a restart.
      - alert: TrexEtcdPortCertificateEndsSoon
        expr: trex_etcd_port_certificate_expiry_timestamp_seconds - time() < 30 * 86400 unless trex_etcd_port_certificate_due == 0
        labels:
          severity: warning
        annotations:
          summary: The certificate that the etcd port of {{ $labels.instance }} presents ends soon, or has ended
          description: Replace the file that `port.certificate.ends` or `port.certificate.invalid` in its log names. It is used without a restart.
      - alert: TrexCertificateEndsSoon
        expr: trex_certificate_expiry_timestamp_seconds - time() < 30 * 86400 unless trex_certificate_due == 0
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.instance }} ends soon
          description: 'It ends in {{ $value | humanizeDuration }}. Run `trex cert renew` where the authority is, and copy the new files. If another authority issues it, check the program that renews it. New files are used without a restart.'
      - alert: TrexUsedCertificateEndsSoon
        expr: min by (cluster, job, kind, name) (trex_used_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.kind }} {{ $labels.name }} ends soon, or has ended
          description: '`trex status` says when, and how to renew it. The program cannot connect after the end.'
