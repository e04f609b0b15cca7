# Lets the balancer and the operator find the pods behind this namespace's Services. docs/applications/kubernetes.md has
# the configuration. The service account is that of autoscaling.yaml, because both systems run in one pod.

apiVersion: v1
kind: ServiceAccount
metadata:
  name: seawall-operator
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: seawall-endpoints
rules:
  # Slices have generated names, so the rule cannot be limited to some Services.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: seawall-endpoints
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: seawall-endpoints }
subjects:
  - { kind: ServiceAccount, name: seawall-operator }
