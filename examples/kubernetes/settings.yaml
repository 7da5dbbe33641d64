# Runners read the settings at their start. After a change: kubectl rollout restart deployment/hourhand
apiVersion: v1
kind: ConfigMap
metadata:
  name: hourhand
data:
  hourhand.toml: |
    handlers_from = "store"
    grace = "35s"

    # Kubernetes opens a volume to the pod's group or to all users, but only this pod can reach it.
    private_volumes = "on"
    cache_dir = "/var/lib/hourhand/cache"
    state_dir = "/var/lib/hourhand/state"

    # Without TLS: put an ingress or a mesh in front, or set http_cert and http_key.
    http = "0.0.0.0:7676"
    http_plain = "on"
    # The names of the Service. Replace "default" with your namespace.
    http_hosts = ["hourhand", "hourhand.default", "hourhand.default.svc", "hourhand.default.svc.cluster.local"]

    log_format = "json"

    [secrets]
    api_key = { file = "/run/secrets/hourhand/api_key" }
