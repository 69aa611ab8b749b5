# Cases for `promtool test rules`: when each alert fires, and when it does not.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'blixard_raft_has_leader{instance="a"}', values: '1x90' }
      - { series: 'blixard_raft_has_leader{instance="b"}', values: '1x90' }
      - { series: 'blixard_raft_has_leader{instance="cut-off"}', values: '0x90' }
      - { series: 'blixard_node_up{instance="a", node="c"}', values: '0x90' }
      - { series: 'blixard_node_up{instance="b", node="c"}', values: '0x90' }
      - { series: 'blixard_node_up{instance="a", node="a"}', values: '1x90' }
      - { series: 'blixard_node_up{instance="cut-off", node="a"}', values: '0x90' }
    alert_rule_test:
      - { alertname: BlixardNodeDown, eval_time: 0m, exp_alerts: [] }
      - alertname: BlixardNodeDown
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, node: c }
            exp_annotations:
              summary: Node c is lost or does not respond.
              description: Run `blixard node show c`.

  - interval: 1m
    input_series:
      - { series: 'blixard_raft_has_leader{instance="a"}', values: '1x4 0x5' }
      - { series: 'blixard_raft_has_leader{instance="b"}', values: '0x10' }
    alert_rule_test:
      - { alertname: BlixardNoLeader, eval_time: 5m, exp_alerts: [] }
      - alertname: BlixardNoLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No server has a leader.
              description: Run `blixard cluster status`, and start a majority of the servers.

  - interval: 1m
    input_series:
      - { series: 'up{job="blixard", instance="a"}', values: '1x4 0x5' }
      - { series: 'up{job="blixard", instance="b"}', values: '0x10' }
    alert_rule_test:
      - { alertname: BlixardClusterUnreachable, eval_time: 6m, exp_alerts: [] }
      - alertname: BlixardClusterUnreachable
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, job: blixard }
            exp_annotations:
              summary: Prometheus cannot scrape any node.
              description: Check the nodes, the token, and that the job name starts with `blixard`.

  - interval: 1m
    input_series:
      - { series: 'up{job="blixard", instance="a"}', values: '0x9' }
      - { series: 'up{job="other", instance="b"}', values: '0x9' }
    alert_rule_test:
      - { alertname: BlixardScrapeFailing, eval_time: 4m, exp_alerts: [] }
      - alertname: BlixardScrapeFailing
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: blixard, instance: a }
            exp_annotations:
              summary: Prometheus cannot scrape a.
              description: Check `metrics.listen`, the token and the firewall on that node.

  - interval: 1m
    input_series:
      - { series: 'blixard_raft_term', values: '1+1x4 5x30' }
    alert_rule_test:
      - { alertname: BlixardFrequentElections, eval_time: 3m, exp_alerts: [] }
      - { alertname: BlixardFrequentElections, eval_time: 30m, exp_alerts: [] }
      - alertname: BlixardFrequentElections
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The servers held more than three elections in 15 minutes.
              description: Check their disks and network, or use the fencing profile `relaxed`.

  - interval: 1m
    input_series:
      - { series: 'blixard_raft_lag_entries{node="a"}', values: '1001x9' }
      - { series: 'blixard_raft_lag_entries{node="b"}', values: '1000x9' }
    alert_rule_test:
      - { alertname: BlixardServerLagging, eval_time: 4m, exp_alerts: [] }
      - alertname: BlixardServerLagging
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, node: a }
            exp_annotations:
              summary: Server a is more than 1000 log entries behind.
              description: Run `blixard cluster status`.

  - interval: 1m
    input_series:
      - { series: 'blixard_lease_expirations_total{node="a"}', values: '0 0 1x30' }
      - { series: 'blixard_lease_expirations_total{node="b"}', values: '3x32' }
    alert_rule_test:
      - { alertname: BlixardLeaseExpired, eval_time: 1m, exp_alerts: [] }
      - { alertname: BlixardLeaseExpired, eval_time: 30m, exp_alerts: [] }
      - alertname: BlixardLeaseExpired
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, node: a }
            exp_annotations:
              summary: The lease of host a expired, which stops its VMs.
              description: Check its connection to the servers.

  - interval: 1m
    input_series:
      - { series: 'blixard_raft_has_leader{instance="a"}', values: '1x90' }
      - { series: 'blixard_failover_paused{instance="a"}', values: '1x90' }
    alert_rule_test:
      - { alertname: BlixardFailoverPaused, eval_time: 59m, exp_alerts: [] }
      - alertname: BlixardFailoverPaused
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Failover has been paused for an hour.
              description: Run `blixard cluster failover resume` after the maintenance.

  - interval: 1m
    input_series:
      - { series: 'blixard_raft_has_leader{instance="a"}', values: '1x90' }
      - { series: 'blixard_raft_has_leader{instance="b"}', values: '1x90' }
      - { series: 'blixard_raft_has_leader{instance="cut-off"}', values: '0x90' }
      - { series: 'blixard_vm_healthy{instance="a", tenant="shop", vm="web"}', values: '0x90' }
      - { series: 'blixard_vm_healthy{instance="b", tenant="shop", vm="web"}', values: '0x90' }
      - { series: 'blixard_vm_healthy{instance="a", tenant="shop", vm="db"}', values: '1x90' }
      - { series: 'blixard_vm_healthy{instance="cut-off", tenant="shop", vm="web"}', values: '1x90' }
    alert_rule_test:
      - { alertname: BlixardVmUnhealthy, eval_time: 4m, exp_alerts: [] }
      - alertname: BlixardVmUnhealthy
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, tenant: shop, vm: web }
            exp_annotations:
              summary: VM shop/web should run, but is not healthy.
              description: Run `blixard vm show shop/web`.

  - interval: 1m
    input_series:
      - { series: 'blixard_raft_has_leader{instance="a"}', values: '1x90' }
      - { series: 'blixard_vm_status{instance="a", tenant="shop", vm="report", status="failed"}', values: '1x9' }
      - { series: 'blixard_vm_status{instance="a", tenant="shop", vm="db", status="failed"}', values: '1x9' }
      - { series: 'blixard_vm_healthy{instance="a", tenant="shop", vm="db"}', values: '0x9' }
    alert_rule_test:
      - { alertname: BlixardTaskFailed, eval_time: 4m, exp_alerts: [] }
      - alertname: BlixardTaskFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, tenant: shop, vm: report }
            exp_annotations:
              summary: Task shop/report has failed.
              description: Run `blixard vm logs shop/report`.

  - interval: 1m
    input_series:
      - { series: 'blixard_vm_restarts_total{tenant="shop", vm="web"}', values: '0+1x9' }
      - { series: 'blixard_vm_restarts_total{tenant="shop", vm="db"}', values: '9x9' }
    alert_rule_test:
      - { alertname: BlixardVmRestarting, eval_time: 2m, exp_alerts: [] }
      - alertname: BlixardVmRestarting
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, tenant: shop, vm: web }
            exp_annotations:
              summary: VM shop/web restarted more than three times in 15 minutes.
              description: Run `blixard vm logs shop/web`.

  - interval: 1m
    input_series:
      - { series: 'blixard_deployment_last_end_timestamp_seconds{status="reverted"}', values: '0x20' }
      - { series: 'blixard_deployment_last_end_timestamp_seconds{status="succeeded"}', values: '0+60x20' }
    alert_rule_test:
      - { alertname: BlixardDeploymentFailed, eval_time: 15m, exp_alerts: [] }
      - alertname: BlixardDeploymentFailed
        eval_time: 14m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A deployment failed in the last 15 minutes.
              description: Run `blixard deployment list`.

  - interval: 1m
    input_series:
      - { series: 'blixard_raft_has_leader{instance="a"}', values: '1x90' }
      - { series: 'blixard_deployment_oldest_start_timestamp_seconds{instance="a"}', values: '0x90' }
    alert_rule_test:
      - { alertname: BlixardDeploymentStuck, eval_time: 1h, exp_alerts: [] }
      - alertname: BlixardDeploymentStuck
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A deployment has been in progress for an hour.
              description: Run `blixard deployment list`. It may be paused, or wait for a promotion.

  - interval: 1m
    input_series:
      - { series: 'blixard_transfers_total{node="a", result="failed"}', values: '0+1x9' }
      - { series: 'blixard_transfers_total{node="b", result="succeeded"}', values: '0+1x9' }
    alert_rule_test:
      - { alertname: BlixardTransfersFailing, eval_time: 2m, exp_alerts: [] }
      - alertname: BlixardTransfersFailing
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, node: a }
            exp_annotations:
              summary: Host a repeatedly fails to fetch closures.
              description: Run `journalctl -u blixardd` on that host.

  - interval: 1m
    input_series:
      - { series: 'blixard_node_filesystem_available_bytes{node="a"}', values: '9x20' }
      - { series: 'blixard_node_filesystem_available_bytes{node="b"}', values: '11x20' }
      - { series: 'blixard_node_filesystem_size_bytes{node="a"}', values: '100x20' }
      - { series: 'blixard_node_filesystem_size_bytes{node="b"}', values: '100x20' }
    alert_rule_test:
      - { alertname: BlixardDiskFilling, eval_time: 9m, exp_alerts: [] }
      - alertname: BlixardDiskFilling
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, node: a }
            exp_annotations:
              summary: A file system of node a is more than 90% full.
              description: Run `blixard gc`, or add disk space.

  - interval: 1m
    input_series:
      - { series: 'blixard_quota_used{tenant="shop", resource="vms"}', values: '19x20' }
      - { series: 'blixard_quota_limit{tenant="shop", resource="vms"}', values: '20x20' }
      - { series: 'blixard_quota_used{tenant="blog", resource="vms"}', values: '0x20' }
      - { series: 'blixard_quota_limit{tenant="blog", resource="vms"}', values: '0x20' }
    alert_rule_test:
      - { alertname: BlixardQuotaNearlyUsed, eval_time: 14m, exp_alerts: [] }
      - alertname: BlixardQuotaNearlyUsed
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: info, tenant: shop, resource: vms }
            exp_annotations:
              summary: Tenant shop uses more than 90% of its quota of vms.
              description: Run `blixard tenant list`.

  - interval: 1m
    input_series:
      - { series: 'blixard_api_refusals_total{reason="unauthenticated"}', values: '0+120x30' }
      - { series: 'blixard_api_refusals_total{reason="rate_limited"}', values: '0+30x30' }
    alert_rule_test:
      - { alertname: BlixardApiRefusals, eval_time: 9m, exp_alerts: [] }
      - alertname: BlixardApiRefusals
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, reason: unauthenticated }
            exp_annotations:
              summary: The API refuses more than one call per second as unauthenticated.
              description: Run `blixard audit`.

  - interval: 1m
    input_series:
      - { series: 'blixard_certificate_expiry_timestamp_seconds{node="a", certificate="node"}', values: '2500000x90' }
      - { series: 'blixard_certificate_expiry_timestamp_seconds{node="b", certificate="node"}', values: '2700000x90' }
    alert_rule_test:
      - { alertname: BlixardCertificateExpiring, eval_time: 59m, exp_alerts: [] }
      - alertname: BlixardCertificateExpiring
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: warning, node: a, certificate: node }
            exp_annotations:
              summary: The node certificate of a expires within 30 days.
              description: Look for failed renewals in its journal. `blixard cluster rotate-ca` replaces the CA.

  - interval: 1m
    input_series:
      - { series: 'blixard_backup_last_timestamp_seconds{node="a"}', values: '-999999+0x240' }
      - { series: 'blixard_backup_last_timestamp_seconds{node="b"}', values: '-165600+0x30' }
    alert_rule_test:
      - { alertname: BlixardBackupOld, eval_time: 3h, exp_alerts: [] }
      - alertname: BlixardBackupOld
        eval_time: 181m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The cluster has had no backup for two days.
              description: Set `blixard.cluster.backup`, or run `blixard cluster backup` regularly.

  - interval: 1m
    input_series:
      - { series: 'blixard_cluster_backup_status{status="overdue"}', values: '1+0x30' }
      - { series: 'blixard_vm_backup_status{tenant="shop",vm="db",status="failed"}', values: '1+0x30' }
      - { series: 'blixard_vm_backup_status{tenant="shop",vm="wiki",status="current"}', values: '1+0x30' }
    alert_rule_test:
      - { alertname: BlixardVmBackupFailing, eval_time: 19m, exp_alerts: [] }
      - alertname: BlixardVmBackupFailing
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: warning, tenant: shop, vm: db, status: failed }
            exp_annotations:
              summary: The backup of shop/db has the status failed.
              description: Run `blixard backup list`.
      - alertname: BlixardClusterBackupFailing
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: warning, status: overdue }
            exp_annotations:
              summary: The scheduled backup of the cluster has the status overdue.
              description: Run `blixard backup list`.

  - interval: 1m
    input_series:
      - { series: 'blixard_ingress_up{node="n1"}', values: '0x70' }
      - { series: 'blixard_ingress_up{node="n2"}', values: '1x70' }
      - { series: 'blixard_ingress_certificate_failing{domain="a.test"}', values: '1x70' }
      - { series: 'blixard_ingress_certificate_failing{domain="b.test"}', values: '0x70' }
      - { series: 'blixard_ingress_certificate_expiry_timestamp_seconds{domain="a.test"}', values: '80000x70' }
      - { series: 'blixard_ingress_certificate_expiry_timestamp_seconds{domain="b.test"}', values: '800000x70' }
      - { series: 'blixard_ingress_requests_total{tenant="shop",vm="web",code="2xx"}', values: '0+90x70' }
      - { series: 'blixard_ingress_requests_total{tenant="shop",vm="web",code="5xx"}', values: '0+10x70' }
      - { series: 'blixard_ingress_requests_total{tenant="shop",vm="wiki",code="2xx"}', values: '0+99x70' }
      - { series: 'blixard_ingress_requests_total{tenant="shop",vm="wiki",code="5xx"}', values: '0+1x70' }
    alert_rule_test:
      - { alertname: BlixardDomainCertificateFailing, eval_time: 59m, exp_alerts: [] }
      - alertname: BlixardDomainCertificateFailing
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: warning, domain: a.test }
            exp_annotations:
              summary: The certificate of a.test is missing, or is not being renewed.
              description: Run `blixard ingress list`.
      - alertname: BlixardDomainCertificateExpiring
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, domain: a.test }
            exp_annotations:
              summary: The certificate of a.test expires within a day.
              description: Run `blixard ingress list`.
      - alertname: BlixardDomainErrors
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, tenant: shop, vm: web }
            exp_annotations:
              summary: More than 5 % of the requests to shop/web fail.
              description: Run `blixard ingress list`, and read the VM's logs.
      - alertname: BlixardIngressDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, node: n1 }
            exp_annotations:
              summary: The proxy on n1 does not respond.
              description: Run `blixard doctor`.

  # Every server is dead, and a host is still scraped.
  - interval: 1m
    input_series:
      - { series: 'blixard_build_info{instance="host"}', values: '1x20' }
      - { series: 'blixard_vm_restarts_total{vm="thrice"}', values: '1x10 2 3 4x7' }
    alert_rule_test:
      - { alertname: BlixardVmRestarting, eval_time: 14m, exp_alerts: [] }
      - alertname: BlixardNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No server has a leader.
              description: Run `blixard cluster status`, and start a majority of the servers.

  - interval: 1m
    input_series:
      - { series: 'blixard_vm_labels{instance="a", tenant="shop", vm="db", label_team="orders"}', values: '1x25' }
      - { series: 'blixard_vm_labels{instance="b", tenant="shop", vm="db", label_team="orders"}', values: '1x25' }
      - { series: 'blixard_vm_volume_used_bytes{tenant="shop", vm="db", volume="data"}', values: '89x4 91x20' }
      - { series: 'blixard_vm_volume_available_bytes{tenant="shop", vm="db", volume="data"}', values: '11x4 9x20' }
      - { series: 'blixard_vm_volume_used_bytes{tenant="shop", vm="db", volume="log"}', values: '1x25' }
      - { series: 'blixard_vm_volume_available_bytes{tenant="shop", vm="db", volume="log"}', values: '999x25' }
    alert_rule_test:
      - { alertname: BlixardVolumeFilling, eval_time: 14m, exp_alerts: [] }
      - alertname: BlixardVolumeFilling
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, tenant: shop, vm: db, label_team: orders }
            exp_annotations:
              summary: A volume of shop/db is more than 90% full.
              description: Run `blixard volume list`, and delete data or raise the volume's `sizeMib`.
