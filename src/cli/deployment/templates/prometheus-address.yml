  # Probes the group address at the port that applications use. It needs neither TLS nor a login.
  - job_name: quorumlog-address
    metrics_path: /probe
    static_configs:
      - targets: @TARGETS@
