datacenter = "west"
node_name  = "west-1"
bind_addr  = "127.0.0.1"

default_intention_policy = "deny"

ports {
  http             = 29500
  dns              = 29553
  grpc_tls         = 29503
  sidecar_min_port = 29510
  sidecar_max_port = 29519
}
service {
  name = "web"
  connect {
    sidecar_service {
      proxy {
        upstreams = [{ destination_name = "api", local_bind_port = 29591 }]
      }
    }
  }
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
