{{- if .Values.networkPolicies }}
{{- $namespace := quote .Release.Namespace }}
# Egress stays open: the addresses of the API server, of etcd and of peers are not known here.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: isthmus, namespace: {{ $namespace }} }
spec:
  podSelector: { matchLabels: { app.kubernetes.io/name: isthmus } }
  policyTypes: [Ingress, Egress]
  egress: [{}]
  ingress:
    - ports: [{ port: https }, { port: webhook }]
    - from: [{ podSelector: { matchExpressions: [{ key: app.kubernetes.io/name, operator: In, values: [isthmus, isthmus-mesh-gateway] }] } }]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: isthmus-mesh-gateway, namespace: {{ $namespace }} }
spec:
  podSelector: { matchLabels: { app.kubernetes.io/name: isthmus-mesh-gateway } }
  policyTypes: [Ingress, Egress]
  egress: [{}]
  ingress:
    - ports: [{ port: gateway }, { port: isthmus-metrics }]
{{- end }}
