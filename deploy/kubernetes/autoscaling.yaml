# Lets the operator scale the named workloads, and nothing else. docs/operations/autoscaling.md has the configuration.
# In the operator's pod, set `serviceAccountName: seawall-operator` and `automountServiceAccountToken: true`.

apiVersion: v1
kind: ServiceAccount
metadata:
  name: seawall-operator
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: seawall-operator
rules:
  - apiGroups: [apps]
    resources: [deployments/scale, statefulsets/scale]
    # Your workloads. Never list one that runs the registry's voters.
    resourceNames: [links, chat]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: seawall-operator
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: seawall-operator }
subjects:
  - { kind: ServiceAccount, name: seawall-operator }
