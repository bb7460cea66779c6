# Adds an application with its sidecar to compose.yaml. README.md has the commands.

x-unprivileged: &unprivileged
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-serves-sidecars: &serves-sidecars
  environment:
    FOREBAY_QUERIES: "true"

services:
  forebay-1: *serves-sidecars
  forebay-2: *serves-sidecars
  forebay-3: *serves-sidecars

  # Holds the network namespace in which the application and the sidecar share localhost. A container gets a new namespace
  # when it restarts, so neither of the two can hold it. Publish the application's ports here.
  pod:
    <<: *unprivileged
    image: forebay
    pull_policy: never
    entrypoint: [sleep, infinity]
    init: true
    restart: unless-stopped

  # It depends on no node, because it relays every statement without them.
  sidecar:
    <<: *unprivileged
    image: forebay
    pull_policy: never
    command: [sidecar]
    network_mode: service:pod
    environment:
      FOREBAY_ORIGIN: postgres://postgres:5432/shop
      FOREBAY_CACHE: redis://sidecar:${SIDECAR_PASSWORD:-sidecar}@forebay:6379
      FOREBAY_METRICS_PORT: 2112
      # Shorter than stop_grace_period, so that the sidecar releases its local copies before SIGKILL.
      FOREBAY_GRACE: 20s
    healthcheck:
      test: bash -c "exec 3<>/dev/tcp/127.0.0.1/2112 && printf 'GET /health HTTP/1.0\r\n\r\n' >&3 && grep -q '^HTTP/1.. 200' <&3"
      interval: 2s
      start_period: 10s
    restart: unless-stopped
    stop_grace_period: 30s

  # Replace the image and the command with your own. This one reads a row every second.
  application:
    image: postgres:15
    command: [sh, -c, 'while sleep 1; do psql "$$DATABASE_URL" -Atc "SELECT name, price FROM products WHERE id = 1"; done']
    init: true
    stop_signal: SIGTERM
    network_mode: service:pod
    environment:
      DATABASE_URL: postgres://shop:shop@localhost:7432/shop
    restart: unless-stopped
    # Compose stops services in the reverse order, so the sidecar outlasts the application.
    depends_on:
      sidecar:
        condition: service_healthy
      postgres:
        condition: service_healthy
