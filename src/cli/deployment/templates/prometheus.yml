# Paths are relative to this file. The alert rules expect these job names.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorumlog
    static_configs:
      - targets: @TARGETS@
