# Three nodes, the gateway and its console behind a TLS proxy, and Prometheus, on one machine.
# docs/operations/containers.md has the commands that set it up.
name: tallystick

# By default, Docker never rotates logs, and they share a disk with the nodes.
x-logging: &logging {driver: json-file, options: {max-size: 20m, max-file: "5"}}

x-tallystick: &tallystick
  logging: *logging
  image: ${IMAGE:-tallystick}
  user: ${RUN_AS:?set RUN_AS to the owner of ./data, as UID:GID}
  working_dir: /data
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Docker would create a missing directory for root, and the services could not write to it.
x-data: &data {type: bind, target: /data, bind: {create_host_path: false}}

# The `gateway` commands need the same database and secrets as the gateway. Empty means unset.
x-database: &database
  TALLYSTICK_GATEWAY_DATABASE: ${TALLYSTICK_GATEWAY_DATABASE:-}
  TALLYSTICK_GATEWAY_SECRET: ${TALLYSTICK_GATEWAY_SECRET:-}
  TALLYSTICK_GATEWAY_OLD_SECRET: ${TALLYSTICK_GATEWAY_OLD_SECRET:-}

# The root is read-only and /tmp is memory, so tokenizers and epochs go to the volume.
x-scratch: &scratch {HOME: /data, TMPDIR: /data}

x-node: &node
  <<: *tallystick
  command: [python, -m, tallystick_node, /data/node]
  env_file: [{path: node.env, required: false}] # for read access to the archive
  environment:
    TALLYSTICK_LISTEN_METRICS: 0.0.0.0:7601
    TALLYSTICK_WORK__NODES_PER_MACHINE: "3"
  healthcheck:
    test:
      - CMD
      - python
      - -c
      # Podman splits this argument at spaces.
      - __import__("urllib.request").request.urlopen("http://127.0.0.1:7601/ready",timeout=5)
    start_period: 5m
  restart: unless-stopped
  stop_grace_period: 90s
  ulimits: {nofile: 9984}

services:
  # Runs one command with the operator's files: docker compose run --rm admin status
  admin:
    <<: *tallystick
    build: {context: .., dockerfile: deploy/Dockerfile}
    profiles: [admin]
    entrypoint: [tallystick]
    env_file: [{path: .env, required: false}, {path: admin.env, required: false}]
    environment: {<<: [*database, *scratch], TALLYSTICK_PROFILE: /data/ledger}
    extra_hosts: ["host.docker.internal:host-gateway"]
    volumes: [{<<: *data, source: ./data}]

  node-1:
    <<: *node
    ports: ["${PUBLISH_ON:-127.0.0.1}:7401:7401"]
    volumes: [{<<: *data, source: ./data/node-1}]

  node-2:
    <<: *node
    ports: ["${PUBLISH_ON:-127.0.0.1}:7402:7401"]
    volumes: [{<<: *data, source: ./data/node-2}]

  node-3:
    <<: *node
    ports: ["${PUBLISH_ON:-127.0.0.1}:7403:7401"]
    volumes: [{<<: *data, source: ./data/node-3}]

  gateway:
    <<: *tallystick
    command: [tallystick, gateway, run, --dir, /data, --workers, "${GATEWAY_WORKERS:-1}"]
    # So the gateway stops first, and can still charge its running calls.
    depends_on: [node-1, node-2, node-3]
    env_file: [{path: .env, required: false}] # for the model servers' API keys
    environment:
      <<: *database
      HOME: /data # for tokenizers
      TALLYSTICK_GATEWAY_ADMIN_TOKEN: ${TALLYSTICK_GATEWAY_ADMIN_TOKEN:-}
      TALLYSTICK_GATEWAY_WEBHOOK_SECRET: ${TALLYSTICK_GATEWAY_WEBHOOK_SECRET:-}
      TALLYSTICK_STRIPE_WEBHOOK_SECRET: ${TALLYSTICK_STRIPE_WEBHOOK_SECRET:-}
    extra_hosts: ["host.docker.internal:host-gateway"]
    healthcheck:
      test:
        - CMD
        - python
        - -c
        - __import__("urllib.request").request.urlopen("http://127.0.0.1:8080/ready/gateway",None,5)
      start_period: 5m
    restart: unless-stopped
    # The gateway ends its calls after `stop_after_s`, which can be up to an hour.
    stop_grace_period: &calls-end 3660s
    volumes: [{<<: *data, source: ./data/gateway}]

  # The auditor's console. It has an AUDIT key, so it is apart from the gateway and never public.
  audit-console:
    <<: *tallystick
    profiles: [audit]
    command:
      [tallystick, console, audit, --key, auditor.key, --dir, /data/console,
       --listen, "0.0.0.0:8090", --url, "http://127.0.0.1:8090"]
    environment: {TALLYSTICK_ENDPOINTS: "node-1:7401,node-2:7401,node-3:7401"}
    ports: ["127.0.0.1:8090:8090"]
    restart: unless-stopped
    volumes: [{<<: *data, source: ./data/audit}]

  # Backs the ledger up continuously, and writes the archive. It has an AUDIT key, too.
  backup:
    <<: *tallystick
    profiles: [backup]
    command: [tallystick, backup, "${ARCHIVE_URL:-archive}", --follow, --key, auditor.key]
    env_file: [{path: admin.env, required: false}]
    environment: {<<: *scratch, TALLYSTICK_ENDPOINTS: "node-1:7401,node-2:7401,node-3:7401"}
    restart: unless-stopped
    volumes: [{<<: *data, source: ./data/backup}]

  proxy:
    image: caddy:2
    logging: *logging
    entrypoint: [caddy]
    command: [run, --config, /settings/Caddyfile, --adapter, caddyfile]
    environment:
      GATEWAY_HOST: ${GATEWAY_HOST:-localhost}
      XDG_CONFIG_HOME: /data
      XDG_DATA_HOME: /data
    ports:
      - ${PUBLISH_ON:-127.0.0.1}:80:80
      - ${PUBLISH_ON:-127.0.0.1}:443:443
    restart: unless-stopped
    stop_grace_period: *calls-end
    volumes: ["./Caddyfile:/settings/Caddyfile:ro", "certificates:/data"]

  prometheus:
    image: prom/prometheus:v2.53.5
    logging: *logging
    entrypoint: [prometheus]
    command: [--config.file=/settings/prometheus.yml, --storage.tsdb.path=/prometheus]
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped
    volumes: ["./prometheus:/settings:ro", "metrics:/prometheus"]

volumes:
  certificates:
  metrics:
