{{/* Fields that the pods of servers and gateways share. Arguments: the root, the component's name, its values. */}}
{{- define "isthmus.pod" -}}
{{- $root := index . 0 }}{{ $name := index . 1 }}{{ $values := index . 2 -}}
serviceAccountName: {{ $name }}
enableServiceLinks: false
imagePullSecrets: {{ toJson $root.Values.imagePullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
securityContext:
  runAsNonRoot: true
  {{- if not $root.Values.assignedUids }}
  runAsUser: 5995
  runAsGroup: 5995
  fsGroup: 5995
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: { matchLabels: { app.kubernetes.io/name: {{ $name }} } }
{{- end }}

{{- define "isthmus.container" -}}
image: {{ required "set image to one that you built from deploy/Dockerfile" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "isthmus.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: {{ index . 1 }}, namespace: {{ (index . 0).Release.Namespace | quote }} }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app.kubernetes.io/name: {{ index . 1 }} } }
{{- end }}
