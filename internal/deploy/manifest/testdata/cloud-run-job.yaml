apiVersion: run.googleapis.com/v1
kind: Job
metadata:
  name: report
  namespace: "123456"
  generation: 4
  labels:
    cloud.googleapis.com/location: europe-west1
    run.googleapis.com/lastUpdatedTime: "2026-01-05T10:00:00.000000Z"
    team: sales
  annotations:
    run.googleapis.com/creator: ann@example.com
    run.googleapis.com/lastModifier: ann@example.com
    run.googleapis.com/operation-id: 0b5e3f1c
    fairlead.dev/schedule: 0 3 * * *
    fairlead.dev/time-zone: Europe/Berlin
    fairlead.dev/overlap: allow
    fairlead.dev/catch-up: none
    fairlead.dev/queue-mode: per-run
    fairlead.dev/history-limit: "5"
spec:
  template:
    metadata:
      labels: {client.knative.dev/nonce: abc}
      annotations:
        run.googleapis.com/execution-environment: gen2
    spec:
      parallelism: 2
      taskCount: 10
      template:
        spec:
          containers:
            - image: europe-docker.pkg.dev/shop/jobs/report:3
              args: [--days, 7]
              env:
                - {name: MODE, value: full}
                - name: DATABASE_URL
                  valueFrom: {secretKeyRef: {name: db, key: latest}}
              resources:
                limits: {cpu: 1000m, memory: 512Mi}
          maxRetries: 0
          serviceAccountName: report@shop.iam.gserviceaccount.com
          timeoutSeconds: "900"
status:
  executionCount: 12
