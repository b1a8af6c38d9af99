datacenter = "east"
node_name  = "east-1"
bind_addr  = "127.0.0.1"

default_intention_policy = "deny"

ports {
  http             = 29400
  dns              = 29453
  grpc_tls         = 29403
  sidecar_min_port = 29410
  sidecar_max_port = 29419
}
service {
  name = "api"
  port = 29480
  connect {
    sidecar_service {}
  }
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
