apiVersion: apps/v1
kind: Deployment
metadata:
  name: controller
  labels:
    app: metallb
    component: controller
spec:
  replicas: 1
  revisionHistoryLimit: 3
  # Spelled out, because server-side apply cannot change to Recreate, as in a rollback, while these fields are defaults.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  selector:
    matchLabels:
      app: metallb
      component: controller
  template:
    metadata:
      labels:
        app: metallb
        component: controller
    spec:
      serviceAccountName: controller
      nodeSelector:
        kubernetes.io/os: linux
      # By default, a pod stays for five more minutes on a node that Kubernetes has found dead.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      terminationGracePeriodSeconds: 5
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: crier
          command: [crier-controller]
          args:
            - --port=9120
            - --log-level=info
            - --leader-elect
            - --webhook-mode=disabled
          env:
            - name: METALLB_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: METALLB_POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: METALLB_ML_SECRET_NAME
              value: memberlist
            - name: METALLB_DEPLOYMENT
              value: controller
            - name: METALLB_BGP_TYPE
              value: native
          ports:
            - name: metricshttps
              containerPort: 9120
          # Kubernetes starts the other probes after this one has succeeded. On a busy node, Python needs many seconds
          # to start, and the probe waits.
          startupProbe:
            httpGet:
              path: /healthz
              port: 17472
            initialDelaySeconds: 5
            periodSeconds: 5
            timeoutSeconds: 20
            failureThreshold: 30
          livenessProbe:
            httpGet:
              path: /healthz
              port: 17472
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: 17472
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            requests:
              cpu: 100m
              memory: 96Mi
            # With 10,000 Services the controller needs about 110 MB, and a little more for the status page.
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
