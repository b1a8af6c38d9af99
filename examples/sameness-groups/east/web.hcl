service {
  name = "web"
  port = 29181
  connect {
    sidecar_service {
      proxy {
        upstreams = [{ destination_name = "api", local_bind_port = 29191 }]
      }
    }
  }
}
