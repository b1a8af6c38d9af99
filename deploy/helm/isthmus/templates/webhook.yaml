# The server writes caBundle. Pods that do not want a sidecar never depend on it.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: { name: isthmus }
webhooks:
  {{- range $mode, $skipped := dict "enabled" "['false']" "opt-in" "['false', '']" }}
  - name: {{ $mode }}.inject.isthmus.mesh
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Fail
    # For the probes of containers that other webhooks add.
    reinvocationPolicy: IfNeeded
    clientConfig:
      service: { name: isthmus, namespace: {{ $.Release.Namespace | quote }}, port: 443, path: /inject }
    rules:
      - { apiGroups: [''], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced }
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system, {{ $.Release.Namespace | quote }}] }
        {{- if eq $mode "opt-in" }}
        - { key: isthmus.mesh/inject, operator: In, values: [opt-in] }
        {{- else }}
        # A misspelled value is refused by the server, instead of leaving pods unprotected.
        - { key: isthmus.mesh/inject, operator: Exists }
        - { key: isthmus.mesh/inject, operator: NotIn, values: [opt-in, disabled] }
        {{- end }}
    matchConditions:
      - name: wants-sidecar
        expression: >-
          !(object.metadata.?annotations[?'isthmus.mesh/connect-inject']
          .or(object.metadata.?annotations[?'consul.hashicorp.com/connect-inject']).orValue('') in {{ $skipped }})
  {{- end }}
  # Refuses a wrong label at once, before it costs a workload its pods.
  - name: namespace.isthmus.mesh
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 5
    clientConfig:
      service: { name: isthmus, namespace: {{ .Release.Namespace | quote }}, port: 443, path: /namespace }
    rules:
      - { apiGroups: [''], apiVersions: [v1], resources: [namespaces], operations: [CREATE, UPDATE] }
    matchConditions:
      - name: joins-or-changes
        expression: >-
          !(object.metadata.?labels[?'isthmus.mesh/inject'].orValue('disabled') in
          ['disabled', oldObject == null ? '' : oldObject.metadata.?labels[?'isthmus.mesh/inject'].orValue('disabled')])
  # Refuses an invalid spec at once. Without a server the resource is stored, and its Synced condition reports the error later.
  - name: validate.isthmus.mesh
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 5
    clientConfig:
      service: { name: isthmus, namespace: {{ .Release.Namespace | quote }}, port: 443, path: /validate }
    rules:
      - { apiGroups: [isthmus.mesh], apiVersions: ['*'], resources: ['*'], operations: [CREATE, UPDATE] }
    matchConditions:
      - { name: not-deleted, expression: '!has(object.metadata.deletionTimestamp)' }
