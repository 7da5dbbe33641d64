# For the receiver's container in a pod.
livenessProbe:
  httpGet: { path: /, port: 7677 }
  periodSeconds: 30
  timeoutSeconds: 10
  failureThreshold: 4
