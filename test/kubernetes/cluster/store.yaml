# An application that was written without the mesh in mind: nginx on a NodePort, an API with three ports, Redis with a replica, PostgreSQL, and a CronJob.
apiVersion: v1
kind: ConfigMap
metadata: { name: frontend }
data:
  nginx.conf: |
    daemon off; pid /tmp/pid; error_log stderr; events {}
    http {
      access_log /tmp/access;
      client_body_temp_path /tmp/a; proxy_temp_path /tmp/b; fastcgi_temp_path /tmp/c; uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e;
      server {
        listen 8080;
        location = /healthz { access_log off; return 200; }
        location = /metrics { proxy_pass http://orders:9102; }
        location /grpc { grpc_pass orders:9090; }
        location / { proxy_pass http://orders; }
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: frontend }
spec:
  selector: { matchLabels: { app: frontend } }
  template:
    metadata: { labels: { app: frontend } }
    spec:
      containers:
        - name: nginx
          image: localhost/store:lab
          command: [nginx, -e, stderr, -c, /conf/nginx.conf]
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe: { httpGet: { port: http, path: /healthz }, periodSeconds: 1, timeoutSeconds: 20 }
          # Waits until the calls have ended. A fixed time would depend on the speed of kube-proxy.
          lifecycle: { preStop: { exec: { command: [sh, -c, 'while [ -s /tmp/access ]; do true >/tmp/access; sleep 3; done'] } } }
          volumeMounts: [{ name: conf, mountPath: /conf }]
      volumes: [{ name: conf, configMap: { name: frontend } }]
---
apiVersion: v1
kind: Service
metadata: { name: frontend }
spec: { type: NodePort, selector: { app: frontend }, ports: [{ name: http, port: 80, targetPort: http, nodePort: 30080 }] }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: orders }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: orders }
spec:
  replicas: 2
  selector: { matchLabels: { app: orders } }
  template:
    metadata: { labels: { app: orders } }
    spec:
      serviceAccountName: orders
      initContainers:
        - { name: wait, image: localhost/store:lab, command: [sh, -c, 'until pg_isready -h postgres -t 1; do sleep 0.5; done'] }
      containers:
        - name: api
          image: localhost/store:lab
          command: [node, /api.mjs]
          env:
            - { name: PGHOST, value: postgres }
            - { name: PGUSER, value: postgres }
            - { name: PGPASSWORD, value: secret }
            - { name: PGCONNECT_TIMEOUT, value: '2' }
          ports: [{ name: http, containerPort: 8080 }, { name: grpc, containerPort: 9090 }, { name: metrics, containerPort: 9102 }]
          readinessProbe: { grpc: { port: 9090 }, periodSeconds: 1, timeoutSeconds: 20 }
          livenessProbe: { httpGet: { port: http, path: /healthz }, initialDelaySeconds: 15, timeoutSeconds: 20 }
---
apiVersion: v1
kind: Service
metadata: { name: orders }
spec:
  selector: { app: orders }
  ports:
    - { name: http, port: 80, targetPort: http, appProtocol: http }
    - { name: grpc, port: 9090, targetPort: grpc, appProtocol: kubernetes.io/h2c }
    - { name: metrics, port: 9102, targetPort: metrics }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: redis }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: redis }
spec:
  serviceName: redis
  replicas: 2
  selector: { matchLabels: { app: redis } }
  template:
    metadata: { labels: { app: redis } }
    spec:
      serviceAccountName: redis
      containers:
        - name: redis
          image: localhost/store:lab
          command:
            - sh
            - -c
            - cd /tmp; [ $HOSTNAME = redis-0 ] || R="--replicaof redis-0.redis 6379"; exec redis-server --protected-mode no --save "" --repl-diskless-sync-delay 0 $R
          ports: [{ name: redis, containerPort: 6379 }]
          readinessProbe: { exec: { command: [redis-cli, ping] }, periodSeconds: 2, timeoutSeconds: 20 }
---
apiVersion: v1
kind: Service
metadata: { name: redis }
spec: { clusterIP: None, selector: { app: redis }, ports: [{ name: redis, port: 6379 }] }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: postgres }
spec:
  serviceName: postgres
  selector: { matchLabels: { app: postgres } }
  volumeClaimTemplates: [{ metadata: { name: data }, spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } } }]
  template:
    metadata: { labels: { app: postgres } }
    spec:
      containers:
        - name: postgres
          image: localhost/store:lab
          # initdb trusts loopback; all others need the password.
          command:
            - sh
            - -c
            - |
              [ -d /data/pg ] || { echo secret >/tmp/pw; initdb -N -D /data/pg -U postgres --pwfile /tmp/pw; echo "host all all all scram-sha-256" >>/data/pg/pg_hba.conf; }
              exec postgres -D /data/pg -h 0.0.0.0 -k /tmp -F
          ports: [{ name: pg, containerPort: 5432 }]
          readinessProbe: { tcpSocket: { port: pg }, periodSeconds: 1, timeoutSeconds: 20 }
          volumeMounts: [{ name: data, mountPath: /data }]
---
apiVersion: v1
kind: Service
metadata: { name: postgres }
spec: { clusterIP: None, selector: { app: postgres }, ports: [{ name: pg, port: 5432 }] }
---
apiVersion: batch/v1
kind: CronJob
metadata: { name: report }
spec:
  schedule: '0 0 1 6 *'
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          containers:
            - name: report
              image: localhost/store:lab
              env: [{ name: PGPASSWORD, value: secret }]
              command: [psql, -h, postgres, -U, postgres, -Atc, 'select inet_client_addr()']
