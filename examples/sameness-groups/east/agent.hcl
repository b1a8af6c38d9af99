datacenter = "east"
node_name  = "east-1"
bind_addr  = "127.0.0.1"
ports {
  http             = 29100
  dns              = 29153
  grpc_tls         = 29103
  sidecar_min_port = 29110
  sidecar_max_port = 29119
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
