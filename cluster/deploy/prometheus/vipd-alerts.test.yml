# `promtool test rules vipd-alerts.test.yml`: each alert fires when it should, and not before or without cause.
rule_files: [vipd-alerts.yml]
evaluation_interval: 10s
tests:
  - name: 'all is well: nothing fires'
    interval: 10s
    input_series:
      - {series: 'up{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'up{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'up{job="vipd-edge",instance="az-c"}', values: '1x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-c"}', values: '1x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-c"}', values: '0x60'}
      # az-c is a witness.
      - {series: 'vipd_haproxy_known{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_haproxy_known{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'vipd_haproxy_known{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_may_own{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_may_own{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'vipd_may_own{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_paused{job="vipd-edge",instance="az-a"}', values: '0x60'}
      - {series: 'vipd_paused{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_paused{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_config_refused{job="vipd-edge",instance="az-a"}', values: '0x60'}
      - {series: 'vipd_config_refused{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_config_refused{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_learner_for_seconds{job="vipd-edge",instance="az-a"}', values: '0x60'}
      - {series: 'vipd_learner_for_seconds{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_learner_for_seconds{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_is_witness{job="vipd-edge",instance="az-a"}', values: '0x60'}
      - {series: 'vipd_is_witness{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_is_witness{job="vipd-edge",instance="az-c"}', values: '1x60'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-a",vip="192.168.77.10/32",route_table="rtb-0a"}', values: '1x60'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-b",vip="192.168.77.10/32",route_table="rtb-0a"}', values: '1x60'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-c",vip="192.168.77.10/32",route_table="rtb-0a"}', values: '1x60'}
      - {series: 'vipd_peer_lag_entries{job="vipd-edge",instance="az-a",member="az-b"}', values: '0x60'}
      - {series: 'vipd_peer_lag_entries{job="vipd-edge",instance="az-b",member="az-b"}', values: '0x60'}
      - {series: 'vipd_peer_lag_entries{job="vipd-edge",instance="az-c",member="az-b"}', values: '0x60'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="ok"}', values: '0+1x60'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-b",operation="DescribeRouteTables",outcome="ok"}', values: '0+1x60'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-c",operation="DescribeRouteTables",outcome="ok"}', values: '0+1x60'}
      - {series: 'vipd_route_repairs_total{job="vipd-edge",instance="az-a"}', values: '0x60'}
      - {series: 'vipd_route_repairs_total{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_route_repairs_total{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-a",kind="first",reason="first-start"}', values: '0x60'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-a",kind="failover",reason="leader-lost"}', values: '0x60'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-b",kind="first",reason="first-start"}', values: '0x60'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-b",kind="failover",reason="leader-lost"}', values: '0x60'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-c",kind="first",reason="first-start"}', values: '0x60'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-c",kind="failover",reason="leader-lost"}', values: '0x60'}
      - {series: 'vipd_fenced_calls_total{job="vipd-edge",instance="az-a",reason="closed"}', values: '0x60'}
      - {series: 'vipd_fenced_calls_total{job="vipd-edge",instance="az-b",reason="closed"}', values: '0x60'}
      - {series: 'vipd_fenced_calls_total{job="vipd-edge",instance="az-c",reason="closed"}', values: '0x60'}
      - {series: 'vipd_build_info{job="vipd-edge",instance="az-a",version="0.1.0"}', values: '1x60'}
      - {series: 'vipd_build_info{job="vipd-edge",instance="az-b",version="0.1.0"}', values: '1x60'}
      - {series: 'vipd_build_info{job="vipd-edge",instance="az-c",version="0.1.0"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: VipdNoLeader}
      - {eval_time: 10m, alertname: VipdNoOwner}
      - {eval_time: 10m, alertname: VipdTwoOwners}
      - {eval_time: 10m, alertname: VipdRouteOutOfSync}
      - {eval_time: 10m, alertname: VipdHaproxyDownEverywhere}
      - {eval_time: 10m, alertname: VipdAllDown}
      - {eval_time: 10m, alertname: VipdDown}
      - {eval_time: 10m, alertname: VipdMemberWithoutLeader}
      - {eval_time: 10m, alertname: VipdHaproxyUnhealthy}
      - {eval_time: 10m, alertname: VipdHaproxyUnknown}
      - {eval_time: 10m, alertname: VipdMayNotOwn}
      - {eval_time: 10m, alertname: VipdPaused}
      - {eval_time: 10m, alertname: VipdConfigRefused}
      - {eval_time: 10m, alertname: VipdMemberLags}
      - {eval_time: 10m, alertname: VipdLearnerLingers}
      - {eval_time: 10m, alertname: VipdEc2Refuses}
      - {eval_time: 10m, alertname: VipdEc2Unreachable}
      - {eval_time: 10m, alertname: VipdEc2Throttled}
      - {eval_time: 10m, alertname: VipdRouteFoughtOver}
      - {eval_time: 10m, alertname: VipdFlapping}
      - {eval_time: 10m, alertname: VipdFailedOver}
      - {eval_time: 10m, alertname: VipdCallFenced}
      - {eval_time: 10m, alertname: VipdVersionsDiffer}
  - name: 'a majority is lost'
    interval: 10s
    input_series:
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x6 0x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '1x6 0x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-c"}', values: '1x6 0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1x6 0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0x66'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-c"}', values: '0x66'}
    alert_rule_test:
      - {eval_time: 80s, alertname: VipdNoLeader}
      - eval_time: 2m
        alertname: VipdNoLeader
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'vipd-edge has no majority'
              description: 'No majority acknowledges a leader. Routes and Elastic IPs stay where they are, so the loss of a host that serves would be an outage. If clients get no answer, run vipctl rescue on a healthy member. Bring members back until a majority runs. If they are lost for good, bootstrap a new cluster with those that are left (RARE-TASKS.md).'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#no-quorum'
      - {eval_time: 2m, alertname: VipdNoOwner}
      - eval_time: 3m
        alertname: VipdMemberWithoutLeader
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'az-a has no contact with a majority'
              description: 'It is cut off from the others, or waits to join. vipctl status on it and on another member says which, and names a closed port.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#no-quorum'
          - exp_labels: {job: 'vipd-edge', instance: 'az-b', severity: 'warning'}
            exp_annotations:
              summary: 'az-b has no contact with a majority'
              description: 'It is cut off from the others, or waits to join. vipctl status on it and on another member says which, and names a closed port.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#no-quorum'
          - exp_labels: {job: 'vipd-edge', instance: 'az-c', severity: 'warning'}
            exp_annotations:
              summary: 'az-c has no contact with a majority'
              description: 'It is cut off from the others, or waits to join. vipctl status on it and on another member says which, and names a closed port.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#no-quorum'
  - name: 'every vipd of one group is down, one of another; a third job is none of ours'
    interval: 10s
    input_series:
      - {series: 'up{job="vipd-edge",instance="az-a"}', values: '1x6 0x60'}
      - {series: 'up{job="vipd-edge",instance="az-b"}', values: '0x66'}
      - {series: 'up{job="vipd-core",instance="az-a"}', values: '0x66'}
      - {series: 'up{job="vipd-core",instance="az-b"}', values: '1x66'}
      - {series: 'up{job="node",instance="az-a"}', values: '0x66'}
      # What it last said; then nothing, as Prometheus marks it.
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x6 stale'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1x6 stale'}
    alert_rule_test:
      - {eval_time: 80s, alertname: VipdAllDown}
      - eval_time: 2m
        alertname: VipdAllDown
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'No vipd of vipd-edge answers'
              description: 'If no vipd runs, routes and Elastic IPs stay where they are and cannot fail over. Otherwise Prometheus reaches none of the members.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-does-not-start-or-keeps-stopping'
      # The reason for it: these see nothing.
      - {eval_time: 10m, alertname: VipdNoLeader}
      - {eval_time: 10m, alertname: VipdNoOwner}
  - name: 'one member is cut off'
    interval: 10s
    input_series:
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-c"}', values: '1x6 0x60'}
    alert_rule_test:
      - {eval_time: 90s, alertname: VipdMemberWithoutLeader}
      - eval_time: 3m
        alertname: VipdMemberWithoutLeader
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-c', severity: 'warning'}
            exp_annotations:
              summary: 'az-c has no contact with a majority'
              description: 'It is cut off from the others, or waits to join. vipctl status on it and on another member says which, and names a closed port.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#no-quorum'
      - {eval_time: 3m, alertname: VipdNoLeader}
  - name: 'nobody may own'
    interval: 10s
    input_series:
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x66'}
      - {series: 'vipd_is_leader{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_is_leader{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_is_leader{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1x6 0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-c"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 80s, alertname: VipdNoOwner}
      - eval_time: 2m
        alertname: VipdNoOwner
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'vipd-edge has a leader, but nobody owns the VIP'
              description: 'No member is allowed to own it, or the claim does not come through. vipctl status says why of each member.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip'
  - name: 'the owner cannot be scraped'
    interval: 10s
    input_series:
      - {series: 'vipd_is_leader{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: VipdNoOwner}
  - name: 'two owners: for one scrape, and for good'
    interval: 10s
    input_series:
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1x10 0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0x9 1x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_is_owner{job="vipd-core",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_is_owner{job="vipd-core",instance="az-b"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 50s, alertname: VipdTwoOwners}
      - eval_time: 3m
        alertname: VipdTwoOwners
        exp_alerts:
          - exp_labels: {job: 'vipd-core', severity: 'critical'}
            exp_annotations:
              summary: '2 members of vipd-core say that they own the VIP'
              description: 'For a moment two scrapes straddle a move; for a minute the job holds two clusters, or the fence is broken. Compare vipd_term.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#two-members-own-the-vip'
  - name: 'a route out of sync counts where the owner sees it'
    interval: 10s
    input_series:
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-c"}', values: '0x60'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-a",vip="192.168.77.10/32",route_table="rtb-0b"}', values: '1x6 0x60'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-b",vip="192.168.77.10/32",route_table="rtb-0b"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 1m, alertname: VipdRouteOutOfSync}
      - eval_time: 3m
        alertname: VipdRouteOutOfSync
        exp_alerts:
          - &VipdRouteOutOfSync
            exp_labels: {job: 'vipd-edge', vip: '192.168.77.10/32', route_table: 'rtb-0b', severity: 'critical'}
            exp_annotations:
              summary: '192.168.77.10/32 in rtb-0b does not point to the member to which it is assigned'
              description: 'Clients behind this route table do not reach the VIP, or reach another member. vipctl routes shows the last error. If the cluster cannot reach EC2 or lacks the permission, run vipctl rescue.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses'
  - name: 'HAProxy is down on one, then everywhere'
    interval: 10s
    input_series:
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-a"}', values: '0x60'}
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-b"}', values: '1x20 0x60'}
      # Whose HAProxy helps nobody.
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-w"}', values: '1x80'}
      - {series: 'vipd_is_witness{job="vipd-edge",instance="az-w"}', values: '1x80'}
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-c"}', values: '1x20 0x60'}
    alert_rule_test:
      - {eval_time: 30s, alertname: VipdHaproxyUnhealthy}
      - eval_time: 3m
        alertname: VipdHaproxyUnhealthy
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'HAProxy on az-a is unhealthy'
              description: 'This member is the last choice of a failover. With zonal routing, other members serve its clients. vipctl status shows the reason.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy'
      - {eval_time: 3m, alertname: VipdHaproxyDownEverywhere}
      - eval_time: 5m
        alertname: VipdHaproxyDownEverywhere
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'HAProxy is unhealthy on every member of vipd-edge'
              description: 'The VIP stays where it is. Repair HAProxy, or what its health frontend depends on.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip'
  - name: 'a standby loses a backend, and later every member does'
    interval: 10s
    input_series:
      - {series: 'vipd_declared_parts_lost{job="vipd-edge",instance="az-a"}', values: '0x30 1x30'}
      - {series: 'vipd_declared_parts_lost{job="vipd-edge",instance="az-b"}', values: '0x5 1x55'}
      - {series: 'vipd_declared_parts_lost{job="vipd-edge",instance="az-c"}', values: '0 1x4 0x24 1x30'}
      - {series: 'vipd_is_server{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_is_server{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_is_server{job="vipd-edge",instance="az-c"}', values: '0x60'}
      # VipdHaproxyUnhealthy reports this one.
      - {series: 'vipd_declared_parts_lost{job="vipd-edge",instance="az-d"}', values: '2x60'}
      - {series: 'vipd_haproxy_healthy{job="vipd-edge",instance="az-d"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 110s, alertname: VipdStandbyIncomplete}
      - eval_time: 2m
        alertname: VipdStandbyIncomplete
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-b', severity: 'warning'}
            exp_annotations:
              summary: 'az-b has lost a required backend or a declared port'
              description: 'After a failover to this member, the clients that need it would fail. vipctl status names it.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem'
      - {eval_time: 8m, alertname: VipdStandbyIncomplete}
  - name: 'a lasting problem outlives a change of the leader; a rolling change raises nothing'
    interval: 10s
    input_series:
      - {series: 'vipd_problem{job="vipd-edge",instance="az-a",key="cloned-host"}', values: '1x50 stale'}
      - {series: 'vipd_problem{job="vipd-edge",instance="az-b",key="cloned-host"}', values: '_x53 1x60'}
      - {series: 'vipd_problem{job="vipd-edge",instance="az-b",key="settings-differ"}', values: '_x5 1x72 0x40'}
      # A member that is down has an alert of its own, which hides no other problem.
      - {series: 'vipd_problem{job="vipd-edge",instance="az-b",key="silent"}', values: '1x120'}
      - {series: 'up{job="vipd-edge",instance="az-c"}', values: '0x120'}
    alert_rule_test:
      - {eval_time: 14m, alertname: VipdDegraded}
      - eval_time: 17m
        alertname: VipdDegraded
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', key: 'cloned-host', severity: 'warning'}
            exp_annotations:
              summary: 'vipd-edge is degraded: cloned-host'
              description: 'The next failover may fail. vipctl status names the members, the cause and the next step.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#something-is-wrong-start-here'
  - name: 'a member is down; another job''s is none of ours'
    interval: 10s
    input_series:
      - {series: 'up{job="vipd-edge",instance="az-a"}', values: '1x6 0x60'}
      - {series: 'up{job="vipd-edge",instance="az-b"}', values: '1x60'}
      - {series: 'up{job="node",instance="x"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 100s, alertname: VipdDown}
      - eval_time: 3m
        alertname: VipdDown
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'vipd on az-a does not answer'
              description: 'One member fewer. On that host, systemctl status vipd shows whether vipd is stopped, keeps crashing or has a wrong configuration.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-does-not-start-or-keeps-stopping'
  - name: 'a member lags'
    interval: 10s
    input_series:
      - {series: 'vipd_peer_lag_entries{job="vipd-edge",instance="az-a",member="az-c"}', values: '500x60'}
      - {series: 'vipd_peer_lag_entries{job="vipd-edge",instance="az-a",member="az-b"}', values: '3x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: VipdMemberLags}
      - eval_time: 6m
        alertname: VipdMemberLags
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', member: 'az-c', severity: 'warning'}
            exp_annotations:
              summary: 'az-c is 500 log entries behind, as az-a sees it'
              description: 'It is not a target of a move until it has caught up. Look at its disk and its connection to the leader.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy'
  - name: 'EC2 refuses'
    interval: 10s
    input_series:
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="ReplaceRoute",outcome="unauthorized"}', values: '0x6 0+1x54'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="ok"}', values: '0+1x60'}
    alert_rule_test:
      - {eval_time: 1m, alertname: VipdEc2Refuses}
      - eval_time: 5m
        alertname: VipdEc2Refuses
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', operation: 'ReplaceRoute', outcome: 'unauthorized', severity: 'warning'}
            exp_annotations:
              summary: 'EC2 refuses ReplaceRoute of az-a: unauthorized'
              description: 'This member could not make the call, and may be unable to move the VIP. unauthorized: a policy denies the call, and the end of the message in vipctl status says what to do; credentials: there are none, or they have expired; clock: set it; not-found: a route table, route, Elastic IP or network interface is gone.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses'
      - {eval_time: 10m, alertname: VipdEc2Unreachable}
  - name: 'EC2 does not answer one member'
    interval: 10s
    input_series:
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="timeout"}', values: '0+1x120'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="ok"}', values: '50x120'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-b",operation="DescribeRouteTables",outcome="ok"}', values: '0+1x120'}
    alert_rule_test:
      - {eval_time: 20s, alertname: VipdEc2Unreachable}
      - eval_time: 12m
        alertname: VipdEc2Unreachable
        exp_alerts:
          - &VipdEc2Unreachable
            exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'az-a gets only errors or no answer from EC2'
              description: 'All recent requests of this member have failed, so it could not move a route or an Elastic IP. vipctl status shows the error.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses'
  - name: 'EC2 throttles'
    interval: 10s
    input_series:
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="ReplaceRoute",outcome="throttled"}', values: '0+1x60'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-b",operation="ReplaceRoute",outcome="throttled"}', values: '0 1x60'}
    alert_rule_test:
      - eval_time: 5m
        alertname: VipdEc2Throttled
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'EC2 throttles az-a'
              description: 'Something in this account and region uses up EC2''s budget for a call: 50 at once and then 5 a second for changes of routes, 100 at once and then 20 a second for reads. A failover with many route tables would be slow.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses'
  - name: 'somebody fights for the route of one group; another is put right now and then'
    interval: 10s
    input_series:
      - {series: 'vipd_route_repairs_total{job="vipd-edge",instance="az-a"}', values: '0+1x200'}
      - {series: 'vipd_route_repairs_total{job="vipd-edge",instance="az-b"}', values: '0x200'}
      - {series: 'vipd_route_repairs_total{job="vipd-core",instance="az-a"}', values: '0x20 1x30 2x150'}
    alert_rule_test:
      - {eval_time: 20s, alertname: VipdRouteFoughtOver}
      - eval_time: 15m
        alertname: VipdRouteFoughtOver
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'Somebody else keeps changing vipd-edge''s routes or Elastic IPs'
              description: 'vipd repaired them 60 times in ten minutes. CloudTrail shows who: a caller whose User-Agent does not end in vipd/...'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-route-points-elsewhere'
  - name: 'the VIP of one group flaps; another is moved by hand all the time'
    interval: 10s
    input_series:
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-a",kind="switchover",reason="health"}', values: '0+1x400'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-b",kind="first",reason="first-start"}', values: '0+1x400'}
      - {series: 'vipd_moves_total{job="vipd-core",instance="az-a",kind="switchover",reason="operator"}', values: '0+1x400'}
    alert_rule_test:
      - {eval_time: 30s, alertname: VipdFlapping}
      - eval_time: 65m
        alertname: VipdFlapping
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'The VIP of vipd-edge moved 360 times within an hour'
              description: 'vipctl history shows why each time.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved'
  - name: 'it fails over'
    interval: 10s
    input_series:
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-b",kind="failover",reason="leader-lost"}', values: '0x6 1x200'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-a",kind="switchover",reason="operator"}', values: '0x6 1x200'}
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-c",kind="switchover",reason="return"}', values: '0x6 1x200'}
    alert_rule_test:
      - {eval_time: 1m, alertname: VipdFailedOver}
      - eval_time: 3m
        alertname: VipdFailedOver
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-b', reason: 'leader-lost', severity: 'info'}
            exp_annotations:
              summary: 'The VIP of vipd-edge failed over to az-b: leader-lost'
              description: 'vipctl history --details shows the move and its phases.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved'
      - {eval_time: 30m, alertname: VipdFailedOver}
  - name: 'the fence stops a call'
    interval: 10s
    input_series:
      - {series: 'vipd_fenced_calls_total{job="vipd-edge",instance="az-b",reason="lease-over"}', values: '0x6 1x200'}
    alert_rule_test:
      - {eval_time: 1m, alertname: VipdCallFenced}
      - eval_time: 3m
        alertname: VipdCallFenced
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-b', reason: 'lease-over', severity: 'info'}
            exp_annotations:
              summary: 'The fence stopped a call of az-b: lease-over'
              description: 'As it should where a lease ends while a call is on its way. Often: the member is starved of CPU, or the timings are too short for the network.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved'
  - name: 'an upgrade that stopped half way'
    interval: 10s
    input_series:
      - {series: 'vipd_build_info{job="vipd-edge",instance="az-a",version="0.1.0"}', values: '1x500'}
      - {series: 'vipd_build_info{job="vipd-edge",instance="az-b",version="0.2.0"}', values: '1x500'}
    alert_rule_test:
      - {eval_time: 30m, alertname: VipdVersionsDiffer}
      - eval_time: 70m
        alertname: VipdVersionsDiffer
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'info'}
            exp_annotations:
              summary: 'vipd-edge runs 2 versions'
              description: 'A rolling upgrade has stopped half way.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#work-was-left-unfinished'
  - name: 'a certificate that ends'
    interval: 1m
    input_series:
      - {series: 'vipd_certificate_expiry_seconds{job="vipd-edge",instance="az-a"}', values: '2592600-60x30'}
      - {series: 'vipd_certificate_lifetime_seconds{job="vipd-edge",instance="az-a"}', values: '315360000x30'}
      # az-b's lives for 90 days, and is about to be renewed by its PKI. az-c's lives for a day and is fresh.
      - {series: 'vipd_certificate_expiry_seconds{job="vipd-edge",instance="az-b"}', values: '2500000-60x30'}
      - {series: 'vipd_certificate_lifetime_seconds{job="vipd-edge",instance="az-b"}', values: '7776000x30'}
      - {series: 'vipd_certificate_expiry_seconds{job="vipd-edge",instance="az-c"}', values: '86000-60x30'}
      - {series: 'vipd_certificate_lifetime_seconds{job="vipd-edge",instance="az-c"}', values: '86400x30'}
    alert_rule_test:
      - {eval_time: 12m, alertname: VipdCertificateEnds}
      - eval_time: 25m
        alertname: VipdCertificateEnds
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'The certificate of az-a ends in 29d 23h 45m 0s'
              description: 'Then the other members refuse it within about an hour. Renew it.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires'
      - {eval_time: 25m, alertname: VipdCertificateEndsSoon}
  - name: 'certificates that end soon, or have ended'
    interval: 1m
    input_series:
      - {series: 'vipd_certificate_expiry_seconds{job="vipd-edge",instance="az-a"}', values: '7800-60x30'}
      - {series: 'vipd_certificate_lifetime_seconds{job="vipd-edge",instance="az-a"}', values: '86400x30'}
      - {series: 'vipd_certificate_expiry_seconds{job="vipd-edge",instance="az-b"}', values: '600-60x30'}
      - {series: 'vipd_certificate_lifetime_seconds{job="vipd-edge",instance="az-b"}', values: '7776000x30'}
    alert_rule_test:
      - eval_time: 25m
        alertname: VipdCertificateEndsSoon
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'critical'}
            exp_annotations:
              summary: 'The certificate of az-a ends in 1h 45m 0s'
              description: 'With an expired one, vipd does not start, and the other members refuse it within about an hour. Renew it now.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires'
          - exp_labels: {job: 'vipd-edge', instance: 'az-b', severity: 'critical'}
            exp_annotations:
              summary: 'The certificate of az-b has expired'
              description: 'With an expired one, vipd does not start, and the other members refuse it within about an hour. Renew it now.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires'
  - name: 'a CA that ends'
    interval: 1m
    input_series:
      - {series: 'vipd_ca_expiry_seconds{job="vipd-edge",instance="az-a"}', values: '2592600-60x30'}
      - {series: 'vipd_ca_lifetime_seconds{job="vipd-edge",instance="az-a"}', values: '315360000x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: VipdCaEnds}
      - {eval_time: 5m, alertname: VipdCaEndsSoon}
      - eval_time: 25m
        alertname: VipdCaEnds
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'The CA of vipd-edge ends in 29d 23h 45m 0s'
              description: 'The members'' certificates end with it. Plan to replace the CA.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires'
      - eval_time: 25m
        alertname: VipdCaEndsSoon
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'The CA of vipd-edge ends in 29d 23h 45m 0s'
              description: 'The members'' certificates end with it, and the cluster loses its failover. Replace the CA now.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires'
  - name: 'a member that would not start again'
    interval: 1m
    input_series:
      - {series: 'vipd_cannot_restart{job="vipd-edge",instance="az-a"}', values: '0 1x10'}
    alert_rule_test:
      - {eval_time: 3m, alertname: VipdCannotRestart}
      - eval_time: 8m
        alertname: VipdCannotRestart
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'vipd on az-a would not start again'
              description: 'Its configuration or its TLS files are no longer usable. vipd --check on that host says why.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-runs-but-would-not-start-again'
  - name: 'the probe fails, and then its exporter'
    interval: 10s
    input_series:
      - {series: 'probe_success{job="probe-vipd-edge",instance="vip"}', values: '1x6 0x12'}
      - {series: 'up{job="probe-vipd-edge",instance="vip"}', values: '1x18 0x60'}
    alert_rule_test:
      - {eval_time: 80s, alertname: VipdProbeFails}
      - eval_time: 2m
        alertname: VipdProbeFails
        exp_alerts:
          - exp_labels: {job: 'probe-vipd-edge', instance: 'vip', severity: 'critical'}
            exp_annotations:
              summary: 'vip does not answer its probe'
              description: 'Clients near the probe get no answer. If vipctl status is steady, look at their route table, the security groups and the firewall of the member that serves them.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-get-no-answer-but-status-is-steady'
      - {eval_time: 5m, alertname: VipdProbeDown}
      - {eval_time: 10m, alertname: VipdAllDown}
      - eval_time: 10m
        alertname: VipdProbeDown
        exp_alerts:
          - exp_labels: {job: 'probe-vipd-edge', instance: 'vip', severity: 'warning'}
            exp_annotations:
              summary: 'Nobody probes vip'
              description: 'Prometheus does not reach blackbox_exporter, so an outage that only clients see would raise no alert.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#work-was-left-unfinished'
  - name: 'an owner hands over because its HAProxy has died'
    interval: 10s
    input_series:
      - {series: 'vipd_moves_total{job="vipd-edge",instance="az-b",kind="switchover",reason="health"}', values: '0x6 1x200'}
    alert_rule_test:
      - eval_time: 3m
        alertname: VipdFailedOver
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-b', reason: 'health', severity: 'info'}
            exp_annotations:
              summary: 'The VIP of vipd-edge failed over to az-b: health'
              description: 'vipctl history --details shows the move and its phases.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved'
  - name: 'a leader has lost its majority'
    interval: 10s
    input_series:
      - {series: 'vipd_is_leader{job="vipd-edge",instance="az-a"}', values: '1x20'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '0x20'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: VipdNoOwner}
  - name: 'a learner is forgotten by one leader, and told by the next as well; another is promoted in time'
    interval: 10s
    input_series:
      - {series: 'vipd_learner_for_seconds{job="vipd-edge",instance="az-a"}', values: '10+10x65 0x65'}
      - {series: 'vipd_learner_for_seconds{job="vipd-edge",instance="az-b"}', values: '0x66 10+10x64'}
      - {series: 'vipd_learner_for_seconds{job="vipd-core",instance="az-a"}', values: '10+10x50 0x80'}
    alert_rule_test:
      - {eval_time: 590s, alertname: VipdLearnerLingers}
      - eval_time: 10m
        alertname: VipdLearnerLingers
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'A member of vipd-edge has been a learner for 10m 10s'
              description: 'An add without its promote, or a change whose leader died over it: it gets the log, and neither votes nor owns. vipctl status names it: vipctl member promote, or remove.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy'
      - {eval_time: 12m, alertname: VipdLearnerLingers}
      - eval_time: 21m30s
        alertname: VipdLearnerLingers
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'A member of vipd-edge has been a learner for 10m 30s'
              description: 'An add without its promote, or a change whose leader died over it: it gets the log, and neither votes nor owns. vipctl status names it: vipctl member promote, or remove.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy'
  - name: 'states that no failure shows: paused, drained, blind, with a bad file'
    interval: 10s
    input_series:
      - {series: 'vipd_paused{job="vipd-edge",instance="az-a"}', values: '0x6 1x500'}
      - {series: 'vipd_paused{job="vipd-edge",instance="az-b"}', values: '0x6 1x500'}
      - {series: 'vipd_may_own{job="vipd-edge",instance="az-a"}', values: '1x6 0x500'}
      - {series: 'vipd_may_own{job="vipd-edge",instance="az-b"}', values: '1x506'}
      - {series: 'vipd_may_own{job="vipd-edge",instance="az-c"}', values: '0x506'}
      - {series: 'vipd_is_witness{job="vipd-edge",instance="az-a"}', values: '0x506'}
      - {series: 'vipd_is_witness{job="vipd-edge",instance="az-b"}', values: '0x506'}
      - {series: 'vipd_is_witness{job="vipd-edge",instance="az-c"}', values: '1x506'}
      - {series: 'vipd_haproxy_known{job="vipd-edge",instance="az-a"}', values: '1x506'}
      - {series: 'vipd_haproxy_known{job="vipd-edge",instance="az-b"}', values: '1x6 0x500'}
      - {series: 'vipd_move_resets_connections{job="vipd-edge",instance="az-a",member="az-b"}', values: '0x6 1x500'}
      - {series: 'vipd_move_resets_connections{job="vipd-edge",instance="az-a",member="az-c"}', values: '0x506'}
      - {series: 'vipd_config_refused{job="vipd-edge",instance="az-a"}', values: '0x6 1x500'}
      - {series: 'vipd_config_refused{job="vipd-edge",instance="az-b"}', values: '0x506'}
    alert_rule_test:
      - {eval_time: 60m, alertname: VipdPaused}
      - eval_time: 62m
        alertname: VipdPaused
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'vipd-edge has been paused for an hour'
              description: 'A member whose HAProxy dies keeps its routes and Elastic IPs. vipctl resume ends it.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#work-was-left-unfinished'
      - {eval_time: 15m, alertname: VipdMoveResetsConnections}
      - eval_time: 17m
        alertname: VipdMoveResetsConnections
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', member: 'az-b', severity: 'warning'}
            exp_annotations:
              summary: 'A planned move of vipd-edge to az-b would reset open connections'
              description: 'Often UDP is closed between the members. vipctl status says why.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-take-a-longer-path'
      - {eval_time: 15m, alertname: VipdMayNotOwn}
      - eval_time: 17m
        alertname: VipdMayNotOwn
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'az-a is not allowed to own the VIP'
              description: 'One target fewer for a failover. vipctl status says why: drained and forgotten, its source/dest check is on, its network interface is gone.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy'
      - {eval_time: 5m, alertname: VipdHaproxyUnknown}
      - eval_time: 7m
        alertname: VipdHaproxyUnknown
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-b', severity: 'warning'}
            exp_annotations:
              summary: 'Whether HAProxy on az-b is healthy is not known'
              description: 'A check cannot look at it, so a failure may move nothing. vipctl status shows why: often the path of the runtime socket, or its permissions.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy'
      - {eval_time: 5m, alertname: VipdConfigRefused}
      - eval_time: 7m
        alertname: VipdConfigRefused
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'The configuration of az-a was refused'
              description: 'It goes on with the one before, and would not start with this one. vipd --check names line and column; then reload.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-runs-but-would-not-start-again'
  - name: 'a listed route table does not exist'
    interval: 10s
    input_series:
      - {series: 'vipd_route_tables_absent{job="vipd-edge",instance="az-a"}', values: '0x6 1x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: VipdRouteTableAbsent}
      - eval_time: 7m
        alertname: VipdRouteTableAbsent
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'A route table that vipd-edge lists does not exist'
              description: 'It was deleted, or its id is mistyped. vipctl status names it.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-route-is-missing'
  - name: 'a backend is down on a member that serves, and on a standby'
    interval: 10s
    input_series:
      - {series: 'vipd_haproxy_backends_failing{job="vipd-edge",instance="az-a"}', values: '0x5 1x30'}
      - {series: 'vipd_haproxy_backends_failing{job="vipd-edge",instance="az-b"}', values: '1x36'}
      - {series: 'vipd_is_server{job="vipd-edge",instance="az-a"}', values: '1x36'}
      - {series: 'vipd_is_server{job="vipd-edge",instance="az-b"}', values: '0x36'}
    alert_rule_test:
      - {eval_time: 90s, alertname: VipdBackendDown}
      - eval_time: 4m
        alertname: VipdBackendDown
        exp_alerts:
          - &VipdBackendDown
            exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'A backend or a frontend is down on az-a, which serves clients'
              description: 'The requests that need it fail. vipctl status names it.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem'
  - name: 'nobody serves for a moment, and later for long; one member has not noticed'
    interval: 10s
    input_series:
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-a"}', values: '1x5 0x1 1x9 0x30'}
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-b"}', values: '1x48'}
    alert_rule_test:
      - {eval_time: 70s, alertname: VipdClientsNotServed}
      - {eval_time: 2m, alertname: VipdClientsNotServed}
      - eval_time: 4m
        alertname: VipdClientsNotServed
        exp_alerts:
          - &VipdClientsNotServed
            exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'Clients of vipd-edge are not served'
              description: 'Some or all requests fail. The first line of vipctl status that begins with ! names the cause and the next step.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip'
  - name: 'one disk fills up, another hangs for a moment, and a log is blocked'
    interval: 10s
    input_series:
      - {series: 'vipd_disk_problem{job="vipd-edge",instance="az-a",problem="full"}', values: '0x6 1x30'}
      - {series: 'vipd_disk_problem{job="vipd-edge",instance="az-b",problem="stalled"}', values: '0x16 1x2 0x17'}
      - {series: 'vipd_log_lines_dropped_total{job="vipd-edge",instance="az-a"}', values: '0x12 40x24'}
      - {series: 'vipd_log_lines_dropped_total{job="vipd-edge",instance="az-b"}', values: '0x37'}
    alert_rule_test:
      - {eval_time: 2m, alertname: VipdDiskSick}
      - eval_time: 3m
        alertname: VipdDiskSick
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', problem: 'full', severity: 'warning'}
            exp_annotations:
              summary: 'The disk of az-a is full'
              description: 'The next failover may be slow or fail, because members save their votes. vipctl status says what to do.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#disks-and-logs'
      - {eval_time: 2m, alertname: VipdLogLinesDropped}
      - eval_time: 3m
        alertname: VipdLogLinesDropped
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'az-a drops lines of its log'
              description: 'vipd keeps working, but its log has gaps. The journal does not read, or the disk of the log is full: systemctl status systemd-journald.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-journal-has-gaps'

  - name: forwarding counts if it lasts, and not while the routes of a move take effect
    interval: 10s
    input_series:
      - {series: 'vipd_traffic_forwarded{job="vipd-edge",instance="az-c",member="az-a"}', values: '0x6 1x60'}
      - {series: 'vipd_traffic_forwarded{job="vipd-edge",instance="az-c",member="az-b"}', values: '0x6 1x6 0x54'}
    alert_rule_test:
      - {eval_time: 3m, alertname: VipdForwardingLasts}
      - eval_time: 6m
        alertname: VipdForwardingLasts
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', member: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'The traffic of vipd-edge still enters at az-a, which forwards it to another member'
              description: 'Clients are served, but they depend on both hosts. Do not stop that one. vipctl routes shows which route has not moved, and why.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-take-a-longer-path'

  - name: a misplaced Elastic IP and a wrong route each raise their own alert
    interval: 10s
    input_series:
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0x60'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-a",vip="203.0.113.10/32",route_table="eipalloc-01"}', values: '1x6 0x11 1x42'}
      # A move takes some seconds, and a follower's view may be old.
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-a",vip="203.0.113.11/32",route_table="eipalloc-02"}', values: '1x16 0x1 1x42'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-b",vip="203.0.113.10/32",route_table="eipalloc-01"}', values: '0x60'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-a",vip="192.168.77.10/32",route_table="rtb-0a"}', values: '1x30 0x30'}
    alert_rule_test:
      - {eval_time: 1m, alertname: VipdElasticIpOutOfSync}
      - eval_time: 3m
        alertname: VipdElasticIpOutOfSync
        exp_alerts:
          - &VipdElasticIpOutOfSync
            exp_labels: {job: 'vipd-edge', vip: '203.0.113.10/32', route_table: 'eipalloc-01', severity: 'critical'}
            exp_annotations:
              summary: 'The Elastic IP 203.0.113.10/32 (eipalloc-01) is not at the member to which it is assigned'
              description: 'Clients on the internet reach another host, or none. vipctl routes shows where the address is, and the last error (ZONES.md).'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses'
      - {eval_time: 3m, alertname: VipdRouteOutOfSync}
      - {eval_time: 8m, alertname: VipdElasticIpOutOfSync}

  - name: a zone that is served from another one counts if that lasts, also across a change of the owner
    interval: 10s
    input_series:
      - {series: 'vipd_served_from_other_zone{job="vipd-edge",instance="az-a",route_table="rtb-0b",zone="eu-west-1b"}', values: '0x6 1x54 stale'}
      - {series: 'vipd_served_from_other_zone{job="vipd-edge",instance="az-c",route_table="rtb-0b",zone="eu-west-1b"}', values: '_x64 1x60 0x30'}
      - {series: 'vipd_served_from_other_zone{job="vipd-edge",instance="az-c",route_table="rtb-0a",zone="eu-west-1a"}', values: '_x64 1x50 0x40'}
    alert_rule_test:
      - {eval_time: 15m, alertname: VipdZoneServedRemotely}
      - eval_time: 18m
        alertname: VipdZoneServedRemotely
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', zone: 'eu-west-1b', severity: 'warning'}
            exp_annotations:
              summary: 'eu-west-1b of vipd-edge is served from another zone'
              description: 'Its clients are served, but their traffic crosses zones and depends on a second zone. vipctl status says why (ZONES.md).'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-take-a-longer-path'
      - {eval_time: 24m, alertname: VipdZoneServedRemotely}

  - name: reassignments are recorded, and more than those of a rolling restart are a warning
    interval: 1m
    input_series:
      - {series: 'vipd_reassignments_total{job="vipd-edge",instance="az-a"}', values: '0x64 1+1x7 8x30'}
      - {series: 'vipd_reassignments_total{job="vipd-edge",instance="az-b"}', values: '0x74 1+1x3 4x9 5+1x1 6x13'}
    alert_rule_test:
      - {eval_time: 60m, alertname: VipdReassigned}
      - eval_time: 66m
        alertname: VipdReassigned
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'info'}
            exp_annotations:
              summary: 'Routes or Elastic IPs of vipd-edge went to another member'
              description: 'A member failed, was drained or returned, or the routing changed. vipctl history shows which.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved'
      - {eval_time: 85m, alertname: VipdAssignmentFlapping}
      - eval_time: 95m
        alertname: VipdAssignmentFlapping
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'warning'}
            exp_annotations:
              summary: 'Routes or Elastic IPs of vipd-edge were reassigned 14 times within an hour'
              description: 'A member probably fails and recovers again and again. vipctl history names it and the reason. Drain it until it is repaired.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved'

  - name: the table of tracked connections fills, overflows and empties; a small table and old drops do not count
    interval: 1m
    input_series:
      - {series: 'vipd_ena_conntrack_allowance_available{job="vipd-edge",instance="az-a",interface="ens5"}', values: '100000-10000x10 0x1 90000x10'}
      - {series: 'vipd_ena_conntrack_allowance_exceeded_total{job="vipd-edge",instance="az-a",interface="ens5"}', values: '0x10 500 900x11'}
      - {series: 'vipd_ena_conntrack_allowance_available{job="vipd-edge",instance="az-b",interface="ens5"}', values: '9000x23'}
      - {series: 'vipd_ena_conntrack_allowance_exceeded_total{job="vipd-edge",instance="az-b",interface="ens5"}', values: '_x8 70x15'}
    alert_rule_test:
      - {eval_time: 8m50s, alertname: VipdTrackedConnectionsHigh}
      - eval_time: 10m
        alertname: VipdTrackedConnectionsHigh
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', interface: 'ens5', severity: 'warning'}
            exp_annotations:
              summary: 'The security groups of az-a can track few further connections'
              description: 'When the table is full, new connections fail, also those to other members and to EC2 (RUNBOOK.md, "Tracked connections").'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#tracked-connections'
      - {eval_time: 10m, alertname: VipdTrackedConnectionsFull}
      - eval_time: 11m
        alertname: VipdTrackedConnectionsFull
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', interface: 'ens5', severity: 'critical'}
            exp_annotations:
              summary: 'EC2 drops packets of az-a, because its security groups can track no further connection'
              description: 'New connections fail, also those to other members and to EC2 (RUNBOOK.md, "Tracked connections").'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#tracked-connections'
      - {eval_time: 20m, alertname: VipdTrackedConnectionsHigh}
      - {eval_time: 20m, alertname: VipdTrackedConnectionsFull}

  - name: a service port closes and opens again
    interval: 1m
    input_series:
      - {series: 'vipd_service_port_closed{job="vipd-edge",instance="az-a"}', values: '0 1x3 0'}
    alert_rule_test:
      - {eval_time: 1m, alertname: VipdServicePortClosed}
      - eval_time: 3m
        alertname: VipdServicePortClosed
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'No other member can connect to a service port of az-a'
              description: 'Its clients may get no answer, now or after a failover. vipctl status names the port.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-service-port-is-closed'
      - {eval_time: 5m, alertname: VipdServicePortClosed}

  - name: an event is scheduled, and cancelled
    interval: 1m
    input_series:
      - {series: 'vipd_host_notice{job="vipd-edge",instance="az-a",kind="scheduled-event"}', values: '0 1x2 0'}
    alert_rule_test:
      - eval_time: 1m
        alertname: VipdHostNotice
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', kind: 'scheduled-event', severity: 'warning'}
            exp_annotations:
              summary: 'AWS has a notice for az-a: scheduled-event'
              description: 'vipd moves the clients away in time. Keep the other members running until the host is back or replaced.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#aws-is-about-to-stop-the-host'
      - {eval_time: 4m, alertname: VipdHostNotice}
  - name: 'an outage is suspected by the leader, by the last member, and by one that is merely cut off'
    interval: 10s
    input_series:
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-a"}', values: '1x60'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '0x60'}
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-b"}', values: '0x5 1 0x11 1x11 0x29'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '1x41 0x18'}
    alert_rule_test:
      - {eval_time: 90s, alertname: VipdClientsProbablyNotServed}
      - {eval_time: 370s, alertname: VipdClientsProbablyNotServed}
      - eval_time: 4m
        alertname: VipdClientsProbablyNotServed
        exp_alerts:
          - &VipdClientsProbablyNotServed
            exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'Clients of vipd-edge are probably not served'
              description: 'A route points to a member that seems unable to serve. Run vipctl status, and do what its first next: says.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip'
      - eval_time: 8m
        alertname: VipdClientsProbablyNotServed
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', severity: 'critical'}
            exp_annotations:
              summary: 'Clients of vipd-edge are probably not served'
              description: 'A route points to a member that seems unable to serve. Run vipctl status, and do what its first next: says.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip'
  - name: 'an outage pages on time and without a break while the members take turns'
    interval: 10s
    input_series:
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-a"}', values: '1 0 stale _x6 0 1x9'}
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-b"}', values: '_x4 0 stale'}
    alert_rule_test:
      - {eval_time: 30s, alertname: VipdClientsNotServed}
      - {eval_time: 40s, alertname: VipdClientsNotServed, exp_alerts: [*VipdClientsNotServed]}
      - {eval_time: 60s, alertname: VipdClientsNotServed, exp_alerts: [*VipdClientsNotServed]}
      - {eval_time: 80s, alertname: VipdClientsNotServed, exp_alerts: [*VipdClientsNotServed]}
      - {eval_time: 90s, alertname: VipdClientsNotServed, exp_alerts: [*VipdClientsNotServed]}
      - {eval_time: 100s, alertname: VipdClientsNotServed}
  - name: 'a suspected outage pages without a break while the members take turns'
    interval: 10s
    input_series:
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-a"}', values: '0 1 0x6 1 0x9'}
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-b"}', values: '0x3 1 0x14'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x20'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '1x20'}
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-a"}', values: '_x10 1x9'}
    alert_rule_test:
      - {eval_time: 30s, alertname: VipdClientsProbablyNotServed}
      - {eval_time: 40s, alertname: VipdClientsProbablyNotServed, exp_alerts: [*VipdClientsProbablyNotServed]}
      - {eval_time: 60s, alertname: VipdClientsProbablyNotServed, exp_alerts: [*VipdClientsProbablyNotServed]}
      - {eval_time: 80s, alertname: VipdClientsProbablyNotServed, exp_alerts: [*VipdClientsProbablyNotServed]}
      - {eval_time: 90s, alertname: VipdClientsProbablyNotServed, exp_alerts: [*VipdClientsProbablyNotServed]}
      - {eval_time: 100s, alertname: VipdClientsProbablyNotServed}
  - name: 'a short failover does not page'
    interval: 10s
    input_series:
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-a"}', values: '1 0 0 stale'}
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-b"}', values: '_x4 1x9'}
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-b"}', values: '0 0 1 1 0x9'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '1x13'}
    alert_rule_test:
      - {eval_time: 40s, alertname: VipdClientsNotServed}
      - {eval_time: 50s, alertname: VipdClientsNotServed}
      - {eval_time: 50s, alertname: VipdClientsProbablyNotServed}
      - {eval_time: 60s, alertname: VipdClientsProbablyNotServed}
  - name: 'one bad scrape does not page, even if no value follows'
    interval: 10s
    input_series:
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-a"}', values: '1 0 stale'}
    alert_rule_test:
      - {eval_time: 40s, alertname: VipdClientsNotServed}
      - {eval_time: 50s, alertname: VipdClientsNotServed}
  - name: 'a wrong route and a misplaced Elastic IP page while the members take turns'
    interval: 10s
    input_series:
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-a"}', values: '1 1 0 0 0 0 1x3'}
      - {series: 'vipd_is_owner{job="vipd-edge",instance="az-b"}', values: '0 0 0 1 1 0x4'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-a",vip="192.168.77.10/32",route_table="rtb-0b"}', values: '1 0x6 1'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-b",vip="192.168.77.10/32",route_table="rtb-0b"}', values: '1 0x6 1'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-a",vip="203.0.113.10/32",route_table="eipalloc-01"}', values: '1 0x6 1'}
      - {series: 'vipd_route_in_sync{job="vipd-edge",instance="az-b",vip="203.0.113.10/32",route_table="eipalloc-01"}', values: '1 0x6 1'}
    alert_rule_test:
      - {eval_time: 40s, alertname: VipdRouteOutOfSync, exp_alerts: [*VipdRouteOutOfSync]}
      - {eval_time: 50s, alertname: VipdRouteOutOfSync, exp_alerts: [*VipdRouteOutOfSync]}
      - {eval_time: 60s, alertname: VipdRouteOutOfSync, exp_alerts: [*VipdRouteOutOfSync]}
      - {eval_time: 80s, alertname: VipdRouteOutOfSync}
      - {eval_time: 40s, alertname: VipdElasticIpOutOfSync, exp_alerts: [*VipdElasticIpOutOfSync]}
      - {eval_time: 50s, alertname: VipdElasticIpOutOfSync, exp_alerts: [*VipdElasticIpOutOfSync]}
      - {eval_time: 60s, alertname: VipdElasticIpOutOfSync, exp_alerts: [*VipdElasticIpOutOfSync]}
      - {eval_time: 80s, alertname: VipdElasticIpOutOfSync}
  - name: 'a backend that is down raises no alert until clients need it'
    interval: 10s
    input_series:
      - {series: 'vipd_haproxy_proxies_down{job="vipd-edge",instance="az-a"}', values: '1x30'}
      - {series: 'vipd_haproxy_backends_failing{job="vipd-edge",instance="az-a"}', values: '0x12 1x17'}
      - {series: 'vipd_is_server{job="vipd-edge",instance="az-a"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 120s, alertname: VipdBackendDown}
      - {eval_time: 190s, alertname: VipdBackendDown, exp_alerts: [*VipdBackendDown]}
  - name: 'a frontend fails for a moment, and later for long'
    interval: 10s
    input_series:
      - {series: 'vipd_haproxy_frontends_failing{job="vipd-edge",instance="az-a"}', values: '0 1 1 0x5 1x10'}
    alert_rule_test:
      - {eval_time: 20s, alertname: VipdFrontendFailing}
      - eval_time: 130s
        alertname: VipdFrontendFailing
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: 'Most requests to a frontend on az-a get a 5xx or no response'
              description: 'Try a request from a client. vipctl status names the frontend and the counts.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem'
  - name: 'a member has missed a rollout'
    interval: 1m
    input_series:
      - {series: 'vipd_haproxy_outdated{job="vipd-edge",instance="az-a"}', values: '0 1x20'}
    alert_rule_test:
      - {eval_time: 14m, alertname: VipdHaproxyOutdated}
      - eval_time: 17m
        alertname: VipdHaproxyOutdated
        exp_alerts:
          - exp_labels: {job: 'vipd-edge', instance: 'az-a', severity: 'warning'}
            exp_annotations:
              summary: "az-a has missed a rollout of HAProxy's files"
              description: 'Clients go there only if no other member can serve them. vipctl status names the command that cures it.'
              runbook_url: 'file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem'
  - name: 'EC2 fails az-a from 60 s to 180 s, and az-b for two requests'
    interval: 10s
    input_series:
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="ok"}', values: '0+1x6 6x11 7+1x5'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="error"}', values: '_x7 1+1x11 12x5'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-b",operation="DescribeRouteTables",outcome="ok"}', values: '0+1x6 6 6 7+1x15'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-b",operation="DescribeRouteTables",outcome="error"}', values: '0x6 1 2x16'}
    alert_rule_test:
      - {eval_time: 90s, alertname: VipdEc2Unreachable}
      - {eval_time: 110s, alertname: VipdEc2Unreachable, exp_alerts: [*VipdEc2Unreachable]}
      - {eval_time: 180s, alertname: VipdEc2Unreachable, exp_alerts: [*VipdEc2Unreachable]}
      - {eval_time: 190s, alertname: VipdEc2Unreachable}
  - name: 'a failing EC2 is noticed with one scrape a minute'
    interval: 1m
    input_series:
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="ok"}', values: '0 6x10'}
      - {series: 'vipd_ec2_requests_total{job="vipd-edge",instance="az-a",operation="DescribeRouteTables",outcome="error"}', values: '0 0+6x10'}
    alert_rule_test:
      - {eval_time: 60s, alertname: VipdEc2Unreachable}
      - {eval_time: 420s, alertname: VipdEc2Unreachable, exp_alerts: [*VipdEc2Unreachable]}
  - name: 'first panel: a good probe does not hide the outage of another zone'
    interval: 10s
    input_series:
      - {series: 'probe_success{job="probe-vipd-edge",instance="az-a"}', values: '1x20'}
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-a"}', values: '1 stale _x4 0 stale'}
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-a"}', values: '0 1 0x18'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x20'}
    promql_expr_test:
      # tests/pack/shipped_files.rs checks that this is the dashboard's query.
      - eval_time: 0s
        expr: &served 'min(probe_success{job="probe-vipd-edge"}) == 0 or min(1 - vipd_outage_suspected{job="vipd-edge"} and vipd_has_leader{job="vipd-edge"} == scalar(max(vipd_has_leader{job="vipd-edge"}))) == 0 or min(vipd_clients_served{job="vipd-edge"}) or min(min_over_time(vipd_clients_served{job="vipd-edge"}[30s])) == 0 or min(1 - max_over_time(vipd_outage_suspected{job="vipd-edge"}[30s]) and vipd_has_leader{job="vipd-edge"} == scalar(max(vipd_has_leader{job="vipd-edge"}))) == 0'
        exp_samples: [{labels: '{}', value: 1}]
      - {eval_time: 10s, expr: *served, exp_samples: [{labels: '{}', value: 0}]}
      - {eval_time: 20s, expr: *served, exp_samples: [{labels: '{}', value: 0}]}
      - {eval_time: 60s, expr: *served, exp_samples: [{labels: '{}', value: 0}]}
      - {eval_time: 70s, expr: *served, exp_samples: [{labels: '{}', value: 0}]}
      - {eval_time: 120s, expr: *served, exp_samples: []}
  - name: 'first panel: a member that is cut off does not count, but a failed probe does'
    interval: 10s
    input_series:
      - {series: 'probe_success{job="probe-vipd-edge",instance="az-a"}', values: '1 1 1 0'}
      - {series: 'vipd_clients_served{job="vipd-edge",instance="az-a"}', values: '1x3'}
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-a"}', values: '0x3'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '1x3'}
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-b"}', values: '1 1 0 0'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-b"}', values: '0 0 1 1'}
    promql_expr_test:
      - {eval_time: 10s, expr: *served, exp_samples: [{labels: '{}', value: 1}]}
      - {eval_time: 20s, expr: *served, exp_samples: [{labels: '{}', value: 1}]}
      - {eval_time: 30s, expr: *served, exp_samples: [{labels: '{}', value: 0}]}
  - name: 'first panel: without a majority, every member counts'
    interval: 10s
    input_series:
      - {series: 'probe_success{job="probe-vipd-edge",instance="az-a"}', values: '1'}
      - {series: 'vipd_outage_suspected{job="vipd-edge",instance="az-a"}', values: '1'}
      - {series: 'vipd_has_leader{job="vipd-edge",instance="az-a"}', values: '0'}
    promql_expr_test:
      - {eval_time: 0s, expr: *served, exp_samples: [{labels: '{}', value: 0}]}
