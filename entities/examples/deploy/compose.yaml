# Three nodes of entities/examples/service.rs, with their consoles on the ports 8081 to 8083:
#
#   export SHOP_SECRET=$(openssl rand -hex 32) SHOP_TOKEN=$(openssl rand -hex 32)
#   docker compose -f entities/examples/deploy/compose.yaml up --build
name: shop

x-environment: &environment
  SHOP_LISTEN: 0.0.0.0:4000
  SHOP_SEEDS: shop-0:4000,shop-1:4000,shop-2:4000
  SHOP_REPLICAS: shop-0,shop-1,shop-2
  SHOP_DATA: /data
  SHOP_CONSOLE: 0.0.0.0:8080
  SHOP_SECRET: ${SHOP_SECRET:?set it to the output of openssl rand -hex 32}
  SHOP_TOKEN: ${SHOP_TOKEN:?set it to the output of openssl rand -hex 32}

x-node: &node
  build: { context: ../../.., dockerfile: entities/examples/deploy/Dockerfile }
  restart: on-failure
  # Longer than the timeout of `leave`, 30 s.
  stop_grace_period: 45s
  healthcheck:
    test: [CMD, curl, --fail, --silent, "http://127.0.0.1:8080/readyz"]
    interval: 5s
    start_period: 60s

services:
  shop-0:
    <<: *node
    environment: { <<: *environment, SHOP_NODE: shop-0, SHOP_ADVERTISE: shop-0 }
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["shop-0:/data"]
  shop-1:
    <<: *node
    environment: { <<: *environment, SHOP_NODE: shop-1, SHOP_ADVERTISE: shop-1 }
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["shop-1:/data"]
  shop-2:
    <<: *node
    environment: { <<: *environment, SHOP_NODE: shop-2, SHOP_ADVERTISE: shop-2 }
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["shop-2:/data"]

volumes:
  shop-0:
  shop-1:
  shop-2:
