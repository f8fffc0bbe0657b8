# Prometheus for the vipd group edge. Replace the addresses, and copy the two jobs for each further group.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [vipd-alerts.yml]

scrape_configs:
  # The name has to begin with vipd. With the members' names as instances, alerts and panels say what vipctl says.
  - job_name: vipd-edge
    static_configs:
      - {targets: ["10.0.1.10:9407"], labels: {instance: az-a}}
      - {targets: ["10.0.2.10:9407"], labels: {instance: az-b}}
      - {targets: ["10.0.3.10:9407"], labels: {instance: az-c}}

  # Asks the VIP as a client does. The name is that of the group's job, after "probe-". The target is a blackbox_exporter
  # among the clients, never on a member. For a service without HTTP, take the module tcp_connect and ADDRESS:PORT.
  # With zonal routing, list one blackbox_exporter for each zone, each with its own instance label. Probe an Elastic IP from
  # outside the VPC.
  - job_name: probe-vipd-edge
    scrape_timeout: 3s
    metrics_path: /probe
    params:
      module: [http_2xx]
      target: ["http://192.168.77.10:80/"]
    static_configs:
      - {targets: ["10.0.9.10:9115"], labels: {instance: "192.168.77.10:80"}}
