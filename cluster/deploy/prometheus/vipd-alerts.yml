# Alerts for one or more vipd groups: one scrape job per group, whose name begins with "vipd", and one instance per member.
# Check them with `promtool check rules vipd-alerts.yml`. Each description says what the alert means for the clients,
# and runbook_url links what to do. The links lead to the package's copy of the runbook. If you publish the manual, replace
# file:///usr/share/doc/vipd/docs with its address.
groups:
  - name: vipd
    rules:
      # The VIP is not served, or soon will not be.
      - alert: VipdProbeFails
        # The job of prometheus.yml that asks the VIP as a client does. The members cannot see this fault.
        expr: probe_success{job=~"probe-vipd.*"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer its probe"
          description: "Clients near the probe get no answer. If vipctl status is steady, look at their route table, the security groups and the firewall of the member that serves them."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-get-no-answer-but-status-is-steady"
      - alert: VipdClientsNotServed
        # While the owner changes, no member may have a value. Only then do older values count, so a finished failover
        # resets the wait. The first range is shorter than the wait, so that one bad scrape cannot page. The second one
        # keeps a firing alert from resolving. (Prometheus before 2.42 would refuse keep_firing_for.)
        expr: (min by (job) (vipd_clients_served) or min by (job) (min_over_time(vipd_clients_served[29s])) or min by (job) (min_over_time(vipd_clients_served[1m])) and on (job) ALERTS{alertname="VipdClientsNotServed", alertstate="firing"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.job }} are not served"
          description: "Some or all requests fail. The first line of vipctl status that begins with ! names the cause and the next step."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip"
      - alert: VipdClientsProbablyNotServed
        # A member without a leader may merely be cut off, so it counts only if no member has one. The ranges bridge a
        # change of the owner, as above, unless a member knows that the clients are served.
        expr: max by (job) ((vipd_outage_suspected == 1 or (max_over_time(vipd_outage_suspected[29s]) == 1 or max_over_time(vipd_outage_suspected[1m]) == 1 and on (job) ALERTS{alertname="VipdClientsProbablyNotServed", alertstate="firing"}) unless on (job) min by (job) (vipd_clients_served) == 1) and vipd_has_leader == on (job) group_left max by (job) (vipd_has_leader))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.job }} are probably not served"
          description: "A route points to a member that seems unable to serve. Run vipctl status, and do what its first next: says."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip"
      - alert: VipdNoLeader
        expr: max by (job) (vipd_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no majority"
          description: "No majority acknowledges a leader. Routes and Elastic IPs stay where they are, so the loss of a host that serves would be an outage. If clients get no answer, run vipctl rescue on a healthy member. Bring members back until a majority runs. If they are lost for good, bootstrap a new cluster with those that are left (RARE-TASKS.md)."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#no-quorum"
      - alert: VipdNoOwner
        # Only the leader owns. If the leader cannot be scraped, nobody knows.
        expr: max by (job) (vipd_is_owner) == 0 and max by (job) (vipd_is_leader) == 1 and max by (job) (vipd_has_leader) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has a leader, but nobody owns the VIP"
          description: "No member is allowed to own it, or the claim does not come through. vipctl status says why of each member."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip"
      - alert: VipdTwoOwners
        expr: sum by (job) (vipd_is_owner) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} say that they own the VIP"
          description: "For a moment two scrapes straddle a move; for a minute the job holds two clusters, or the fence is broken. Compare vipd_term."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#two-members-own-the-vip"
      - alert: VipdRouteOutOfSync
        # The owner's view counts. Between two owners, all members have to agree. The alert has no label instance,
        # because each new owner would restart the wait.
        expr: (min by (job, vip, route_table) (vipd_route_in_sync{route_table!~"eipalloc-.*"} and on (job, instance) vipd_is_owner == 1) or max by (job, vip, route_table) (vipd_route_in_sync{route_table!~"eipalloc-.*"}) and on (job) max_over_time(vipd_is_owner[29s]) == 1) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vip }} in {{ $labels.route_table }} does not point to the member to which it is assigned"
          description: "Clients behind this route table do not reach the VIP, or reach another member. vipctl routes shows the last error. If the cluster cannot reach EC2 or lacks the permission, run vipctl rescue."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses"
      - alert: VipdElasticIpOutOfSync
        # As above. The label route_table of an Elastic IP is its allocation id.
        expr: (min by (job, vip, route_table) (vipd_route_in_sync{route_table=~"eipalloc-.*"} and on (job, instance) vipd_is_owner == 1) or max by (job, vip, route_table) (vipd_route_in_sync{route_table=~"eipalloc-.*"}) and on (job) max_over_time(vipd_is_owner[29s]) == 1) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The Elastic IP {{ $labels.vip }} ({{ $labels.route_table }}) is not at the member to which it is assigned"
          description: "Clients on the internet reach another host, or none. vipctl routes shows where the address is, and the last error (ZONES.md)."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses"
      - alert: VipdHaproxyDownEverywhere
        expr: max by (job) (vipd_haproxy_healthy unless vipd_is_witness == 1) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "HAProxy is unhealthy on every member of {{ $labels.job }}"
          description: "The VIP stays where it is. Repair HAProxy, or what its health frontend depends on."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#nobody-serves-the-vip"
      - alert: VipdCertificateEndsSoon
        # Less than 7 days, and less than a twelfth of its lifetime.
        expr: vipd_certificate_expiry_seconds < 7 * 86400 unless vipd_certificate_expiry_seconds >= vipd_certificate_lifetime_seconds / 12
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} {{ if lt $value 0.0 }}has expired{{ else }}ends in {{ $value | humanizeDuration }}{{ end }}"
          description: "With an expired one, vipd does not start, and the other members refuse it within about an hour. Renew it now."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires"
      - alert: VipdCaEndsSoon
        expr: min by (job) (vipd_ca_expiry_seconds < 30 * 86400 unless vipd_ca_expiry_seconds >= vipd_ca_lifetime_seconds / 12)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The CA of {{ $labels.job }} {{ if lt $value 0.0 }}has expired{{ else }}ends in {{ $value | humanizeDuration }}{{ end }}"
          description: "The members' certificates end with it, and the cluster loses its failover. Replace the CA now."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires"
      # Members that are down have no other series: the alerts above see nothing of them.
      - alert: VipdAllDown
        expr: max by (job) (up{job=~"vipd.*"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No vipd of {{ $labels.job }} answers"
          description: "If no vipd runs, routes and Elastic IPs stay where they are and cannot fail over. Otherwise Prometheus reaches none of the members."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-does-not-start-or-keeps-stopping"
      - alert: VipdTrackedConnectionsFull
        expr: increase(vipd_ena_conntrack_allowance_exceeded_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "EC2 drops packets of {{ $labels.instance }}, because its security groups can track no further connection"
          description: 'New connections fail, also those to other members and to EC2 (RUNBOOK.md, "Tracked connections").'
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#tracked-connections"

      # The VIP is served; the next failover would fail, or be slower.
      - alert: VipdDown
        expr: up{job=~"vipd.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "vipd on {{ $labels.instance }} does not answer"
          description: "One member fewer. On that host, systemctl status vipd shows whether vipd is stopped, keeps crashing or has a wrong configuration."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-does-not-start-or-keeps-stopping"
      - alert: VipdMemberWithoutLeader
        expr: vipd_has_leader == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no contact with a majority"
          description: "It is cut off from the others, or waits to join. vipctl status on it and on another member says which, and names a closed port."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#no-quorum"
      - alert: VipdHaproxyUnhealthy
        expr: vipd_haproxy_healthy == 0 unless vipd_is_witness == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "HAProxy on {{ $labels.instance }} is unhealthy"
          description: "This member is the last choice of a failover. With zonal routing, other members serve its clients. vipctl status shows the reason."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy"
      - alert: VipdStandbyIncomplete
        # If the members that serve have lost as much, the alerts about clients say so.
        expr: vipd_declared_parts_lost > 0 unless vipd_haproxy_healthy == 0 unless vipd_declared_parts_lost <= on (job) group_left min by (job) (vipd_declared_parts_lost and vipd_is_server == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost a required backend or a declared port"
          description: "After a failover to this member, the clients that need it would fail. vipctl status names it."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem"
      - alert: VipdHaproxyUnknown
        expr: vipd_haproxy_known == 0 unless vipd_is_witness == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Whether HAProxy on {{ $labels.instance }} is healthy is not known"
          description: "A check cannot look at it, so a failure may move nothing. vipctl status shows why: often the path of the runtime socket, or its permissions."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy"
      - alert: VipdBackendDown
        expr: vipd_haproxy_backends_failing > 0 and on (job, instance) vipd_is_server == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A backend or a frontend is down on {{ $labels.instance }}, which serves clients"
          description: "The requests that need it fail. vipctl status names it."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem"
      - alert: VipdFrontendFailing
        # Only a warning, because a scanner on a quiet site looks the same.
        expr: vipd_haproxy_frontends_failing > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Most requests to a frontend on {{ $labels.instance }} get a 5xx or no response"
          description: "Try a request from a client. vipctl status names the frontend and the counts."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem"
      - alert: VipdHaproxyOutdated
        expr: vipd_haproxy_outdated == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has missed a rollout of HAProxy's files"
          description: "Clients go there only if no other member can serve them. vipctl status names the command that cures it."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#haproxy-has-a-problem"
      - alert: VipdMoveResetsConnections
        expr: max by (job, member) (vipd_move_resets_connections) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A planned move of {{ $labels.job }} to {{ $labels.member }} would reset open connections"
          description: "Often UDP is closed between the members. vipctl status says why."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-take-a-longer-path"
      - alert: VipdForwardingLasts
        expr: max by (job, member) (max_over_time(vipd_traffic_forwarded[30s])) == 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The traffic of {{ $labels.job }} still enters at {{ $labels.member }}, which forwards it to another member"
          description: "Clients are served, but they depend on both hosts. Do not stop that one. vipctl routes shows which route has not moved, and why."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-take-a-longer-path"
      - alert: VipdTrackedConnectionsHigh
        # ENA does not report the size of the table, so the most room within a day stands for it.
        expr: vipd_ena_conntrack_allowance_available < 0.2 * max_over_time(vipd_ena_conntrack_allowance_available[1d])
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The security groups of {{ $labels.instance }} can track few further connections"
          description: 'When the table is full, new connections fail, also those to other members and to EC2 (RUNBOOK.md, "Tracked connections").'
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#tracked-connections"
      - alert: VipdZoneServedRemotely
        # Only the owner exports the metric. The range bridges a change of the owner.
        expr: max by (job, zone) (max_over_time(vipd_served_from_other_zone[1m])) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.zone }} of {{ $labels.job }} is served from another zone"
          description: "Its clients are served, but their traffic crosses zones and depends on a second zone. vipctl status says why (ZONES.md)."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#clients-take-a-longer-path"
      - alert: VipdMayNotOwn
        expr: vipd_may_own == 0 unless vipd_is_witness == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not allowed to own the VIP"
          description: "One target fewer for a failover. vipctl status says why: drained and forgotten, its source/dest check is on, its network interface is gone."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy"
      - alert: VipdPaused
        expr: max by (job) (vipd_paused) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has been paused for an hour"
          description: "A member whose HAProxy dies keeps its routes and Elastic IPs. vipctl resume ends it."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#work-was-left-unfinished"
      - alert: VipdRouteTableAbsent
        expr: max by (job) (vipd_route_tables_absent) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A route table that {{ $labels.job }} lists does not exist"
          description: "It was deleted, or its id is mistyped. vipctl status names it."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-route-is-missing"
      - alert: VipdConfigRefused
        expr: vipd_config_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The configuration of {{ $labels.instance }} was refused"
          description: "It goes on with the one before, and would not start with this one. vipd --check names line and column; then reload."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-runs-but-would-not-start-again"
      - alert: VipdCannotRestart
        expr: vipd_cannot_restart == 1 unless vipd_config_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "vipd on {{ $labels.instance }} would not start again"
          description: "Its configuration or its TLS files are no longer usable. vipd --check on that host says why."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#vipd-runs-but-would-not-start-again"
      - alert: VipdProbeDown
        expr: up{job=~"probe-vipd.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nobody probes {{ $labels.instance }}"
          description: "Prometheus does not reach blackbox_exporter, so an outage that only clients see would raise no alert."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#work-was-left-unfinished"
      - alert: VipdServicePortClosed
        expr: vipd_service_port_closed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No other member can connect to a service port of {{ $labels.instance }}"
          description: "Its clients may get no answer, now or after a failover. vipctl status names the port."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-service-port-is-closed"
      - alert: VipdHostNotice
        expr: vipd_host_notice == 1
        labels: {severity: warning}
        annotations:
          summary: "AWS has a notice for {{ $labels.instance }}: {{ $labels.kind }}"
          description: "vipd moves the clients away in time. Keep the other members running until the host is back or replaced."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#aws-is-about-to-stop-the-host"
      - alert: VipdDiskSick
        expr: vipd_disk_problem == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $labels.problem }}"
          description: "The next failover may be slow or fail, because members save their votes. vipctl status says what to do."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#disks-and-logs"
      - alert: VipdLogLinesDropped
        expr: increase(vipd_log_lines_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops lines of its log"
          description: "vipd keeps working, but its log has gaps. The journal does not read, or the disk of the log is full: systemctl status systemd-journald."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-journal-has-gaps"
      - alert: VipdMemberLags
        expr: vipd_peer_lag_entries > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} log entries behind, as {{ $labels.instance }} sees it"
          description: "It is not a target of a move until it has caught up. Look at its disk and its connection to the leader."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy"
      - alert: VipdLearnerLingers
        expr: max by (job) (vipd_learner_for_seconds) > 600
        labels: {severity: warning}
        annotations:
          summary: "A member of {{ $labels.job }} has been a learner for {{ $value | humanizeDuration }}"
          description: "An add without its promote, or a change whose leader died over it: it gets the log, and neither votes nor owns. vipctl status names it: vipctl member promote, or remove."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-member-does-not-answer-or-is-unhealthy"
      - alert: VipdEc2Refuses
        expr: sum by (job, instance, operation, outcome) (increase(vipd_ec2_requests_total{outcome=~"unauthorized|credentials|clock|not-found"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "EC2 refuses {{ $labels.operation }} of {{ $labels.instance }}: {{ $labels.outcome }}"
          description: "This member could not make the call, and may be unable to move the VIP. unauthorized: a policy denies the call, and the end of the message in vipctl status says what to do; credentials: there are none, or they have expired; clock: set it; not-found: a route table, route, Elastic IP or network interface is gone."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses"
      - alert: VipdEc2Unreachable
        # Several requests have failed, and none has succeeded. The long range is for rare scrapes or a high aws.reconcile_s.
        expr: (sum by (job, instance) (increase(vipd_ec2_requests_total[40s])) > 2 unless sum by (job, instance) (increase(vipd_ec2_requests_total{outcome="ok"}[40s])) > 0) or (sum by (job, instance) (increase(vipd_ec2_requests_total[5m])) > 2 unless sum by (job, instance) (increase(vipd_ec2_requests_total{outcome="ok"}[5m])) > 0)
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets only errors or no answer from EC2"
          description: "All recent requests of this member have failed, so it could not move a route or an Elastic IP. vipctl status shows the error."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses"
      - alert: VipdEc2Throttled
        expr: sum by (job, instance) (increase(vipd_ec2_requests_total{outcome="throttled"}[10m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "EC2 throttles {{ $labels.instance }}"
          description: "Something in this account and region uses up EC2's budget for a call: 50 at once and then 5 a second for changes of routes, 100 at once and then 20 a second for reads. A failover with many route tables would be slow."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#ec2-refuses"
      - alert: VipdRouteFoughtOver
        expr: sum by (job) (increase(vipd_route_repairs_total[10m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Somebody else keeps changing {{ $labels.job }}'s routes or Elastic IPs"
          description: "vipd repaired them {{ $value | humanize }} times in ten minutes. CloudTrail shows who: a caller whose User-Agent does not end in vipd/..."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-route-points-elsewhere"
      - alert: VipdFlapping
        # The moves that operators make do not count.
        expr: round(sum by (job) (increase(vipd_moves_total{kind!="first", reason!~"operator|drain|stop|membership"}[1h]))) > 6
        labels: {severity: warning}
        annotations:
          summary: "The VIP of {{ $labels.job }} moved {{ $value | humanize }} times within an hour"
          description: "vipctl history shows why each time."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved"
      - alert: VipdAssignmentFlapping
        # Drains count too. A rolling reboot of three members makes up to 12: each gives its routes to two others, and gets them back.
        expr: round(sum by (job) (increase(vipd_reassignments_total[1h]))) > 12
        labels: {severity: warning}
        annotations:
          summary: "Routes or Elastic IPs of {{ $labels.job }} were reassigned {{ $value | humanize }} times within an hour"
          description: "A member probably fails and recovers again and again. vipctl history names it and the reason. Drain it until it is repaired."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved"
      - alert: VipdCertificateEnds
        # Less than 30 days, and less than a quarter of its lifetime. Programs that renew certificates act at a third.
        expr: vipd_certificate_expiry_seconds < 30 * 86400 unless vipd_certificate_expiry_seconds >= vipd_certificate_lifetime_seconds / 4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} {{ if lt $value 0.0 }}has expired{{ else }}ends in {{ $value | humanizeDuration }}{{ end }}"
          description: "Then the other members refuse it within about an hour. Renew it."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires"
      - alert: VipdCaEnds
        expr: min by (job) (vipd_ca_expiry_seconds < 180 * 86400 unless vipd_ca_expiry_seconds >= vipd_ca_lifetime_seconds / 4)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The CA of {{ $labels.job }} {{ if lt $value 0.0 }}has expired{{ else }}ends in {{ $value | humanizeDuration }}{{ end }}"
          description: "The members' certificates end with it. Plan to replace the CA."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#a-certificate-expires"
      - alert: VipdDegraded
        # Catches every problem for which vipctl status says degraded. The listed keys are left to the more specific alerts, as
        # long as one of those is pending or fires. The range bridges a change of the leader, and the wait outlasts a rolling change.
        expr: >-
          max by (job, key) (max_over_time(vipd_problem[1m])) == 1
          unless on (job, key) (
            max_over_time(vipd_problem{key=~"not-served|maybe-not-served|no-quorum|route-missing|route-wrong|route-unread|route-contended|no-eligible-owner|port-closed|silent|unhealthy|health-unknown|check-blind|not-eligible|ec2-unreachable|permission-denied|disk"}[1m])
            and on (job) ALERTS{alertname=~"Vipd(ClientsNotServed|ClientsProbablyNotServed|NoLeader|NoOwner|RouteOutOfSync|ElasticIpOutOfSync|RouteFoughtOver|ServicePortClosed|Down|MemberWithoutLeader|HaproxyUnhealthy|StandbyIncomplete|HaproxyUnknown|MayNotOwn|Ec2Refuses|Ec2Unreachable|DiskSick)"}
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is degraded: {{ $labels.key }}"
          description: "The next failover may fail. vipctl status names the members, the cause and the next step."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#something-is-wrong-start-here"

      # For the record.
      - alert: VipdFailedOver
        # An owner whose HAProxy has died hands over by itself, which counts as a switchover.
        expr: sum by (job, instance, reason) (increase(vipd_moves_total{kind!="first", reason!~"operator|drain|stop|membership|failback|return"}[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: "The VIP of {{ $labels.job }} failed over to {{ $labels.instance }}: {{ $labels.reason }}"
          description: "vipctl history --details shows the move and its phases."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved"
      - alert: VipdReassigned
        # With zonal routing the failure of a follower is no move, so VipdFailedOver does not see it.
        expr: sum by (job) (increase(vipd_reassignments_total[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: "Routes or Elastic IPs of {{ $labels.job }} went to another member"
          description: "A member failed, was drained or returned, or the routing changed. vipctl history shows which."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved"
      - alert: VipdCallFenced
        expr: sum by (job, instance, reason) (increase(vipd_fenced_calls_total[15m])) > 0
        labels: {severity: info}
        annotations:
          summary: "The fence stopped a call of {{ $labels.instance }}: {{ $labels.reason }}"
          description: "As it should where a lease ends while a call is on its way. Often: the member is starved of CPU, or the timings are too short for the network."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#the-vip-has-moved"
      - alert: VipdVersionsDiffer
        expr: count by (job) (count by (job, version) (vipd_build_info)) > 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} runs {{ $value }} versions"
          description: "A rolling upgrade has stopped half way."
          runbook_url: "file:///usr/share/doc/vipd/docs/RUNBOOK.md#work-was-left-unfinished"
