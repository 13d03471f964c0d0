# Try the broker. All ports are open only to this machine, and clients need no password.
#
#   docker compose up                      MQTT on localhost:1883, the dashboard at http://localhost:9091
#   docker compose --profile cluster up    also three nodes: MQTT on 18831 to 18833, dashboards on 19091 to 19093
#
# The first lines of the log have the key for the dashboard.
name: bifro-uring

x-broker: &broker
  image: bifro-uring:local
  pull_policy: never
  depends_on:
    setup: {condition: service_completed_successfully}
  read_only: true
  cap_drop: [ALL]
  stop_grace_period: 40s
  environment: &settings
    BIFRO_NODE__CORES: "2"
    BIFRO_NODE__PIN: "false"
    BIFRO_LISTENER__0__AUTH: '["users", "configured"]'
    BIFRO_LISTENER__1__AUTH: '["users", "configured"]'
    BIFRO_AUTH__ANONYMOUS__LOOPBACK_ONLY: "false"
    BIFRO_ADMIN__BIND: 0.0.0.0:9091
    BIFRO_ADMIN__KEY_FILE: /etc/bifro-uring/secrets/key
    # `docker compose exec broker bifroctl …` finds the key there.
    XDG_CONFIG_HOME: /etc/bifro-uring/secrets

x-node: &node
  <<: *broker
  profiles: [cluster]
  environment:
    <<: *settings
    BIFRO_CLUSTER__BIND: 0.0.0.0:7946
    BIFRO_CLUSTER__SEEDS: '["node-1:7946", "node-2:7946", "node-3:7946"]'
    BIFRO_CLUSTER__SECRET_FILE: /etc/bifro-uring/secrets/cluster

services:
  # Builds the image, and generates the secrets once.
  setup:
    image: bifro-uring:local
    pull_policy: build
    build: {context: ., dockerfile: scripts/package/image/Dockerfile}
    network_mode: none
    volumes: [secrets:/etc/bifro-uring/secrets]
    working_dir: /etc/bifro-uring/secrets
    entrypoint: [sh, -ec]
    command:
      - |
        for name in key cluster; do
          [ -s $$name ] || od -An -N16 -tx1 /dev/urandom | tr -d ' ' >$$name
        done
        echo "key = \"$$(cat key)\"" >bifroctl.toml
        echo "Open http://localhost:9091, and sign in with the key $$(cat key)"

  broker:
    <<: *broker
    ports: ["127.0.0.1:1883:1883", "127.0.0.1:8083:8083", "127.0.0.1:9091:9091"]
    volumes: [broker:/var/lib/bifro-uring, &secrets "secrets:/etc/bifro-uring/secrets:ro"]

  node-1:
    <<: *node
    hostname: node-1
    ports: ["127.0.0.1:18831:1883", "127.0.0.1:19091:9091"]
    volumes: [node-1:/var/lib/bifro-uring, *secrets]
  node-2:
    <<: *node
    hostname: node-2
    ports: ["127.0.0.1:18832:1883", "127.0.0.1:19092:9091"]
    volumes: [node-2:/var/lib/bifro-uring, *secrets]
  node-3:
    <<: *node
    hostname: node-3
    ports: ["127.0.0.1:18833:1883", "127.0.0.1:19093:9091"]
    volumes: [node-3:/var/lib/bifro-uring, *secrets]

volumes: {secrets: {}, broker: {}, node-1: {}, node-2: {}, node-3: {}}
