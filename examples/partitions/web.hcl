service {
  name = "web"
  port = 8080
  connect {
    sidecar_service {
      proxy {
        upstreams = [
          { destination_name = "api", local_bind_port = 5000 },
          { destination_name = "api", destination_partition = "team-a", local_bind_port = 5001 },
        ]
      }
    }
  }
}
