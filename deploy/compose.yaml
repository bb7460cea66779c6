# Three nodes that discover each other by the DNS name `forebay`, a Postgres with example data, Prometheus and Grafana:
#
#   FOREBAY_PRESET=none docker compose -f deploy/compose.yaml up --build
#   redis-cli -a forebay GET product:1                         # the first node; port 6378 is the second, 6377 the third
#   docker compose -f deploy/compose.yaml exec postgres psql -U shop -c 'UPDATE products SET price = 1 WHERE id = 1'
#   redis-cli -a forebay GET product:1                         # the new price
#   curl -u :forebay 'http://127.0.0.1:9999/api?key=product:1'
#   docker compose -f deploy/compose.yaml exec forebay-1 forebay cluster status
#   open http://127.0.0.1:3000                                 # the dashboards, see docs/monitoring.md
#   open http://127.0.0.1:9090/alerts
#
# The default password and cluster secret are public, so all ports are published on 127.0.0.1 only. README.md says how to
# set your own, and how to upgrade a running cluster.

x-node: &node
  # Only forebay-1 builds the image, because parallel builds of one tag collide. No registry has it.
  image: forebay
  pull_policy: never
  environment:
    FOREBAY_DISCOVER: dns:forebay
    FOREBAY_BOOTSTRAP_EXPECT: 3
    # For a new cluster. An application that was written for one Redis server needs single-server.
    FOREBAY_PRESET: ${FOREBAY_PRESET:-none}
    FOREBAY_PLACEMENT: ${FOREBAY_PLACEMENT:-}
    FOREBAY_ORIGIN: postgres://shop:shop@postgres:5432/shop
    FOREBAY_GROUPS: /etc/forebay/groups.toml
    FOREBAY_REQUIREPASS: ${FOREBAY_REQUIREPASS:-forebay}
    FOREBAY_CLUSTER_SECRET: ${FOREBAY_CLUSTER_SECRET:-only-for-this-machine}
    FOREBAY_OTHER_CLUSTER_SECRET: ${FOREBAY_OTHER_CLUSTER_SECRET:-}
    # Clients on the host cannot reach the containers' addresses, so a node must not name the other nodes to them.
    FOREBAY_ANNOUNCE_ALONE: "true"
    # yes logs each write, so that a crash of all nodes loses at most two seconds.
    FOREBAY_APPENDONLY: ${FOREBAY_APPENDONLY:-}
    FOREBAY_APPENDFSYNC: ${FOREBAY_APPENDFSYNC:-}
    FOREBAY_MAXMEMORY: 256mb
    # The default depends on the preset. noeviction evicts only loaded rows.
    FOREBAY_MAXMEMORY_POLICY: ${FOREBAY_MAXMEMORY_POLICY:-}
  # Healthy once all slots are in place, so that `up --wait` can restart the nodes one by one. The image has no curl.
  healthcheck:
    # One string for the shell, because Podman splits the arguments of a list at their spaces.
    test: bash -c "exec 3<>/dev/tcp/127.0.0.1/2112 && printf 'GET /settled HTTP/1.0\r\n\r\n' >&3 && grep -q '^HTTP/1.. 200' <&3"
    interval: 2s
    start_period: 10m
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # All nodes share this DNS name. The ports between nodes are not published.
  networks:
    default:
      aliases: [forebay]
  # More than 20 s longer than the node's setting `--grace` (30 s), which limits only the wait for clients' connections
  # to end. Before this wait, the node hands over its slots. After it, the node flushes pending write-behind entries.
  stop_grace_period: 55s
  depends_on:
    postgres:
      condition: service_healthy

services:
  forebay-1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    volumes:
      - ./groups.toml:/etc/forebay/groups.toml:ro
      - node-1:/var/lib/forebay
    ports:
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:9999:9999"

  forebay-2:
    <<: *node
    volumes:
      - ./groups.toml:/etc/forebay/groups.toml:ro
      - node-2:/var/lib/forebay
    ports:
      - "127.0.0.1:6378:6379"

  forebay-3:
    <<: *node
    volumes:
      - ./groups.toml:/etc/forebay/groups.toml:ro
      - node-3:/var/lib/forebay
    ports:
      - "127.0.0.1:6377:6379"

  postgres:
    image: postgres:15
    restart: unless-stopped
    # Logical decoding, by which a commit invalidates cached values (invalidated_by).
    command: [postgres, -c, wal_level=logical]
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: shop
      POSTGRES_DB: shop
    volumes:
      - ./postgres/shop.sql:/docker-entrypoint-initdb.d/shop.sql:ro
      - postgres:/var/lib/postgresql/data
    healthcheck:
      # Over TCP, because the server that loads the example data already answers on its socket.
      test: ["CMD-SHELL", "pg_isready --host 127.0.0.1 --username shop --dbname shop"]
      interval: 2s
      timeout: 2s
      retries: 30

  prometheus:
    image: prom/prometheus:v2.53.0
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./monitoring/rules:/etc/prometheus/monitoring/rules:ro
    ports:
      - "127.0.0.1:9090:9090"

  grafana:
    image: grafana/grafana:11.1.0
    environment:
      # The dashboards need no login. To edit, log in as admin with the password admin.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/forebay/dashboards/overview.json
    volumes:
      - ./monitoring/grafana/datasources:/etc/grafana/provisioning/datasources:ro
      - ./monitoring/grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./monitoring/dashboards:/etc/forebay/dashboards:ro
    ports:
      - "127.0.0.1:3000:3000"
    depends_on: [prometheus]

  # Serves the results of the experiments (docs/experiments/*.prom) to Prometheus.
  experiments:
    image: prom/node-exporter:v1.8.1
    command:
      - --collector.disable-defaults
      - --collector.textfile
      - --collector.textfile.directory=/experiments
      - --web.disable-exporter-metrics
    volumes:
      - ../docs/experiments:/experiments:ro

  # Exports the metrics of the ALB and of ECS. It needs your AWS keys, so it starts only with `--profile aws`.
  cloudwatch:
    image: quay.io/prometheuscommunity/yet-another-cloudwatch-exporter:v0.64.0
    profiles: [aws]
    command: ["--config.file=/etc/yace/config.yml", "--listen-address=:5000", "--scraping-interval=60"]
    environment: [AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, AWS_REGION]
    volumes:
      - ./monitoring/cloudwatch.yml:/etc/yace/config.yml:ro

volumes:
  node-1:
  node-2:
  node-3:
  postgres:
