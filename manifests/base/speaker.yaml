apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: speaker
  labels:
    app: metallb
    component: speaker
spec:
  selector:
    matchLabels:
      app: metallb
      component: speaker
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 1
  template:
    metadata:
      labels:
        app: metallb
        component: speaker
    spec:
      serviceAccountName: speaker
      hostNetwork: true
      # Kubernetes ends pods with lower priority first if the node runs out of resources.
      priorityClassName: system-node-critical
      # Time to hand over all VIPs, which the speaker starts at SIGTERM. It usually ends much earlier, as soon as it has
      # handed them over. It needs no preStop hook.
      terminationGracePeriodSeconds: 5
      nodeSelector:
        kubernetes.io/os: linux
      securityContext:
        # The speaker needs the capabilities below, and Kubernetes gives capabilities only to root.
        runAsUser: 0
        runAsGroup: 0
        seccompProfile:
          type: RuntimeDefault
      tolerations:
        - key: node-role.kubernetes.io/master
          operator: Exists
          effect: NoSchedule
        - key: node-role.kubernetes.io/control-plane
          operator: Exists
          effect: NoSchedule
      containers:
        - name: speaker
          image: crier
          command: [crier-speaker]
          args:
            - --port=9120
            - --log-level=info
          env:
            - name: METALLB_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: METALLB_POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: METALLB_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: METALLB_HOST
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            - name: METALLB_ML_BIND_ADDR
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: METALLB_ML_LABELS
              value: app=metallb,component=speaker
            - name: METALLB_ML_SECRET_KEY_PATH
              value: /etc/ml_secret_key
            - name: METALLB_BGP_TYPE
              value: native
          ports:
            - name: metricshttps
              containerPort: 9120
            - name: memberlist-tcp
              containerPort: 7946
              protocol: TCP
            - name: memberlist-udp
              containerPort: 7946
              protocol: UDP
          # Kubernetes starts the other probes after this one has succeeded. On a busy node, Python needs many seconds
          # to start, and the probe waits.
          startupProbe:
            httpGet:
              host: 127.0.0.1
              path: /healthz
              port: 17472
            initialDelaySeconds: 5
            periodSeconds: 5
            timeoutSeconds: 20
            failureThreshold: 30
          livenessProbe:
            httpGet:
              host: 127.0.0.1
              path: /healthz
              port: 17472
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              host: 127.0.0.1
              path: /readyz
              port: 17472
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            # The CPU request decides how soon a busy node lets the speaker answer.
            requests:
              cpu: 100m
              memory: 96Mi
            # With 10,000 Services the speaker needs 190 MB at most. There is no CPU limit, because it would delay answers.
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            # SELinux denies bpf() to the default type, container_t. Nodes without SELinux ignore this.
            seLinuxOptions:
              type: spc_t
            capabilities:
              drop: [ALL]
              # NET_RAW: sockets for ARP, NDP and pings. SYS_NICE: real-time priority on a busy node.
              # NET_ADMIN, BPF: attach and load the program that keeps open connections when an address moves.
              # PERFMON: without it, the verifier of older kernels refuses that program.
              add: [NET_RAW, SYS_NICE, NET_ADMIN, BPF, PERFMON]
          volumeMounts:
            - name: memberlist
              mountPath: /etc/ml_secret_key
              readOnly: true
            - name: metallb-excludel2
              mountPath: /etc/metallb
              readOnly: true
            - name: metallb-memberlist-config
              mountPath: /etc/metallb/memberlist
              readOnly: true
            - name: crier-state
              mountPath: /run/crier
            # Not below /sys/fs, because the AppArmor profiles of container runtimes forbid writing there.
            - name: crier-bpffs
              mountPath: /run/crier-bpffs
      volumes:
        - name: memberlist
          secret:
            secretName: memberlist
            defaultMode: 0400
            # The controller creates the Secret in a new cluster. Until then, the speaker waits.
            optional: true
        - name: metallb-excludel2
          configMap:
            name: metallb-excludel2
            defaultMode: 0444
        - name: metallb-memberlist-config
          configMap:
            name: metallb-memberlist-config
            optional: true
        # A small file that tells the next speaker of this node which BPF program is Crier's.
        - name: crier-state
          hostPath:
            path: /run/crier
            type: DirectoryOrCreate
        # If the node has a bpffs here, the speaker pins its flow maps in it. Otherwise this is an empty directory of sysfs.
        - name: crier-bpffs
          hostPath:
            path: /sys/fs/bpf
            type: Directory
