{{- if has .Release.Namespace (list "default" "kube-system") }}
{{- fail "whoever can write to the chart's namespace controls the mesh: install with --namespace isthmus --create-namespace" }}
{{- end }}
{{- if hasKey .Values.partitions .Release.Namespace }}
{{- fail "the chart's namespace is always in the default partition: remove it from partitions" }}
{{- end }}
{{- $installed := dig "metadata" "annotations" "isthmus.mesh/datacenter" .Values.datacenter (lookup "v1" "ConfigMap" .Release.Namespace "isthmus-names") }}
{{- if ne $installed .Values.datacenter }}
{{- fail (printf "the datacenter cannot be renamed, because peers know it as %s: add --reuse-values, or --set datacenter=%s" $installed $installed) }}
{{- end }}
{{- $settings := merge (pick .Values "image" "imagePullPolicy" "clusterDomain" "partitions" "assignedUids" "allowObserve") (dict "namespace" .Release.Namespace) }}
{{- $_ := set $settings "meshGateway" .Values.meshGateway.enabled }}
{{- $_ = set $settings "transparentProxy" .Values.sidecar.transparentProxy }}
{{- $_ = set $settings "resources" (.Values.sidecar.resources | default dict) }}
{{- $_ = set $settings "webhookPort" (.Values.server.webhookPort | default 9443) }}
{{- $config := deepCopy .Values.server.config }}
{{- if (.Values.ca).existingSecret }}
{{- if not (or .Values.ca.anchorSecret .Values.ca.useCaCrtAsAnchor) }}
{{- fail "the ca.crt of ca.existingSecret may be your company's root, below which every CA could issue this cluster's identities: set ca.anchorSecret to a Secret with this cluster's own anchor, or keep that ca.crt with --set ca.useCaCrtAsAnchor=true" }}
{{- end }}
{{- $files := dict "anchor_file" "/etc/isthmus-ca/ca.crt" "cert_file" "/etc/isthmus-ca/tls.crt" "key_file" "/etc/isthmus-ca/tls.key" }}
{{- $config = merge $config (dict "connect" (dict "ca_provider" "files" "ca_config" $files)) }}
{{- else if (.Values.ca).anchorSecret }}
{{- fail "ca.anchorSecret needs ca.existingSecret, the Secret of the issuer; set both, or neither" }}
{{- end }}
# The server adds ca.pem and gateway-address.
apiVersion: v1
kind: ConfigMap
metadata: { name: isthmus, namespace: {{ .Release.Namespace | quote }} }
data:
  settings.json: {{ toJson $settings | quote }}
---
# A Secret, because server.config may contain tokens.
apiVersion: v1
kind: Secret
metadata: { name: isthmus-config, namespace: {{ .Release.Namespace | quote }} }
data:
  agent.json: {{ toJson $config | b64enc }}
---
# The namespace that owns each service name. It is kept like the server's volume, whose intentions refer to these names.
apiVersion: v1
kind: ConfigMap
metadata:
  name: isthmus-names
  namespace: {{ .Release.Namespace | quote }}
  annotations: { helm.sh/resource-policy: keep, isthmus.mesh/datacenter: {{ .Values.datacenter | quote }} }
