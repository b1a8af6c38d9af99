{{- $gateway := .Values.meshGateway }}
{{- if $gateway.enabled }}
{{- if and (eq $gateway.service.type "NodePort") (not $gateway.wanAddress) }}
{{- fail "a NodePort has no address of its own: set meshGateway.wanAddress to HOST:PORT" }}
{{- end }}
{{- $namespace := quote .Release.Namespace }}
{{- $config := dict "mode" "gateway" "service" "mesh-gateway" "port" 8443 "server" (printf "https://isthmus.%s.svc:8501" .Release.Namespace) -}}
apiVersion: v1
kind: ServiceAccount
metadata: { name: isthmus-mesh-gateway, namespace: {{ $namespace }} }
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: isthmus-mesh-gateway
  namespace: {{ $namespace }}
  annotations: {{ toJson $gateway.service.annotations }}
spec:
  type: {{ $gateway.service.type }}
  {{- with $gateway.service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- with $gateway.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: { app.kubernetes.io/name: isthmus-mesh-gateway }
  ports:
    - port: {{ $gateway.service.port }}
      targetPort: 8443
      {{- with $gateway.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
{{ include "isthmus.budget" (list . "isthmus-mesh-gateway") }}
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: isthmus-mesh-gateway, namespace: {{ $namespace }} }
spec:
  replicas: {{ $gateway.replicas }}
  strategy: { rollingUpdate: { maxUnavailable: 0 } }
  selector: { matchLabels: { app.kubernetes.io/name: isthmus-mesh-gateway } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: isthmus-mesh-gateway, isthmus.mesh/service: mesh-gateway }
    spec:
      {{- include "isthmus.pod" (list . "isthmus-mesh-gateway" $gateway) | nindent 6 }}
      containers:
        - name: isthmus-proxy
          {{- include "isthmus.container" . | nindent 10 }}
          args: [pod-proxy]
          env:
            - { name: ISTHMUS_POD, value: {{ toJson $config | quote }} }
            # The container waits until the server has written these keys.
            - { name: ISTHMUS_POD_CA, valueFrom: { configMapKeyRef: { name: isthmus, key: ca.pem } } }
            {{- if $gateway.wanAddress }}
            - { name: ISTHMUS_POD_WAN_ADDRESS, value: {{ quote $gateway.wanAddress }} }
            {{- else }}
            - { name: ISTHMUS_POD_WAN_ADDRESS, valueFrom: { configMapKeyRef: { name: isthmus, key: gateway-address } } }
            {{- end }}
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: POD_UID, valueFrom: { fieldRef: { fieldPath: metadata.uid } } }
            - { name: POD_IPS, valueFrom: { fieldRef: { fieldPath: status.podIPs } } }
          ports:
            - { name: gateway, containerPort: 8443 }
            - { name: isthmus-metrics, containerPort: 20200 }
          startupProbe: { httpGet: { port: 20200, path: /ready }, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 600 }
          readinessProbe: { httpGet: { port: 20200, path: /ready }, periodSeconds: 5, timeoutSeconds: 5 }
          livenessProbe: { httpGet: { port: 20200, path: /live }, timeoutSeconds: 5, failureThreshold: 6 }
          # Until the load balancer sends no new connections.
          lifecycle: { preStop: { exec: { command: [sleep, '10'] } } }
          resources: {{ toJson $gateway.resources }}
          volumeMounts:
            - { name: state, mountPath: /run/isthmus/state }
            - { name: account, mountPath: /run/isthmus/account, readOnly: true }
            {{- if $gateway.guestCertificateSecret }}
            - { name: guests, mountPath: /run/isthmus/guests, readOnly: true }
            {{- end }}
      volumes:
        {{- with $gateway.guestCertificateSecret }}
        # Optional, so that a missing Secret does not stop the calls of peers.
        - { name: guests, secret: { secretName: {{ quote . }}, optional: true } }
        {{- end }}
        - { name: state, emptyDir: { medium: Memory } }
        - name: account
          projected: { sources: [{ serviceAccountToken: { path: token, audience: isthmus, expirationSeconds: 3600 } }] }
{{- end }}
