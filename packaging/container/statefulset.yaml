# A cluster of three members. docs/operating/kubernetes.md explains the settings.
apiVersion: v1
kind: Service
metadata:
  name: dqlitepy-members
spec:
  clusterIP: None
  # No pod gets ready before it can resolve the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: dqlitepy
  ports:
    - name: dqlite
      port: 9001
---
apiVersion: v1
kind: Service
metadata:
  name: dqlitepy
spec:
  selector:
    app.kubernetes.io/name: dqlitepy
  ports:
    - name: dqlite
      port: 9001
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dqlitepy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: dqlitepy
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dqlitepy
spec:
  serviceName: dqlitepy-members
  # Scale here, because `kubectl apply` undoes a `kubectl scale`.
  replicas: 3
  # The first pod waits for the others, so they must not wait for it.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update can stop a pod while another one is not ready. Evictions respect the disruption budget.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: dqlitepy
  template:
    metadata:
      labels:
        app.kubernetes.io/name: dqlitepy
    spec:
      terminationGracePeriodSeconds: 70
      automountServiceAccountToken: false
      # Kubernetes would add variables that begin with DQLITEPY_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: dqlitepy
      containers:
        - name: dqlitepy
          image: dqlitepy:0.11.0
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: dqlitepy-members.$(NAMESPACE).svc.cluster.local
            - name: DQLITEPY_ADDRESS
              value: $(POD).$(DOMAIN):9001
            # Keep this list when you scale: further pods join through it.
            - name: DQLITEPY_CLUSTER
              value: dqlitepy-0.$(DOMAIN):9001,dqlitepy-1.$(DOMAIN):9001,dqlitepy-2.$(DOMAIN):9001
            # kubectl create secret generic dqlitepy --from-file=cluster.secret
            - name: DQLITEPY_TLS_SECRET
              valueFrom:
                secretKeyRef:
                  name: dqlitepy
                  key: cluster.secret
            # A program's own image lacks these. Without the first, its data would not be on the volume.
            - name: DQLITEPY_DIR
              value: /var/lib/dqlitepy/node
            - name: DQLITEPY_BIND
              value: ":9001"
            - name: DQLITEPY_HTTP
              value: ":9090"
          ports:
            - name: dqlite
              containerPort: 9001
            - name: http
              containerPort: 9090
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/dqlitepy
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
