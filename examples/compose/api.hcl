service {
  name = "api"
  port = 8080
  connect {
    sidecar_service {
      proxy { local_service_address = "api" }
    }
  }
}
