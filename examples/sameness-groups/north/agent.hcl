datacenter = "north"
node_name  = "north-1"
bind_addr  = "127.0.0.1"
ports {
  http             = 29300
  dns              = 29353
  grpc_tls         = 29303
  sidecar_min_port = 29310
  sidecar_max_port = 29319
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
