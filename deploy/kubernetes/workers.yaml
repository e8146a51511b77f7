# Three workers for the nodes of flotilla.yaml. Replace `image` by that of your application.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: flotilla-workers
  labels:
    app.kubernetes.io/name: flotilla-worker
    app.kubernetes.io/instance: flotilla
spec:
  replicas: 3
  # An old worker stops only when a new one has run for a while. A worker with a wrong key ends before that.
  minReadySeconds: 10
  strategy:
    rollingUpdate:
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla-worker
      app.kubernetes.io/instance: flotilla
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla-worker
        app.kubernetes.io/instance: flotilla
    spec:
      # More than FLOTILLA_WORKER_DRAIN_TIMEOUT.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: chat:1
          imagePullPolicy: IfNotPresent
          env:
            - name: FLOTILLA_URL
              value: ws://flotilla-gateway:6001
            - name: FLOTILLA_PUSH_URL
              value: http://flotilla-push:7001
            - name: FLOTILLA_KEY
              valueFrom:
                secretKeyRef:
                  name: flotilla
                  key: gateway-key
            - name: FLOTILLA_PUSH_KEY
              valueFrom:
                secretKeyRef:
                  name: flotilla
                  key: push-key
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: false
            capabilities:
              drop: [ALL]
