# The service of docs/service.md with Docker Compose. The first start:
#
#   umask 077
#   for name in orders.secret client-secret admin.password; do openssl rand -hex 32 > $name; done
#   docker compose up -d
#   docker compose exec orders-0 quorate init --data /data
#
# To keep the quorum, update one instance at a time, and only with its permission:
#
#   docker compose exec orders-0 curl -sf -X POST http://127.0.0.1:8080/may_stop &&
#       docker compose up -d --no-deps --wait orders-0
x-orders: &orders
  image: orders:1
  command: ["0.0.0.0:7001", /data, "orders-0:7001,orders-1:7001,orders-2:7001"]
  environment:
    HTTP: "0.0.0.0:8000"
    PROBES: "127.0.0.1:8080"
    SECRET_FILE: /run/secrets/orders
    CLIENT_SECRET_FILE: /run/secrets/clients
    ADMIN_PASSWORD_FILE: /run/secrets/admin
  secrets: [orders, clients, admin]
  restart: unless-stopped
  # Longer than a shutdown (docs/jobs.md, "The time of a shutdown"). Add the longest
  # `Schedule::notice`: with 10 minutes, this must be 645s.
  stop_grace_period: 45s
  healthcheck:
    test: [CMD, curl, -sf, "http://127.0.0.1:8080/ready"]

services:
  orders-0: { <<: *orders, volumes: ["orders-0:/data"] }
  orders-1: { <<: *orders, volumes: ["orders-1:/data"] }
  orders-2: { <<: *orders, volumes: ["orders-2:/data"] }

volumes: { orders-0: {}, orders-1: {}, orders-2: {} }

secrets:
  orders: { file: ./orders.secret }
  clients: { file: ./client-secret }
  admin: { file: ./admin.password }
