datacenter = "north"
node_name  = "north-1"
bind_addr  = "127.0.0.1"

default_intention_policy = "deny"

ports {
  http             = 29600
  dns              = 29653
  grpc_tls         = 29603
  sidecar_min_port = 29610
  sidecar_max_port = 29619
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
