# A cluster that uses every kind. The test replaces the names between at signs.
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData:
  url: ${env:FAIRLEAD_SECRET_DB__URL}
---
apiVersion: fairlead.dev/v1
kind: Source
metadata: {name: prod}
spec:
  kubernetes:
    kubeconfig: ${env:FAIRLEAD_SOURCE_PROD__KUBECONFIG}
    namespaces: [shop, billing]
---
apiVersion: fairlead.dev/v1
kind: User
metadata: {name: oncall}
spec:
  grants:
    - {role: viewer}
    - {role: deployer, services: ["web*"], domains: [example.com]}
---
apiVersion: fairlead.dev/v1
kind: OIDCProvider
metadata: {name: default}
spec: {issuer: "@ISSUER@", clientId: fairlead, caPem: @ISSUER_CA@, sessionTtl: 90m}
---
apiVersion: fairlead.dev/v1
kind: OIDCGroup
metadata: {name: Site Reliability}
spec:
  grants: [{role: operator, owners: [sales]}]
---
apiVersion: fairlead.dev/v1
kind: Queue
metadata: {name: mail}
spec: {maxAttempts: 3, leaseDuration: 45s, maxBytes: 1048576, publishers: [web]}
---
apiVersion: fairlead.dev/v1
kind: Service
metadata:
  name: web
  labels: {team: sales}
spec:
  template:
    spec:
      containers:
        - command: [python3, -m, http.server, $(PORT)]
          env:
            - {name: GREETING, value: hello}
            - name: DATABASE_URL
              valueFrom: {secretKeyRef: {name: db, key: url}}
fairlead:
  instances: 2
  drain: 1s
  hostNames: [shop.example.com]
  rollout: {canary: [25], maxSurge: 50%}
  health:
    recoveryPeriod: 100
    check: {kind: http, path: /}
  policy:
    owner: sales
    zonePolicy: any
    allowedCallers: [caller/batch]
    failover: {regions: [us], maxSpillPercent: 20}
  exposure: {}
  disruptionBudget: {maxUnavailable: 2}
---
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: pay}
fairlead:
  endpoints:
    - {address: "127.0.0.1:9", zone: a}
    - {address: "127.0.0.1:10"}
  policy:
    protocol: grpc
    labels: {tier: data}
  exposure: {hostNames: [pay.example.com], requestTimeout: 5s, idempotent: true}
  paths:
    - {path: /admin, methods: [POST], protection: {allowFrom: [192.0.2.0/24]}}
---
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: cart}
fairlead:
  ports: [{name: http, port: 80}, {name: admin, port: 9090, protocol: grpc}]
  aliases: [cart.shop.svc.cluster.local]
  consulTags: [traefik.enable=true]
  sources:
    - {name: pods, weight: 0, tag: next, kubernetes: {source: prod, namespace: shop, service: cart, labels: {version: v2}}}
    - {name: vms, weight: 3, static: {endpoints: ["127.0.0.1:11"]}, ports: {admin: "12"}}
    - {name: agents, weight: 0, registered: {agents: [cart-*]}}
  sourceRollout: {canary: [10]}
  health: {ramp: 0}
---
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: planned}
---
apiVersion: run.googleapis.com/v1
kind: WorkerPool
metadata:
  name: mailer
  annotations: {fairlead.dev/queue: mail}
spec:
  template:
    spec:
      containers: [{command: [sleep, "600"]}]
---
apiVersion: fairlead.dev/v1
kind: Job
metadata:
  name: report
  annotations: {fairlead.dev/schedule: 0 0 29 2 *, fairlead.dev/time-zone: Europe/Berlin}
spec:
  template:
    spec:
      taskCount: 3
      template:
        spec:
          maxRetries: 1
          containers:
            - command: ["true"]
              env:
                - {name: FORMAT, value: csv}
                - name: DATABASE_URL
                  valueFrom: {secretKeyRef: {name: db, key: url}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  hostnames: [shop.example.com]
  rules:
    - name: admin
      matches: [{path: {value: /admin}}]
      backendRefs: [{name: web}]
      timeouts: {request: 5s}
      protection:
        allowFrom: [10.0.0.0/8]
        basicAuth:
          - user: ada
            password: ${env:FAIRLEAD_HTTPROUTE_SHOP__RULES_ADMIN_PROTECTION_BASICAUTH_ADA_PASSWORD_47BF12}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: pay}
spec:
  hostnames: [pay.example.com]
  protection:
    rateLimit: {requests: 10}
  rules:
    - matches: [{method: {service: shop.Pay}}]
      backendRefs: [{name: pay}]
---
apiVersion: fairlead.dev/v1
kind: IdentityBinding
metadata: {name: batch}
spec: {awsRole: "arn:aws:iam::123456789012:role/batch", caller: batch}
---
apiVersion: fairlead.dev/v1
kind: Export
metadata: {name: pay}
spec: {to: [us], maxRequests: 7}
---
apiVersion: fairlead.dev/v1
kind: Export
metadata: {name: web}
spec: {to: [us]}
---
apiVersion: fairlead.dev/v1
kind: Sink
metadata: {name: edge}
spec:
  service: pay
  haproxy: {address: "127.0.0.1:9", backend: pay}
---
apiVersion: fairlead.dev/v1
kind: AlertReceiver
metadata: {name: pager}
spec:
  owners: [sales]
  webhook:
    url: ${env:FAIRLEAD_ALERT_RECEIVER_PAGER__URL}
    secret: ${env:FAIRLEAD_ALERT_RECEIVER_PAGER__SECRET}
---
apiVersion: fairlead.dev/v1
kind: RegionSignal
metadata: {name: default}
spec: @SIGNAL@
---
apiVersion: fairlead.dev/v1
kind: DrillSchedule
metadata: {name: default}
spec: {interval: 48h}
---
apiVersion: fairlead.dev/v1
kind: BackupSchedule
metadata: {name: nightly}
spec:
  schedule: 0 3 * * *
  to: /dev/null/backups
  keep: 30d
  passphrase: ${env:FAIRLEAD_BACKUP_SCHEDULE_NIGHTLY__PASSPHRASE}
---
apiVersion: fairlead.dev/v1
kind: DefaultRuntime
metadata: {name: default}
spec: {runtime: hosts}
---
apiVersion: fairlead.dev/v1
kind: DefaultAccess
metadata: {name: default}
spec: {mode: report}
