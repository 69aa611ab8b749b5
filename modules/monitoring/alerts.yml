# Prometheus alert rules for Blixard. Test them with `promtool test rules alerts-test.yml`.
#
# Each cluster needs its own job, whose name starts with `blixard`. Every server exports the cluster's metrics, so the
# rules aggregate them. A server without a leader has old values, which `blixard_raft_has_leader == 1` excludes.
groups:
  - name: blixard
    rules:
      # One series for each VM, with the labels in `metrics.vm_labels`, if there are any. Alerts about VMs start from it.
      - record: blixard:vm_labels
        expr: >-
          max without (instance) (blixard_vm_labels) or on (job, tenant, vm) group by (job, tenant, vm) (
            blixard_vm_status or blixard_vm_healthy or blixard_vm_restarts_total or blixard_vm_backup_status or blixard_vm_volume_used_bytes
          )

      - alert: BlixardNodeDown
        expr: min by (job, node) (blixard_node_up and on (job, instance) blixard_raft_has_leader == 1) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} is lost or does not respond.
          description: Run `blixard node show {{ $labels.node }}`.

      - alert: BlixardNoLeader
        # This also fires if only hosts are left, which do not export the first metric.
        expr: max by (job) (blixard_raft_has_leader or blixard_build_info * 0) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No server has a leader.
          description: Run `blixard cluster status`, and start a majority of the servers.

      - alert: BlixardClusterUnreachable
        expr: max by (job) (up{job=~"blixard.*"}) == 0 or absent(up{job=~"blixard.*"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot scrape any node.
          description: Check the nodes, the token, and that the job name starts with `blixard`.

      - alert: BlixardScrapeFailing
        expr: up{job=~"blixard.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          description: Check `metrics.listen`, the token and the firewall on that node.

      - alert: BlixardFrequentElections
        expr: max by (job) (changes(blixard_raft_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: The servers held more than three elections in 15 minutes.
          description: Check their disks and network, or use the fencing profile `relaxed`.

      - alert: BlixardServerLagging
        expr: max by (job, node) (blixard_raft_lag_entries) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Server {{ $labels.node }} is more than 1000 log entries behind.
          description: Run `blixard cluster status`.

      - alert: BlixardLeaseExpired
        expr: sum by (job, node) (increase(blixard_lease_expirations_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: The lease of host {{ $labels.node }} expired, which stops its VMs.
          description: Check its connection to the servers.

      - alert: BlixardFailoverPaused
        expr: max by (job) (blixard_failover_paused and on (job, instance) blixard_raft_has_leader == 1) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Failover has been paused for an hour.
          description: Run `blixard cluster failover resume` after the maintenance.

      - alert: BlixardVmUnhealthy
        expr: >-
          blixard:vm_labels and on (job, tenant, vm)
          max by (job, tenant, vm) (blixard_vm_healthy and on (job, instance) blixard_raft_has_leader == 1) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: VM {{ $labels.tenant }}/{{ $labels.vm }} should run, but is not healthy.
          description: Run `blixard vm show {{ $labels.tenant }}/{{ $labels.vm }}`.

      - alert: BlixardTaskFailed
        expr: >-
          blixard:vm_labels and on (job, tenant, vm)
          max by (job, tenant, vm) (blixard_vm_status{status="failed"} and on (job, instance) blixard_raft_has_leader == 1)
          unless on (job, tenant, vm) blixard_vm_healthy
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Task {{ $labels.tenant }}/{{ $labels.vm }} has failed.
          description: Run `blixard vm logs {{ $labels.tenant }}/{{ $labels.vm }}`.

      - alert: BlixardVmRestarting
        # `increase` extrapolates, so three events give slightly more than 3.
        expr: blixard:vm_labels and on (job, tenant, vm) sum by (job, tenant, vm) (increase(blixard_vm_restarts_total[15m])) > 3.5
        labels: { severity: warning }
        annotations:
          summary: VM {{ $labels.tenant }}/{{ $labels.vm }} restarted more than three times in 15 minutes.
          description: Run `blixard vm logs {{ $labels.tenant }}/{{ $labels.vm }}`.

      - alert: BlixardDeploymentFailed
        expr: time() - max by (job) (blixard_deployment_last_end_timestamp_seconds{status=~"failed|reverted"}) < 900
        labels: { severity: warning }
        annotations:
          summary: A deployment failed in the last 15 minutes.
          description: Run `blixard deployment list`.

      - alert: BlixardDeploymentStuck
        expr: >-
          time() - min by (job) (blixard_deployment_oldest_start_timestamp_seconds and on (job, instance) blixard_raft_has_leader == 1)
          > 3600
        labels: { severity: warning }
        annotations:
          summary: A deployment has been in progress for an hour.
          description: Run `blixard deployment list`. It may be paused, or wait for a promotion.

      - alert: BlixardTransfersFailing
        # `increase` extrapolates, so three events give slightly more than 3.
        expr: sum by (job, node) (increase(blixard_transfers_total{result="failed"}[15m])) > 3.5
        labels: { severity: warning }
        annotations:
          summary: Host {{ $labels.node }} repeatedly fails to fetch closures.
          description: Run `journalctl -u blixardd` on that host.

      - alert: BlixardDiskFilling
        expr: min by (job, node) (blixard_node_filesystem_available_bytes / blixard_node_filesystem_size_bytes) < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A file system of node {{ $labels.node }} is more than 90% full.
          description: Run `blixard gc`, or add disk space.

      - alert: BlixardVolumeFilling
        expr: >-
          blixard:vm_labels and on (job, tenant, vm)
          max by (job, tenant, vm) (blixard_vm_volume_used_bytes / (blixard_vm_volume_used_bytes + blixard_vm_volume_available_bytes)) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A volume of {{ $labels.tenant }}/{{ $labels.vm }} is more than 90% full.
          description: Run `blixard volume list`, and delete data or raise the volume's `sizeMib`.

      - alert: BlixardQuotaNearlyUsed
        expr: max by (job, tenant, resource) (blixard_quota_used / blixard_quota_limit) > 0.9
        for: 15m
        labels: { severity: info }
        annotations:
          summary: Tenant {{ $labels.tenant }} uses more than 90% of its quota of {{ $labels.resource }}.
          description: Run `blixard tenant list`.

      - alert: BlixardApiRefusals
        expr: sum by (job, reason) (rate(blixard_api_refusals_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The API refuses more than one call per second as {{ $labels.reason }}.
          description: Run `blixard audit`.

      - alert: BlixardCertificateExpiring
        expr: min by (job, node, certificate) (blixard_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.certificate }} certificate of {{ $labels.node }} expires within 30 days.
          description: Look for failed renewals in its journal. `blixard cluster rotate-ca` replaces the CA.

      - alert: BlixardBackupOld
        expr: time() - max by (job) (max_over_time(blixard_backup_last_timestamp_seconds[2d])) > 2 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The cluster has had no backup for two days.
          description: Set `blixard.cluster.backup`, or run `blixard cluster backup` regularly.

      - alert: BlixardClusterBackupFailing
        expr: max by (job, status) (blixard_cluster_backup_status{status=~"failed|overdue"}) == 1
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: The scheduled backup of the cluster has the status {{ $labels.status }}.
          description: Run `blixard backup list`.

      # A failed backup is repeated after 15 minutes.
      - alert: BlixardVmBackupFailing
        expr: >-
          blixard:vm_labels * on (job, tenant, vm) group_left (status)
          topk by (job, tenant, vm) (1, blixard_vm_backup_status{status=~"failed|overdue"} == 1)
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: The backup of {{ $labels.tenant }}/{{ $labels.vm }} has the status {{ $labels.status }}.
          description: Run `blixard backup list`.

      - alert: BlixardDomainCertificateFailing
        expr: max by (job, tenant, vm, domain) (blixard_ingress_certificate_failing) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.domain }} is missing, or is not being renewed.
          description: Run `blixard ingress list`.

      - alert: BlixardDomainCertificateExpiring
        expr: min by (job, tenant, vm, domain) (blixard_ingress_certificate_expiry_timestamp_seconds) - time() < 86400
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: The certificate of {{ $labels.domain }} expires within a day.
          description: Run `blixard ingress list`.

      - alert: BlixardDomainErrors
        expr: |
          sum by (job, tenant, vm, port) (rate(blixard_ingress_requests_total{code="5xx"}[5m]))
            / sum by (job, tenant, vm, port) (rate(blixard_ingress_requests_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 5 % of the requests to {{ $labels.tenant }}/{{ $labels.vm }} fail.
          description: Run `blixard ingress list`, and read the VM's logs.

      # A proxy runs only while some VM has an address.
      - alert: BlixardIngressDown
        expr: blixard_ingress_up == 0 and on (job) blixard_ingress_certificate_failing
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The proxy on {{ $labels.node }} does not respond.
          description: Run `blixard doctor`.
