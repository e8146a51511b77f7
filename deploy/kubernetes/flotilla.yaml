# Three nodes with ports for workers and for push. Replace `image` by the name of your own image, create the Secret
# `flotilla` as docs/operations/docker-and-kubernetes.md#without-helm says, then:
#   kubectl apply --filename deploy/kubernetes/flotilla.yaml
# The Helm chart in deploy/helm/flotilla makes the same objects, and has settings.

# For clients, or for the Ingress before them.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: clients
      port: 80
      targetPort: clients
---
# For the nodes and for Prometheus: its name has the addresses of all nodes.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-nodes
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: nodes
      port: 5001
      targetPort: nodes
    - name: admin
      port: 4001
      targetPort: admin
---
# For workers. A worker passes the clients that reach its own port on to the second port.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-gateway
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
spec:
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: gateway
      port: 6001
      targetPort: gateway
    - name: clients
      port: 3001
      targetPort: clients
---
# For backends.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-push
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
spec:
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: push
      port: 7001
      targetPort: push
---
# Kubernetes drains one node at a time. Without two of three, the cluster has no quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: flotilla
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  annotations:
    flotilla/chart: flotilla
spec:
  replicas: 3
  serviceName: flotilla-nodes
  # The first node becomes ready only when the others run, too. Updates still restart one node after the other.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: flotilla
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: flotilla
    spec:
      # More than drain_delay and drain_timeout together.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      # On different machines, if there are enough.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: flotilla
      containers:
        - name: flotilla
          image: flotilla:0.3.0
          imagePullPolicy: IfNotPresent
          ports:
            - name: clients
              containerPort: 3001
            - name: admin
              containerPort: 4001
            - name: nodes
              containerPort: 5001
            - name: gateway
              containerPort: 6001
            - name: push
              containerPort: 7001
          env:
            - name: FLOTILLA_NODE__NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: FLOTILLA_ADMIN__TOKEN
              valueFrom:
                secretKeyRef:
                  name: flotilla
                  key: admin-token
                  optional: true
            - name: FLOTILLA_CLUSTER__SECRET
              valueFrom:
                secretKeyRef:
                  name: flotilla
                  key: cluster-secret
            - name: FLOTILLA_GATEWAY__KEYS
              valueFrom:
                secretKeyRef:
                  name: flotilla
                  key: gateway-key
            - name: FLOTILLA_PUSH__KEYS
              valueFrom:
                secretKeyRef:
                  name: flotilla
                  key: push-key
            - name: FLOTILLA_ADMIN__ADDRESS
              value: "[::]:4001"
            # Remove this if the image has your own program.
            - name: FLOTILLA_APPS
              value: gateway
            - name: FLOTILLA_CLUSTER__ADDRESS
              value: "[::]:5001"
            - name: FLOTILLA_CLUSTER__ADVERTISE
              value: $(POD_IP):5001
            - name: FLOTILLA_CLUSTER__BOOTSTRAP_EXPECT
              value: "3"
            - name: FLOTILLA_CLUSTER__SEEDS
              value: flotilla-nodes:5001
            # Until all load balancers know that the node is stopping.
            - name: FLOTILLA_DRAIN_DELAY
              value: 5s
            - name: FLOTILLA_GATEWAY__ADDRESS
              value: "[::]:6001"
            - name: FLOTILLA_LISTEN__ADDRESS
              value: "[::]:3001"
            - name: FLOTILLA_LOG__FORMAT
              value: json
            - name: FLOTILLA_PUSH__ADDRESS
              value: "[::]:7001"
          # A node with much data answers late. The other two probes begin when this one has succeeded.
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            # Packets that wait for clients take up to 1 GiB (outbox.max_total_bytes).
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/flotilla
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
