apiVersion: run.googleapis.com/v1
kind: WorkerPool
metadata:
  name: mailer
  labels:
    cloud.googleapis.com/location: europe-west1
  annotations:
    run.googleapis.com/launch-stage: BETA
    run.googleapis.com/scalingMode: manual
    run.googleapis.com/manualInstanceCount: '4'
    fairlead.dev/queue: mail
spec:
  template:
    spec:
      containers:
      - name: worker
        image: registry.example.com/mailer:1.4
        env:
        - {name: SMTP_HOST, value: smtp.example.com}
        resources:
          limits: {cpu: '1', memory: 512Mi}
  instanceSplits:
  - {latestRevision: true, percent: 100}
