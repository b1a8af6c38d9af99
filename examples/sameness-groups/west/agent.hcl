datacenter = "west"
node_name  = "west-1"
bind_addr  = "127.0.0.1"
ports {
  http             = 29200
  dns              = 29253
  grpc_tls         = 29203
  sidecar_min_port = 29210
  sidecar_max_port = 29219
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
