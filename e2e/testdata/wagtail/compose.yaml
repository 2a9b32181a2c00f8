name: cms

x-app: &app
  build: .
  env_file: app.env
  volumes: [media:/app/media]
  depends_on:
    db: {condition: service_healthy}
    redis: {condition: service_started}

services:
  web:
    <<: *app
    ports: ["8000:8000"]
    deploy:
      replicas: 2
    x-fairlead:
      release:
        command: [python, manage.py, migrate]

  worker:
    <<: *app
    command: celery --app tasks worker --concurrency 1

  db:
    image: postgres:17
    user: postgres
    shm_size: 256m
    env_file: app.env
    ports: ["5432:5432"]
    volumes: [db:/var/lib/postgresql/data]
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 1s

  redis:
    image: redis:7

volumes:
  db:
  media:
