# Three hosts, each configured by a secret from `seawall cluster init`. docs/operations/containers.md has the commands.

# Gives each pod the name seawall-N.seawall.
apiVersion: v1
kind: Service
metadata:
  name: seawall
spec:
  clusterIP: None
  # No pod becomes ready until it has found the others.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: seawall }
  ports:
    - { name: raft, port: 8300 }
    - { name: registry, port: 8500 }
---
apiVersion: v1
kind: Service
metadata:
  name: seawall-public
spec:
  type: LoadBalancer
  # Keeps the clients' addresses, which rate limits and the chat gateway's hashing need.
  externalTrafficPolicy: Local
  selector: { app.kubernetes.io/name: seawall }
  ports:
    - { name: https, port: 8443, targetPort: https }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: seawall
spec:
  # The registry needs two of its three members.
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: seawall }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seawall
spec:
  serviceName: seawall
  replicas: 3
  # The first pod would wait forever for a majority.
  podManagementPolicy: Parallel
  # Lets the other balancers mark a restarted pod as healthy before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: seawall }
  template:
    metadata:
      labels: { app.kubernetes.io/name: seawall }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: seawall }
      containers:
        - name: seawall
          image: seawall
          args: [up, --data, /var/lib/seawall/data]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: SEAWALL_CONFIG
              value: /etc/seawall/$(POD_NAME)/seawall.toml
            # A new pod's name may still resolve to its predecessor's address.
            - name: SEAWALL_UP__ADVERTISE
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          ports:
            - { name: https, containerPort: 8443 }
            - { name: balancer-admin, containerPort: 8081 }
            - { name: registry, containerPort: 8500 }
            - { name: operator, containerPort: 7000 }
          # A rolling update waits until this registry member has caught up.
          startupProbe:
            httpGet: { scheme: HTTPS, port: registry, path: /-/ready }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # From then on only the balancer counts: it serves without a quorum, and routes around a failed system.
          readinessProbe:
            httpGet: { scheme: HTTPS, port: balancer-admin, path: /-/ready }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: { scheme: HTTPS, port: balancer-admin, path: /-/healthy }
            periodSeconds: 10
            timeoutSeconds: 5
          lifecycle:
            # Load balancers learn of a terminating pod a few seconds late.
            preStop: { exec: { command: [sleep, "5"] } }
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/seawall }
            - { name: tmp, mountPath: /tmp }
            # A template cannot choose a secret by the pod's name, and a subPath would not see renewed certificates.
            - { name: seawall-0, mountPath: /etc/seawall/seawall-0, readOnly: true }
            - { name: seawall-1, mountPath: /etc/seawall/seawall-1, readOnly: true }
            - { name: seawall-2, mountPath: /etc/seawall/seawall-2, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: seawall-0, secret: { secretName: seawall-0, defaultMode: 0440 } }
        - { name: seawall-1, secret: { secretName: seawall-1, defaultMode: 0440 } }
        - { name: seawall-2, secret: { secretName: seawall-2, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
