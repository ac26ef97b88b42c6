# Scrapes the services of compose.yaml. The alert rules select jobs by the start of their names.
global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: tallystick-node
    static_configs:
      - targets: ["node-1:7601", "node-2:7601", "node-3:7601"]
  - job_name: tallystick-gateway
    static_configs:
      - targets: ["gateway:9464"]
