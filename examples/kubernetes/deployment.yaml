# The runners. docs/operate/kubernetes.md explains the probes, the volumes and the memory.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hourhand
spec:
  # No replicas: autoscaler.yaml sets their number.
  selector:
    matchLabels:
      app.kubernetes.io/name: hourhand
  # For restarts and new settings. Before you change the version of Hourhand, scale to 0: see docs/operate/upgrade.md.
  strategy:
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/name: hourhand
    spec:
      # The pause before the stop, the setting grace, and 15 s.
      terminationGracePeriodSeconds: 55
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: runner
          # Build it from the Dockerfile, and push it to your registry.
          image: registry.example.com/hourhand:VERSION
          args: [run]
          env:
            - name: HOURHAND_CONFIG
              value: /etc/hourhand/hourhand.toml
            # A file, so that its password can rotate.
            - name: HOURHAND_STORE
              value: "@/run/secrets/hourhand/store"
            # Without a CPU limit, the runner would count on all cores of the node.
            - name: HOURHAND_CORES
              valueFrom:
                resourceFieldRef:
                  resource: requests.cpu
          ports:
            - name: http
              containerPort: 7676
          # A new pod counts, and an old one stops, only once the new one would start a due job.
          startupProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            failureThreshold: 300
          # Not /readyz: a runner whose slots are all busy still accepts jobs, and must stay in the Service.
          readinessProbe:
            httpGet:
              path: /healthz
              port: http
            timeoutSeconds: 6
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            timeoutSeconds: 6
            failureThreshold: 6
          lifecycle:
            # The Service needs a moment to stop sending requests here.
            preStop:
              sleep:
                seconds: 5
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            limits:
              memory: 2Gi
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: settings
              mountPath: /etc/hourhand
              readOnly: true
            - name: secrets
              mountPath: /run/secrets/hourhand
              readOnly: true
            - name: data
              mountPath: /var/lib/hourhand
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: settings
          configMap:
            name: hourhand
        - name: secrets
          secret:
            secretName: hourhand
            defaultMode: 0440
        - name: data
          emptyDir: {}
        - name: tmp
          emptyDir: {}
