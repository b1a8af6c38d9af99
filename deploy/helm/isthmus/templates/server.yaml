{{- $server := .Values.server }}
{{- $etcd := $server.etcd.endpoints }}
{{- $replicas := $server.replicas | default (empty $etcd | ternary 1 3) | int }}
{{- if and (gt $replicas 1) (not $etcd) }}
{{- fail "several servers share their data in etcd: set server.etcd.endpoints, or server.replicas=1" }}
{{- end -}}
apiVersion: v1
kind: Service
metadata: { name: isthmus, namespace: {{ .Release.Namespace | quote }} }
spec:
  selector: { app.kubernetes.io/name: isthmus }
  ports:
    - { name: https, port: 8501 }
    - { name: webhook, port: 443, targetPort: webhook }
---
{{ include "isthmus.budget" (list . "isthmus") }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: isthmus, namespace: {{ .Release.Namespace | quote }} }
spec:
  replicas: {{ $replicas }}
  serviceName: isthmus
  podManagementPolicy: Parallel
  selector: { matchLabels: { app.kubernetes.io/name: isthmus } }
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ $server.storage }} } }
        {{- with $server.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
  template:
    metadata:
      labels: { app.kubernetes.io/name: isthmus }
      annotations:
        checksum/config: {{ include (print .Template.BasePath "/config.yaml") . | sha256sum | quote }}
    spec:
      {{- include "isthmus.pod" (list . "isthmus" $server) | nindent 6 }}
      containers:
        - name: server
          {{- include "isthmus.container" . | nindent 10 }}
          args:
            - agent
            - --secure
            - {{ print "--datacenter=" .Values.datacenter | quote }}
            - --data-dir=/data/server
            - --bind=$(POD_IP)
            - --client=127.0.0.1 $(POD_IP)
            - --dns-port=-1
            - --config-file=/etc/isthmus/agent.json
            - --kubernetes=/etc/isthmus/settings.json
          env:
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            # Commands in `kubectl exec` find the server's CA and token there.
            - { name: HOME, value: /tmp }
            - { name: ISTHMUS_AGENT_SERVER, value: 'true' }
            {{- if $etcd }}
            - { name: ISTHMUS_AGENT_STORE_ETCD_ENDPOINTS, value: {{ join "," $etcd | quote }} }
            - { name: ISTHMUS_AGENT_STORE_ETCD_CA_FILE, value: /etc/isthmus/ca.crt }
            - { name: ISTHMUS_AGENT_STORE_ETCD_CERT_FILE, value: /etc/isthmus/tls.crt }
            - { name: ISTHMUS_AGENT_STORE_ETCD_KEY_FILE, value: /etc/isthmus/tls.key }
            - { name: ISTHMUS_AGENT_ENCRYPT, valueFrom: { secretKeyRef: { name: {{ quote $server.etcd.secretName }}, key: encrypt } } }
            {{- end }}
          ports:
            - { name: https, containerPort: 8501 }
            - { name: webhook, containerPort: {{ $server.webhookPort | default 9443 }} }
          readinessProbe:
            httpGet: { scheme: HTTPS, port: webhook, path: /ready }
            periodSeconds: 2
            timeoutSeconds: 5
          # Until the Service has dropped this pod, so that proxies do not reconnect to an address that has vanished.
          lifecycle: { preStop: { exec: { command: [sleep, '3'] } } }
          resources: {{ toJson $server.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/isthmus, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- if (.Values.ca).existingSecret }}
            # Without subPath, or renewals would not arrive.
            - { name: ca, mountPath: /etc/isthmus-ca, readOnly: true }
            {{- end }}
      volumes:
        {{- with (.Values.ca).existingSecret }}
        {{- if $.Values.ca.anchorSecret }}
        - name: ca
          projected:
            sources:
              - secret: { name: {{ quote . }}, items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }] }
              - secret: { name: {{ quote $.Values.ca.anchorSecret }}, items: [{ key: tls.crt, path: ca.crt }] }
        {{- else }}
        - { name: ca, secret: { secretName: {{ quote . }} } }
        {{- end }}
        {{- end }}
        - { name: tmp, emptyDir: { medium: Memory } }
        - name: config
          projected:
            sources:
              - configMap: { name: isthmus }
              - secret: { name: isthmus-config }
              {{- if $etcd }}
              - secret: { name: {{ quote $server.etcd.secretName }} }
              {{- end }}
