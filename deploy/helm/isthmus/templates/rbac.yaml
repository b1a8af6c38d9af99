{{- $namespace := quote .Release.Namespace -}}
apiVersion: v1
kind: ServiceAccount
metadata: { name: isthmus, namespace: {{ $namespace }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: isthmus }
rules:
  - { apiGroups: [''], resources: [pods, services, namespaces], verbs: [get, list, watch] }
  # To name a pod after the CronJob that owns its Job.
  - { apiGroups: [batch], resources: [jobs], verbs: [get] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  - { apiGroups: [''], resources: [limitranges, resourcequotas], verbs: [list, watch] }
  - { apiGroups: [''], resources: [events], verbs: [create] }
  - { apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create] }
  - { apiGroups: [isthmus.mesh], resources: ['*'], verbs: [list, watch] }
  - { apiGroups: [isthmus.mesh], resources: ['*/status'], verbs: [patch] }
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [isthmus]
    verbs: [list, watch, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: isthmus }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: isthmus }
subjects: [{ kind: ServiceAccount, name: isthmus, namespace: {{ $namespace }} }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: isthmus, namespace: {{ $namespace }} }
rules:
  - { apiGroups: [''], resources: [configmaps], verbs: [get, list, watch] }
  - { apiGroups: [''], resources: [configmaps], resourceNames: [isthmus, isthmus-names], verbs: [patch] }
  # For peering tokens.
  - { apiGroups: [''], resources: [secrets], verbs: [get, create, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: isthmus, namespace: {{ $namespace }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: isthmus }
subjects: [{ kind: ServiceAccount, name: isthmus, namespace: {{ $namespace }} }]
---
# Whoever may edit a namespace may configure its services.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: isthmus-edit
  labels: { rbac.authorization.k8s.io/aggregate-to-edit: 'true' }
rules:
  - apiGroups: [isthmus.mesh]
    resources: [servicedefaults, serviceintentions, serviceresolvers, servicesplitters, servicerouters, shares, imports]
    verbs: [get, list, watch, create, update, patch, delete]
