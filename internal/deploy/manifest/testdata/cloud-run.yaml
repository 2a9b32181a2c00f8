apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: shop
  namespace: '123456'
  creationTimestamp: '2026-01-01T00:00:00Z'
  labels: {cloud.googleapis.com/location: europe-west1, team: sales}
  annotations:
    run.googleapis.com/ingress: all
    run.googleapis.com/ingress-status: all
    kubectl.kubernetes.io/last-applied-configuration: '{}'
spec:
  template:
    metadata:
      name: shop-00007-xyz
      annotations: {autoscaling.knative.dev/minScale: '2'}
    spec:
      containerConcurrency: 80
      serviceAccountName: shop
      hostUsers: false
      hostNetwork: false
      imagePullSecrets: [{name: registry}]
      securityContext: {runAsUser: 1, runAsGroup: 2, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: app
          image: registry.example.com/shop:7
          args: [serve]
          ports: [{name: h2c, protocol: TCP}]
          envFrom: [{prefix: APP_, secretRef: {name: settings, optional: true}}]
          env:
            - {name: PORT, value: 8080}
            - {name: app.project, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: URL, value: '$(app.project):$(PORT)/$$(PORT)/$(OTHER)'}
            - {name: A, valueFrom: {secretKeyRef: {name: db, key: latest}}}
            - {name: B, valueFrom: {secretKeyRef: {name: db, key: password}}}
          resources:
            limits: {cpu: 0.5, memory: 1Gi}
            requests: {memory: 100M}
          startupProbe: {periodSeconds: 240, tcpSocket: {port: 8080}}
          livenessProbe:
            httpGet: {path: up, port: h2c, httpHeaders: [{name: Host, value: shop}]}
          securityContext: {runAsUser: 3, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: key, mountPath: /keys, readOnly: true}
            - {name: cache, mountPath: /cache}
      volumes:
        - {name: key, secret: {secretName: tls, items: [{key: '3', path: key.pem}]}}
        - {name: cache, emptyDir: {}}
  traffic: [{percent: 100}]
fairlead: {drain: 5s}
status: {url: 'https://shop.example.com'}
