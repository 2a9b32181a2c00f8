name: shop

x-app: &app
  build: .
  environment:
    DATABASE_URL: postgres://shop:${DB_PASSWORD:-shop}@db/shop
  depends_on:
    db:
      condition: service_healthy

services:
  web:
    <<: *app
    ports: ["8000:8000"]
    x-fairlead: # Docker Compose ignores this
      hostNames: ["${DOMAIN:-shop.example.com}"]
      release:
        command: [node, migrate.js]

  worker:
    <<: *app
    command: [node, worker.js]

  db:
    image: postgres:17
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD:-shop}
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1]
      interval: 2s

volumes:
  data:
