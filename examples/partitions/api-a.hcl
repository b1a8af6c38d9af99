service {
  name = "api"
  port = 9001
  connect { sidecar_service {} }
}
