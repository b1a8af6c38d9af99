# Runs in one namespace under restricted Pod Security. Pods with the label `calls-vendor: "true"` reach the vendor's API at http://vendor-api.
apiVersion: v1
kind: Secret
metadata: { name: isthmus-invitation }
stringData:
  # Indentation and line breaks do not matter. It can be deleted once it has been accepted.
  invitation: |
    PASTE THE INVITATION HERE
---
apiVersion: v1
kind: ConfigMap
metadata: { name: isthmus-access }
data:
  access.yaml: |
    apps:
      - name: hook
        app: http://hook:8080
        shares:
          - with: vendor
    imports:
      - service: api@vendor
        listen: 0.0.0.0:8080
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: isthmus }
spec:
  # A second replica would need an invitation of its own.
  replicas: 1
  serviceName: vendor-api
  selector: { matchLabels: { app: isthmus } }
  template:
    metadata: { labels: { app: isthmus } }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65534
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: isthmus
          image: localhost/isthmus
          args: [up, --foreground, --name, acme, --accept, /invitation/invitation, --apply, /access/access.yaml]
          env: [{ name: HOME, value: /data }]
          resources: { requests: { cpu: 100m, memory: 384Mi } }
          # The command waits until the host has started and applied the file. A partner's outage does not fail it.
          readinessProbe: { exec: { command: [isthmus, members] }, periodSeconds: 15, timeoutSeconds: 10 }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: invitation, mountPath: /invitation }
            - { name: access, mountPath: /access }
      volumes:
        - { name: invitation, secret: { secretName: isthmus-invitation, optional: true } }
        - { name: access, configMap: { name: isthmus-access, optional: true } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: Service
metadata: { name: vendor-api }
spec: { selector: { app: isthmus }, ports: [{ port: 80, targetPort: 8080 }] }
---
# Whoever reaches an imported port calls the vendor in your name.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: isthmus }
spec:
  podSelector: { matchLabels: { app: isthmus } }
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: { matchLabels: { calls-vendor: 'true' } } }]
      ports: [{ port: 8080 }]
