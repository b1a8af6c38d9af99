datacenter = "west"
node_name  = "west-1"
bind_addr  = "127.0.0.1"
ports {
  http             = 28500
  dns              = 28600
  grpc_tls         = 28503
  sidecar_min_port = 28510
  sidecar_max_port = 28519
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
